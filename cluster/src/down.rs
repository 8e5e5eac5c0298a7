//! Teardown of a cluster: processes, containers, mounts, cgroups, namespaces and data.

use std::{fs, path::Path, time::Duration};

use anyhow::{Context as _, Result};
use nix::sys::signal::Signal;
use xebec_machine::cgroups;

use crate::{Cluster, Host, State, network, node_mounts};
use xebec_machine::process::{send, wait_for};

/// Containers and their shims get this long to disappear after SIGKILL.
const CONTAINERS_GONE_LIMIT: Duration = Duration::from_secs(30);

/// Stops everything and removes it, data included.
///
/// # Errors
/// Something could not be removed.
pub fn down(cluster: &Cluster) -> Result<()> {
    stop(cluster)?;
    let dir = &cluster.spec.dir;
    if dir.exists() {
        fs::remove_dir_all(dir).with_context(|| format!("cannot remove {}", dir.display()))?;
    }
    Ok(())
}

/// Kills a worker as a power failure would: agent, runtime and containers at once. Its data stays.
///
/// # Errors
/// A process did not exit in time.
pub fn kill_worker_host(cluster: &Cluster, host: &Host) -> Result<()> {
    cluster.component(host).kill()?;
    if !cluster.spec.has_containers() {
        return Ok(());
    }
    cluster.runtime(host).kill()?;
    remove_containers(cluster, host)
}

/// Stops every process, container, mount and namespace of the cluster; its data stays.
pub(crate) fn stop(cluster: &Cluster) -> Result<()> {
    let spec = &cluster.spec;
    let mut numbers = State::load(&spec.dir).ok().flatten().map(|state| state.workers).unwrap_or_default();
    numbers.extend(1..=spec.workers.max(1));
    numbers.sort_unstable();
    numbers.dedup();
    let workers: Vec<_> = numbers.into_iter().map(|number| spec.worker(number)).collect();

    for host in &workers {
        stop_worker(cluster, host)?;
    }
    cluster.balancer().stop()?;

    let masters = spec.masters();
    // Signalled together: stopped one at a time, the last master would wait for a quorum that no longer exists.
    for host in &masters {
        cluster.component(host).signal(Signal::SIGTERM)?;
    }
    for host in &masters {
        cluster.component(host).stop()?;
    }

    for host in masters.iter().chain(&workers) {
        network::remove_host(spec, host)?;
    }
    network::remove_bridge(spec)
}

/// Stops a worker and removes its host and data.
pub(crate) fn remove_worker(cluster: &Cluster, host: &Host) -> Result<()> {
    stop_worker(cluster, host)?;
    network::remove_host(&cluster.spec, host)?;
    if host.dir.exists() {
        fs::remove_dir_all(&host.dir).with_context(|| format!("cannot remove {}", host.dir.display()))?;
    }
    Ok(())
}

fn stop_worker(cluster: &Cluster, host: &Host) -> Result<()> {
    cluster.component(host).stop()?;
    if cluster.spec.has_containers() {
        remove_containers(cluster, host)?;
    }
    Ok(())
}

/// Ends the pods of a host without its agent's help: runtime, shims, containers, mounts, cgroups.
fn remove_containers(cluster: &Cluster, host: &Host) -> Result<()> {
    let socket = host.dir.join("containerd.sock");
    cluster.runtime(host).stop()?;

    let cgroups = cgroups::find(&cluster.cgroup_root(host));
    wait_for(CONTAINERS_GONE_LIMIT, &format!("the containers of {} to end", host.name), || {
        let mut pids = shims(&socket);
        for cgroup in &cgroups {
            cgroups::collect_pids(cgroup, &mut pids);
        }
        for pid in &pids {
            send(*pid, Signal::SIGKILL)?;
        }
        Ok(pids.is_empty().then_some(()))
    })?;

    node_mounts::unshare(host)?;

    for cgroup in &cgroups {
        cgroups::remove(cgroup);
        // The parent cgroup is shared by all clusters; removing it fails harmlessly while another one uses it.
        if let Some(shared) = cgroup.parent() {
            cgroups::remove_empty(shared);
        }
    }

    let secrets = cluster.memory_dir(host);
    if secrets.exists() {
        fs::remove_dir_all(&secrets).with_context(|| format!("cannot remove {}", secrets.display()))?;
    }
    Ok(())
}

/// containerd's shims outlive it by design; each names the socket of its containerd.
pub(crate) fn shims(socket: &Path) -> Vec<i32> {
    let socket = socket.to_string_lossy();
    let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
    entries
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok())
        .filter(|pid| {
            let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            let words: Vec<_> = line.split(|byte| *byte == 0).map(String::from_utf8_lossy).collect();
            words.first().is_some_and(|program| program.contains("containerd-shim")) && words.contains(&socket)
        })
        .collect()
}
