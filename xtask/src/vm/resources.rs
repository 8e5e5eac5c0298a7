//! What only systemd and a kernel with cgroup v2 and NUMA show: slices, memory QoS, swap, the resource managers and the watchdog.

use anyhow::{Result, ensure};
use serde_json::json;

use super::{
    Guest,
    machine::Machine,
    master::{Master, STEP_MAX},
};
use crate::wait;

/// CPUs 0 and 1 are on the first NUMA node, 2 and 3 on the second.
pub const MACHINE: Machine = Machine { memory_mib: 4_096, numa_nodes: 2, ..Machine::SMALL };

const NODE_FLAGS: [&str; 9] = [
    "cpu-manager-policy=static",
    "reserved-cpus=0",
    "memory-manager-policy=Static",
    "system-reserved=memory=100Mi",
    "reserved-memory=0:memory=200Mi",
    "topology-manager-policy=single-numa-node",
    "memory-reservation-policy=TieredReservation",
    "memory-throttling-factor=0.5",
    "memory-swap-behavior=LimitedSwap",
];
/// Swap, and the watchdog as the manual turns it on.
const SETUP: &str = r"fallocate -l 2G /swap; chmod 600 /swap; mkswap /swap; swapon /swap
mkdir -p /etc/xebec /etc/systemd/system/xebec-node.service.d
printf '[Service]\nWatchdogSec=60\n' >/etc/systemd/system/xebec-node.service.d/override.conf
systemctl daemon-reload";
const IDLE: &str = "sleep 86400";
const MIB: u64 = 1 << 20;

pub fn run(master: &Master, guest: &Guest) -> Result<()> {
    let config = json!({"args": {"node": NODE_FLAGS}});
    guest.run(&format!("{SETUP}\necho '{config}' >/etc/xebec/config.yaml"))?;
    master.join(guest)?;

    aligns_cpus_and_memory(master)?;
    let slice = protects_and_throttles_memory(master, guest)?;
    watchdog_restarts_the_agent(master, guest)?;
    slice_is_transient(master, guest, &slice)
}

fn aligns_cpus_and_memory(master: &Master) -> Result<()> {
    let guaranteed = |name: &str, cpus: u32| {
        let container = json!({"resources": {"limits": {"cpu": cpus.to_string(), "memory": "64Mi"}}});
        master.create_pod(name, json!({"nodeName": "vm"}), container, IDLE)
    };

    guaranteed("three-cpus", 3)?;
    let status = master.wait_ended("three-cpus")?;
    ensure!(status["reason"] == "TopologyAffinityError", "a pod that fits no NUMA node has the status {status}");

    let placement = "cd /sys/fs/cgroup; echo $(cat cpuset.cpus.effective cpuset.mems.effective memory.min)";
    for (name, cpus, expected) in [("two-cpus", 2, "2-3 1"), ("one-cpu", 1, "1 0")] {
        guaranteed(name, cpus)?;
        master.expect_in(name, placement, &format!("{expected} {}", 64 * MIB))?;
    }

    master.kubectl(&["delete", "pods", "--all", "--timeout=5m"], "")?;
    println!("Guaranteed pods have CPUs and protected memory of one NUMA node; one that fits none is rejected");
    Ok(())
}

/// Returns the slice of the pod `burstable`.
fn protects_and_throttles_memory(master: &Master, guest: &Guest) -> Result<String> {
    let resources = json!({"requests": {"memory": "64Mi"}, "limits": {"cpu": "1500m", "memory": "128Mi"}});
    master.create_pod("burstable", json!({}), json!({"resources": resources}), IDLE)?;
    let settings = "cd /sys/fs/cgroup; echo $(cat memory.low memory.high)";
    master.expect_in("burstable", settings, &format!("{} {}", 64 * MIB, 96 * MIB))?;

    // The protection counts only as far as every ancestor has it.
    let slice =
        format!("kubepods-burstable-pod{}.slice", master.field("pod/burstable", ".metadata.uid")?.replace('-', "_"));
    let ancestors = guest.run(&format!(
        "cd /sys/fs/cgroup/kubepods.slice; cat memory.low kubepods-burstable.slice/memory.low */{slice}/memory.low | uniq"
    ))?;
    ensure!(ancestors == (64 * MIB).to_string(), "the slices above the container protect {ancestors}");

    // More than `memory.high`, and less than that and the container's share of swap.
    let overuse = "dd if=/dev/zero of=/dev/null bs=104M count=1 2>&-; cd /sys/fs/cgroup
        awk '$1 == \"high\" && $2 > 0 { print \"throttled\" }' memory.events; test $(cat memory.swap.peak) -gt 0 && echo swapped";
    master.expect_in("burstable", overuse, "throttled\nswapped")?;
    println!("a Burstable container's request is protected; above memory.high it is throttled, and swaps");
    Ok(slice)
}

fn watchdog_restarts_the_agent(master: &Master, guest: &Guest) -> Result<()> {
    let restarts = || guest.run("systemctl show xebec-node --property=NRestarts --value");
    let container = || master.field("pod/burstable", ".status.containerStatuses[0].containerID");
    let before = container()?;
    ensure!(restarts()? == "0", "systemd has restarted a healthy agent");

    guest.run("systemctl kill --kill-whom=main --signal=STOP xebec-node")?;
    wait::until("systemd restarts the stopped agent", STEP_MAX, || {
        ensure!(restarts()? == "1", "it has not");
        guest.run("journalctl --unit=xebec-node | grep 'Watchdog timeout'")
    })?;

    master.expect_in("burstable", "echo running", "running")?;
    ensure!(container()? == before, "the container was restarted with the agent");
    println!("the watchdog has restarted an agent that hung, and no container");
    Ok(())
}

/// The agent has restarted since it made the slice.
fn slice_is_transient(master: &Master, guest: &Guest, slice: &str) -> Result<()> {
    let patch = json!({"spec": {"containers": [{"name": "main", "resources": {"limits": {"memory": "256Mi"}}}]}});
    master.kubectl(&["patch", "pod/burstable", "--subresource=resize", "--patch", &patch.to_string()], "")?;
    master.expect_in("burstable", "cat /sys/fs/cgroup/memory.max", &(256 * MIB).to_string())?;

    let found = guest.run(&format!(
        "systemctl daemon-reload; cd /sys/fs/cgroup/kubepods.slice/*/{slice}
         echo $(systemctl show {slice} --property=Transient --value; cat cpu.max memory.max)"
    ))?;
    ensure!(
        found == format!("yes 150000 100000 {}", 256 * MIB),
        "after a resize and a reload, the slice has `{found}`"
    );

    master.kubectl(&["delete", "pods", "--all", "--timeout=5m"], "")?;
    wait::until("systemd has forgotten the pods' slices", STEP_MAX, || {
        let left = guest.run("find /run/systemd /sys/fs/cgroup -name 'kubepods*-pod*'")?;
        ensure!(left.is_empty(), "{left}");
        Ok(())
    })?;

    let is_stale = guest.run("systemctl show containerd --property=NeedDaemonReload --value")?;
    ensure!(is_stale == "no", "other units need `daemon-reload` after a pod has ended");
    println!("a pod's slice is transient, follows a resize, outlives a reload, and leaves nothing");
    Ok(())
}
