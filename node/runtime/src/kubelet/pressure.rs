//! The eviction loop: measures the node, sets its pressure conditions, and evicts one pod at a time.
//!
//! Deleted local volumes are erased ahead of the thresholds, so that they cause no pressure.
//!
//! A pass measures, and then takes at most one step. For a disk shortage, it first removes the containers of ended pods
//! and unused images, if they are on that file system, and evicts only if the next pass still finds a shortage. For
//! memory or process IDs, it evicts at once. [`xebec_node_core::eviction`] chooses the shortage and the pod.
//!
//! One shortage must not evict two pods where one is enough. So the loop waits, for a bounded time, until the pod has
//! stopped and, for a disk shortage, its space is free. After a step it measures again at once, otherwise after
//! `PERIOD`.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::time::Instant;
use xebec_node_core::{
    eviction::{self, Availability, Monitor, Policy, Pressure, Shortage, Signal},
    pod, resources,
};

use super::{Kubelet, image_gc};
use crate::{
    machine,
    runtime::RuntimeError,
    stats::{
        DiskPart, PodStats,
        host::{self, FileSystem},
    },
    watchdog,
};

/// Time between two measurements.
const PERIOD: Duration = Duration::from_secs(5);
/// Time for an evicted pod to free its resources, beyond its grace period (upstream's `podCleanupTimeout`).
const CLEANUP_MAX: Duration = Duration::from_secs(30);
const CLEANUP_POLL: Duration = Duration::from_secs(2);

/// Evicts pods by `policy` until the kubelet stops.
pub async fn evict_under_pressure(kubelet: Arc<Kubelet>, policy: Policy) {
    let mut monitor = Monitor::default();
    let began = Instant::now();
    let mut has_removed_images = false;

    let work = async {
        loop {
            erase_deleted_volumes(&kubelet, &policy, PERIOD).await;
            let verdict = monitor.observe(&policy, &measure(&kubelet).await, began.elapsed());
            kubelet.node_state.update(|state| state.pressure = verdict.conditions);
            if let Some(shortage) = verdict.shortage {
                kubelet.node_warning(
                    "EvictionThresholdMet",
                    format!("Attempting to reclaim {}", shortage.signal.resource()),
                );
            }

            let relieved = match verdict.shortage {
                // Dead containers and unused images go before any pod does.
                Some(shortage) if shortage.signal.pressure() == Pressure::Disk && !has_removed_images => {
                    has_removed_images = true;
                    erase_deleted_volumes(&kubelet, &policy, CLEANUP_MAX).await;
                    reclaim_disk(&kubelet, shortage.signal).await.map(|()| true)
                }
                shortage => {
                    has_removed_images = false;
                    evict(&kubelet, &policy, shortage).await
                }
            };

            let is_relieved = relieved.unwrap_or_else(|error| {
                tracing::warn!(%error, "failed to relieve node pressure");
                false
            });
            if !is_relieved {
                tokio::time::sleep(PERIOD).await;
            }
        }
    };

    kubelet.stop.run_until_cancelled(work).await;
}

/// Waits for at most `wait`: a long erasure must not hide a shortage of memory.
async fn erase_deleted_volumes(kubelet: &Kubelet, policy: &Policy, wait: Duration) {
    if let Some(volumes) = &kubelet.settings.local_volumes
        && let Ok(Err(error)) = tokio::time::timeout(wait, volumes.make_room(policy)).await
    {
        tracing::warn!(%error, "failed to erase deleted local volumes");
    }
}

async fn measure(kubelet: &Kubelet) -> BTreeMap<Signal, Availability> {
    let _pass = watchdog::begin_pass("eviction");
    let left = |capacity: u64, used: u64| Availability { available: capacity.saturating_sub(used), capacity };
    let memory = u64::try_from(machine::memory_bytes()).unwrap_or(0);
    let mut measured = BTreeMap::from([
        (Signal::Memory, left(memory, machine::memory_used_bytes())),
        (Signal::Pids, left(machine::pids_max(), host::processes())),
    ]);

    // A hung runtime must not hide a shortage of memory.
    let runtime = &kubelet.settings.runtime;
    let image_dir = tokio::time::timeout(PERIOD, runtime.image_dir()).await.ok().and_then(Result::ok).flatten();
    for (dir, bytes, inodes) in [
        (Some(kubelet.root_dir()), Signal::NodeFsBytes, Signal::NodeFsInodes),
        (image_dir.as_deref(), Signal::ImageFsBytes, Signal::ImageFsInodes),
    ] {
        let FileSystem { available, capacity, .. } = dir.map(FileSystem::of).unwrap_or_default();
        measured.insert(bytes, Availability { available: available.bytes, capacity: capacity.bytes });
        measured.insert(inodes, Availability { available: available.inodes, capacity: capacity.inodes });
    }

    let limit =
        kubelet.settings.cgroups.as_ref().and_then(|cgroups| u64::try_from(cgroups.all_pods.memory_bytes?).ok());
    if let Some(limit) = limit.filter(|limit| *limit < memory)
        && let Some(used) = kubelet.cgroups().and_then(|cgroups| host::working_set_bytes(&cgroups.root_dir("memory")))
    {
        measured.insert(Signal::AllocatableMemory, left(limit, used));
    }
    measured
}

