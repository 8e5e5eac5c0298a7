//! The eviction loop: measures the node, sets its pressure conditions, and evicts one pod at a time.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::time::Instant;
use xebec_node_core::{
    eviction::{self, Availability, Monitor, Policy, Pressure, Shortage, Signal},
    pod,
};

use super::{Kubelet, image_gc};
use crate::{
    machine,
    runtime::RuntimeError,
    stats::host::{self, FileSystem},
};

/// Time between two measurements.
const PERIOD: Duration = Duration::from_secs(5);
/// Time for an evicted pod to free its resources, beyond its grace period (upstream's `podCleanupTimeout`).
const CLEANUP_MAX: Duration = Duration::from_secs(30);

/// Evicts pods by `policy` until the kubelet stops.
pub async fn evict_under_pressure(kubelet: Arc<Kubelet>, policy: Policy) {
    let (mut monitor, began, mut has_removed_images) = (Monitor::default(), Instant::now(), false);
    let work = async {
        loop {
            let verdict = monitor.observe(&policy, &measure(&kubelet).await, began.elapsed());
            kubelet.set_node_state(|state| state.pressure = verdict.conditions);
            let relieved = match verdict.shortage {
                // Unused images go before any pod does.
                Some(shortage) if shortage.signal.pressure() == Pressure::Disk && !has_removed_images => {
                    has_removed_images = true;
                    image_gc::remove_all_unused(&kubelet).await.map(|()| true)
                }
                shortage => {
                    has_removed_images = false;
                    evict(&kubelet, &policy, shortage).await
                }
            };
            if !relieved.inspect_err(|error| tracing::warn!(%error, "failed to relieve node pressure")).unwrap_or(false)
            {
                tokio::time::sleep(PERIOD).await;
            }
        }
    };
    kubelet.stop.run_until_cancelled(work).await;
}

async fn measure(kubelet: &Kubelet) -> BTreeMap<Signal, Availability> {
    let left = |capacity: u64, used: u64| Availability { available: capacity.saturating_sub(used), capacity };
    let memory = u64::try_from(machine::memory_bytes()).unwrap_or(0);
    let mut measured = BTreeMap::from([
        (Signal::Memory, left(memory, machine::memory_used_bytes())),
        (Signal::Pids, left(machine::pids_max(), host::processes())),
    ]);
    // A hung runtime must not hide a shortage of memory.
    let runtime = &kubelet.parts.runtime;
    let image_dir = tokio::time::timeout(PERIOD, runtime.image_dir()).await.ok().and_then(Result::ok).flatten();
    for (dir, bytes, inodes) in [
        (Some(&kubelet.parts.settings.data_dir), Signal::NodeFsBytes, Signal::NodeFsInodes),
        (image_dir.as_ref(), Signal::ImageFsBytes, Signal::ImageFsInodes),
    ] {
        let FileSystem { available, capacity, .. } = dir.map(|dir| FileSystem::of(dir)).unwrap_or_default();
        measured.insert(bytes, Availability { available: available.bytes, capacity: capacity.bytes });
        measured.insert(inodes, Availability { available: available.inodes, capacity: capacity.inodes });
    }
    let limit = kubelet.options.cgroups.as_ref().and_then(|cgroups| u64::try_from(cgroups.all_pods.memory_bytes?).ok());
    if let Some(limit) = limit.filter(|limit| *limit < memory)
        && let Ok(Ok(usage)) = tokio::time::timeout(PERIOD, runtime.usage()).await
    {
        measured.insert(Signal::AllocatableMemory, left(limit, usage.iter().map(|each| each.memory_bytes).sum()));
    }
    measured
}

/// Evicts one pod and waits until it has stopped; `false` if there is no shortage or no pod to evict.
async fn evict(kubelet: &Arc<Kubelet>, policy: &Policy, shortage: Option<Shortage>) -> Result<bool, RuntimeError> {
    let Some(shortage) = shortage else { return Ok(false) };
    let stats = kubelet.pod_stats(kubelet.active_pods()).await?;
    let pods: Vec<_> = stats.iter().map(|each| (&*each.pod, each.usage())).collect();
    let Some((victim, termination)) = eviction::victim(policy, shortage, &pods) else { return Ok(false) };
    let (name, namespace, signal) = (pod::name(victim), pod::namespace(victim), shortage.signal.name());
    tracing::warn!(pod = name, namespace, signal, shortage.available, "evicting a pod for node pressure");
    kubelet.counters.count("kubelet_evictions", &[("eviction_signal", signal)]);
    let grace = Duration::from_secs(u64::try_from(termination.grace_seconds(victim)).unwrap_or(0));
    if tokio::time::timeout(grace + CLEANUP_MAX, kubelet.terminate(pod::uid(victim), termination)).await.is_err() {
        tracing::warn!(pod = name, namespace, "an evicted pod has not stopped in time");
    }
    Ok(true)
}
