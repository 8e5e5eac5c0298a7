//! Usage figures from the kernel. What cannot be read is zero or empty.

use std::{collections::BTreeMap, fs, os::unix::fs::MetadataExt, path::Path};

/// Allocated disk space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DiskUsage {
    pub(crate) bytes: u64,
    pub(crate) inodes: u64,
}

impl DiskUsage {
    /// What is under a directory, without following symlinks or entering other file systems.
    pub(crate) fn under(root: &Path) -> Self {
        let device = fs::metadata(root).map(|metadata| metadata.dev()).ok();
        let (mut dirs, mut usage) = (vec![root.to_owned()], Self::default());
        while let Some(dir) = dirs.pop() {
            for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
                let Some(metadata) = entry.metadata().ok().filter(|metadata| Some(metadata.dev()) == device) else {
                    continue;
                };
                usage = Self { bytes: usage.bytes + metadata.blocks() * 512, inodes: usage.inodes + 1 };
                dirs.extend(metadata.is_dir().then(|| entry.path()));
            }
        }
        usage
    }
}

/// The size and usage of a file system.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FileSystem {
    pub(crate) id: u64,
    pub(crate) capacity: DiskUsage,
    pub(crate) used: DiskUsage,
    /// Without the blocks that are reserved for root.
    pub(crate) available: DiskUsage,
}

impl FileSystem {
    pub(crate) fn of(path: &Path) -> Self {
        let (Ok(stat), Ok(metadata)) = (nix::sys::statvfs::statvfs(path), fs::metadata(path)) else {
            return Self::default();
        };
        let usage = |blocks: u64, inodes: u64| DiskUsage { bytes: blocks * stat.fragment_size(), inodes };
        Self {
            id: metadata.dev(),
            capacity: usage(stat.blocks(), stat.files()),
            used: usage(
                stat.blocks().saturating_sub(stat.blocks_free()),
                stat.files().saturating_sub(stat.files_free()),
            ),
            available: usage(stat.blocks_available(), stat.files_free()),
        }
    }
}

/// A network interface's counters: bytes, packets, errors and dropped packets in each direction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Interface {
    pub(crate) name: String,
    pub(crate) received: [u64; 4],
    pub(crate) transmitted: [u64; 4],
}

/// The interfaces in the network namespace of a process, without loopback and the host's ends of pods' links.
pub(crate) fn interfaces(pid: &str) -> Vec<Interface> {
    parse_interfaces(&fs::read_to_string(format!("/proc/{pid}/net/dev")).unwrap_or_default())
}

fn parse_interfaces(text: &str) -> Vec<Interface> {
    let interface = |line: &str| {
        let (name, counters) = line.trim_start().split_once(':')?;
        let counters: Vec<u64> = counters.split_whitespace().map_while(|counter| counter.parse().ok()).collect();
        let (received, transmitted) = (*counters.first_chunk()?, *counters.get(8..)?.first_chunk()?);
        (name != "lo" && !name.starts_with("veth")).then(|| Interface { name: name.to_owned(), received, transmitted })
    };
    text.lines().filter_map(interface).collect()
}

/// The first number in a file.
pub(crate) fn number(path: &Path) -> Option<u64> {
    fs::read_to_string(path).ok()?.split_whitespace().next()?.parse().ok()
}

/// A cgroup file with one `key number` on each line.
pub(crate) fn key_values(path: &Path) -> BTreeMap<String, u64> {
    let entry = |line: &str| line.split_once(' ').and_then(|(key, value)| Some((key.to_owned(), value.parse().ok()?)));
    fs::read_to_string(path).unwrap_or_default().lines().filter_map(entry).collect()
}

/// The number of processes and threads on the machine.
pub(crate) fn processes() -> u64 {
    let text = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split_once('/').and_then(|(_, rest)| rest.split(' ').next()?.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interfaces_are_read_without_loopback() {
        let text = "Inter-| Receive\n face |bytes packets\n    lo: 1 1 0 0 0 0 0 0 1 1 0 0 0 0 0 0\n  eth0:900 9 1 2 0 0 0 0 500 5 3 4 0 0 0 0\n";
        let expected = Interface { name: "eth0".into(), received: [900, 9, 1, 2], transmitted: [500, 5, 3, 4] };
        assert_eq!(parse_interfaces(text), [expected]);
    }

    #[test]
    fn disk_usage_follows_no_symlink() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("d")).unwrap();
        fs::write(dir.path().join("d/file"), [1; 1 << 16]).unwrap();
        std::os::unix::fs::symlink("/usr", dir.path().join("link")).unwrap();
        let usage = DiskUsage::under(dir.path());
        assert!(usage.inodes == 3 && (1 << 16..1 << 17).contains(&usage.bytes), "{usage:?}");
    }
}
