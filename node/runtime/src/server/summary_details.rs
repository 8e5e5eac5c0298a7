//! The parts of `/stats/summary` beyond CPU and the working set: file systems, volumes, network, processes and stalls.

use jiff::Timestamp;
use serde_json::{Value, json};
use xebec_node_core::pod;

use crate::{
    machine,
    stats::{
        PodStats, Snapshot,
        cgroup::CgroupStats,
        host::{self, DiskUsage, FileSystem, Interface},
        stalls::Stalls,
    },
};

pub(super) fn add(summary: &mut Value, snapshot: &Snapshot) {
    let node = &mut summary["node"];
    let time = snapshot.time.to_string();
    node["startTime"] = start_time(&snapshot.machine);
    node["fs"] = fs(&time, snapshot.node_fs, snapshot.node_fs.used);
    let images = DiskUsage { bytes: snapshot.images_bytes, ..snapshot.image_fs.used };
    let image_fs = fs(&time, snapshot.image_fs, images);
    node["runtime"] = json!({"imageFs": image_fs, "containerFs": image_fs});
    node["network"] = network(&time, &snapshot.interfaces);
    node["rlimit"] = json!({"time": time, "maxpid": machine::pids_max(), "curproc": host::processes()});
    add_cgroup(node, &snapshot.machine, &time);
    add_available_swap(node, &snapshot.machine);

    if let Some((_, cgroup)) = &snapshot.all_pods {
        let mut entry = json!({"name": "pods", "startTime": start_time(cgroup)});
        entry["cpu"] = json!({"time": time, "usageCoreNanoSeconds": cgroup.cpu.nanoseconds});
        entry["memory"] = json!({"time": time, "workingSetBytes": cgroup.memory.working_set});
        add_cgroup(&mut entry, cgroup, &time);
        node["systemContainers"] = json!([entry]);
    }

    for entry in summary["pods"].as_array_mut().into_iter().flatten() {
        if let Some(stats) = snapshot.pods.iter().find(|stats| entry["podRef"]["uid"] == pod::uid(&stats.pod)) {
            add_pod(entry, stats, snapshot, &time);
        }
    }
}

fn add_pod(entry: &mut Value, stats: &PodStats, snapshot: &Snapshot, time: &str) {
    let usage = stats.usage();
    let status = stats.pod.status.clone().unwrap_or_default();
    entry["startTime"] = json!(status.start_time);
    entry["network"] = network(time, &stats.interfaces);
    entry["ephemeral-storage"] =
        fs(time, snapshot.node_fs, DiskUsage { bytes: usage.disk_bytes, inodes: usage.inodes });
    let processes: u64 = stats.containers.iter().map(|each| each.cgroup.processes).sum();
    entry["process_stats"] = json!({"process_count": processes});
    entry["memory"]["workingSetBytes"] = usage.memory_bytes.into();
    add_cgroup(entry, &stats.cgroup, time);

    let volumes = stats.volumes.iter().map(|volume| {
        let mut entry = fs(time, volume.file_system, volume.used);
        entry["name"] = json!(volume.name);
        if let Some(claim) = &volume.claim {
            entry["pvcRef"] = json!({"name": claim, "namespace": pod::namespace(&stats.pod)});
        }
        entry
    });
    entry["volume"] = volumes.collect();

    let statuses: Vec<_> =
        [status.container_statuses, status.init_container_statuses].into_iter().flatten().flatten().collect();
    for entry in entry["containers"].as_array_mut().into_iter().flatten() {
        let Some(container) = stats.containers.iter().find(|each| entry["name"] == each.stats.usage.container) else {
            continue;
        };

        let own = &container.stats;
        let state = statuses.iter().find(|each| entry["name"] == each.name);
        entry["startTime"] =
            json!(state.and_then(|status| status.state.as_ref()?.running.as_ref()?.started_at.as_ref()));
        entry["rootfs"] = fs(time, snapshot.image_fs, DiskUsage { bytes: own.layer_bytes, inodes: own.layer_inodes });
        entry["logs"] = fs(time, snapshot.node_fs, container.logs);
        add_cgroup(entry, &container.cgroup, time);
        add_available_swap(entry, &container.cgroup);
    }
}

fn start_time(cgroup: &CgroupStats) -> Value {
    Timestamp::from_second(cgroup.created_seconds).unwrap_or_default().to_string().into()
}