/// What of a pod is on the file system that a signal measures.
async fn disk_part(kubelet: &Kubelet, signal: Signal) -> DiskPart {
    match signal {
        _ if signal.pressure() != Pressure::Disk || !kubelet.has_separate_image_fs().await => DiskPart::All,
        Signal::ImageFsBytes | Signal::ImageFsInodes => DiskPart::WritableLayers,
        _ => DiskPart::LogsAndVolumes,
    }
}

async fn reclaim_disk(kubelet: &Kubelet, signal: Signal) -> Result<(), RuntimeError> {
    if disk_part(kubelet, signal).await == DiskPart::LogsAndVolumes {
        return Ok(());
    }
    image_gc::remove_ended_containers(kubelet).await.and(image_gc::remove_all_unused(kubelet).await)
}

/// A sentence on each container that uses more of a resource than it requests.
fn excess_usage(stats: &PodStats, resource: &str) -> String {
    let sentences = stats.containers.iter().filter_map(|each| {
        let name = &each.stats.usage.container;
        let used = match resource {
            "memory" => each.stats.usage.memory_bytes,
            "ephemeral-storage" => each.stats.layer_bytes + each.logs.bytes,
            _ => return None,
        };
        let used = i64::try_from(used).ok()?;

        let own = pod::container(&stats.pod, name)?.resources.as_ref();
        let request = own.and_then(|own| own.requests.as_ref()?.get(resource)).map_or(0, resources::whole_value);
        (used > request).then(|| {
            let [used, request] = [used, request].map(|bytes| resources::binary_quantity(bytes).0);
            format!("Container {name} was using {used}, request is {request}, has larger consumption of {resource}. ")
        })
    });
    sentences.collect()
}

/// Evicts one pod and waits until it has stopped; `false` if there is no shortage or no pod to evict.
async fn evict(kubelet: &Arc<Kubelet>, policy: &Policy, shortage: Option<Shortage>) -> Result<bool, RuntimeError> {
    let Some(shortage) = shortage else { return Ok(false) };

    kubelet.volume_meters.expire();
    let stats = kubelet.pod_stats(kubelet.active_pods()).await?;
    let part = disk_part(kubelet, shortage.signal).await;
    let pods: Vec<_> = stats.iter().map(|each| (&*each.pod, each.usage_of(part))).collect();
    let Some((victim, mut termination)) = eviction::victim(policy, shortage, &pods) else { return Ok(false) };

    let own = stats.iter().find(|each| pod::uid(&each.pod) == pod::uid(victim));
    termination.message.extend(own.map(|own| excess_usage(own, shortage.signal.resource())));

    let name = pod::name(victim);
    let namespace = pod::namespace(victim);
    let signal = shortage.signal.name();
    tracing::warn!(pod = name, namespace, signal, shortage.available, "evicting a pod for node pressure");
    kubelet.counters.count("kubelet_evictions", &[("eviction_signal", signal)]);

    let grace = Duration::from_secs(u64::try_from(termination.grace_seconds(victim)).unwrap_or(0));
    if tokio::time::timeout(grace + CLEANUP_MAX, kubelet.terminate(pod::uid(victim), termination)).await.is_err() {
        tracing::warn!(pod = name, namespace, "an evicted pod has not stopped in time");
    }

    if shortage.signal.pressure() == Pressure::Disk {
        let usage = own.map(|own| own.usage_of(part)).unwrap_or_default();
        let is_of_inodes = matches!(shortage.signal, Signal::NodeFsInodes | Signal::ImageFsInodes);
        let used = if is_of_inodes { usage.inodes } else { usage.disk_bytes };
        if tokio::time::timeout(CLEANUP_MAX, wait_until_freed(kubelet, shortage, used)).await.is_err() {
            tracing::warn!(pod = name, namespace, "an evicted pod's disk space has not become free in time");
        }
    }
    Ok(true)
}

/// The runtime deletes a container's files after it has reported the container removed. A measurement before that would evict
/// a second pod for the same shortage.
async fn wait_until_freed(kubelet: &Kubelet, shortage: Shortage, used: u64) {
    // Others go on writing meanwhile. And `used` may be older and smaller than the truth, so the deletion must have ended too.
    let expected = shortage.available.saturating_add(used - used / 10);
    let mut previous = shortage.available;
    loop {
        tokio::time::sleep(CLEANUP_POLL).await;
        let available = measure(kubelet).await.get(&shortage.signal).map_or(0, |measured| measured.available);
        if available >= expected && available <= previous {
            return;
        }
        previous = available;
    }
}
