//! What a container's first process sees, read through `/proc`.

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use anyhow::Result;

use crate::snapshot::Snapshot;

/// The files and directories that a node provides.
const PROVIDED: [&str; 6] =
    ["/v", "/var/run/secrets", "/etc/hosts", "/etc/hostname", "/etc/resolv.conf", "/dev/termination-log"];
const CREDENTIALS: [&str; 7] = ["Uid", "Gid", "Groups", "CapEff", "CapBnd", "NoNewPrivs", "Seccomp"];
/// Of cgroup v1 and v2.
const LIMITS: [&str; 9] = [
    "cpu.shares",
    "cpu.cfs_quota_us",
    "memory.limit_in_bytes",
    "pids.max",
    "cpu.weight",
    "cpu.max",
    "memory.max",
    "memory.swap.max",
    "memory.oom.group",
];

pub(super) fn add_view(snapshot: &mut Snapshot, prefix: &str, pid: i32) -> Result<()> {
    let process = PathBuf::from(format!("/proc/{pid}"));
    let read = |name: &str| fs::read_to_string(process.join(name));

    for (name, value) in read("environ")?.split('\0').filter_map(|entry| entry.split_once('=')) {
        snapshot.add(format!("{prefix}.env.{name}"), value);
    }
    for (name, value) in read("status")?.lines().filter_map(|line| line.split_once(':')) {
        if CREDENTIALS.contains(&name) {
            snapshot.add(format!("{prefix}.{name}"), value.trim());
        }
    }
    for line in read("mounts")?.lines() {
        if let [_, path, kind, options, ..] = line.split(' ').collect::<Vec<_>>()[..] {
            let is_compared =
                |option: &&str| ["ro", "nosuid", "nodev", "noexec"].contains(option) || option.starts_with("size=");
            let options: Vec<&str> = options.split(',').filter(is_compared).collect();
            snapshot.add(format!("{prefix}.mounts[{path}]"), &format!("{kind} {}", options.join(",")));
        }
    }

    add_limits(snapshot, prefix, &read("cgroup")?);
    add_files(snapshot, prefix, &process.join("root"))
}

fn add_limits(snapshot: &mut Snapshot, prefix: &str, cgroups: &str) {
    for (controller, path) in cgroups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':')) {
        for (owner, dir) in [("container", "."), ("pod", "..")] {
            for file in LIMITS {
                if let Ok(limit) = fs::read_to_string(format!("/sys/fs/cgroup/{controller}{path}/{dir}/{file}")) {
                    snapshot.add(format!("{prefix}.cgroup.{owner}.{file}"), limit.trim());
                }
            }
        }
    }
}

fn add_files(snapshot: &mut Snapshot, prefix: &str, root: &Path) -> Result<()> {
    let mut pending: Vec<String> = PROVIDED.map(str::to_owned).into();
    while let Some(name) = pending.pop() {
        let path = root.join(name.trim_start_matches('/'));
        let Ok(metadata) = fs::metadata(&path) else { continue };
        let mut add = |field: &str, value: &str| snapshot.add(format!("{prefix}.files[{name}].{field}"), value);

        add("mode", &format!("{:o}", metadata.mode()));
        add("owner", &format!("{}:{}", metadata.uid(), metadata.gid()));
        if let Ok(target) = fs::read_link(&path)
            && !name.ends_with("/..data")
        {
            add("link", &target.to_string_lossy());
        }

        if metadata.is_file() {
            add("content", &comparable(&name, &String::from_utf8_lossy(&fs::read(&path)?)));
        } else if !name.ends_with("/..data") {
            for entry in fs::read_dir(&path)? {
                // The directory behind `..data` is named after the time.
                let entry = entry?.file_name().to_string_lossy().into_owned();
                if entry == "..data" || !entry.starts_with("..") {
                    pending.push(format!("{name}/{entry}"));
                }
            }
        }
    }
    Ok(())
}

fn comparable(name: &str, content: &str) -> String {
    if name.ends_with("/token") {
        return format!("a token of {} parts", content.split('.').count());
    }

    // The kubelet's resolver options are in the order of a Go map.
    match content.split_once("options ") {
        Some((start, options)) if name == "/etc/resolv.conf" => {
            let mut options: Vec<&str> = options.split_whitespace().collect();
            options.sort_unstable();
            format!("{start}options {}", options.join(" "))
        }
        _ => content.to_owned(),
    }
}