fn add_cgroup(entry: &mut Value, cgroup: &CgroupStats, time: &str) {
    let memory = &cgroup.memory;
    for (name, value) in [
        ("usageBytes", memory.usage),
        ("rssBytes", memory.rss),
        ("pageFaults", memory.page_faults),
        ("majorPageFaults", memory.major_page_faults),
    ] {
        entry["memory"][name] = value.into();
    }
    if memory.limit > 0 {
        entry["memory"]["availableBytes"] = memory.limit.saturating_sub(memory.working_set).into();
    }

    entry["swap"] = json!({"time": time, "swapUsageBytes": memory.swap});
    add_stalls(entry, &cgroup.stalls, time);
}

/// A pod's cgroup has no limit on swap.
fn add_available_swap(entry: &mut Value, cgroup: &CgroupStats) {
    entry["swap"]["swapAvailableBytes"] = cgroup.memory.swap_limit.saturating_sub(cgroup.memory.swap).into();
}

fn add_stalls(entry: &mut Value, stalls: &Stalls, time: &str) {
    for (resource, psi) in &stalls.0 {
        // Only `io` has no other statistics.
        let stats = &mut entry[*resource];
        if stats.is_null() {
            *stats = json!({"time": time});
        }
        stats["psi"] = json!(psi);
    }
}

fn fs(time: &str, file_system: FileSystem, used: DiskUsage) -> Value {
    let FileSystem { capacity, available, .. } = file_system;
    json!({"time": time, "capacityBytes": capacity.bytes, "availableBytes": available.bytes, "usedBytes": used.bytes,
        "inodes": capacity.inodes, "inodesFree": available.inodes, "inodesUsed": used.inodes})
}

/// All interfaces, and the default one's counters at the top.
fn network(time: &str, interfaces: &[Interface]) -> Value {
    let entry = |Interface { name, received, transmitted }: &Interface| json!({"name": name, "rxBytes": received[0], "rxErrors": received[2], "txBytes": transmitted[0], "txErrors": transmitted[2]});
    let default = interfaces.iter().find(|each| each.name == "eth0").or(interfaces.first());
    let Some(mut network) = default.map(entry) else { return Value::Null };
    (network["time"], network["interfaces"]) = (time.into(), interfaces.iter().map(entry).collect());
    network
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stats::{Container, Volume, stalls::tests::of_io};

    #[test]
    fn ephemeral_storage_is_logs_layers_and_local_volumes() {
        let used = |bytes| DiskUsage { bytes, inodes: 1 };
        let mut container = Container { logs: used(1), ..Container::default() };
        (container.stats.usage.container, container.stats.layer_bytes) = ("c".into(), 20);
        let volumes = vec![
            Volume { name: "scratch".into(), used: used(300), is_ephemeral: true, ..Volume::default() },
            Volume { name: "data".into(), used: used(4000), claim: Some("claim".into()), ..Volume::default() },
        ];
        let interfaces = vec![Interface { name: "eth0".into(), received: [7, 0, 0, 0], ..Interface::default() }];
        let pods = vec![PodStats { containers: vec![container], volumes, interfaces, ..PodStats::default() }];
        let mut summary = json!({"pods": [{"podRef": {"uid": ""}, "containers": [{"name": "c"}]}]});
        add(&mut summary, &Snapshot { pods, ..Snapshot::default() });
        let paths = [
            "/ephemeral-storage/usedBytes",
            "/containers/0/rootfs/usedBytes",
            "/volume/1/pvcRef/name",
            "/network/rxBytes",
        ];
        assert_eq!(json!(paths.map(|path| summary["pods"][0].pointer(path))), json!([321, 20, "claim", 7]));
    }

    #[test]
    fn the_node_its_pods_and_their_containers_have_the_stalls_that_were_measured() {
        let stalled = || CgroupStats { stalls: of_io(), ..CgroupStats::default() };
        let container = Container { cgroup: stalled(), ..Container::default() };
        let pods = vec![PodStats { containers: vec![container], cgroup: stalled(), ..PodStats::default() }];
        let mut summary = json!({"pods": [{"podRef": {"uid": ""}, "containers": [{"name": ""}]}]});

        add(&mut summary, &Snapshot { pods, machine: stalled(), ..Snapshot::default() });

        for entry in [&summary["node"], &summary["pods"][0], &summary["pods"][0]["containers"][0]] {
            let some = json!({"total": 2_500_000, "avg10": 1.5, "avg60": 0.25, "avg300": 0.0});
            assert_eq!(entry["io"]["psi"]["some"], some);
            assert!(entry["io"]["time"].is_string() && entry["memory"]["psi"].is_null());
        }
    }
}
