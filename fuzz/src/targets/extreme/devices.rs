//! The scheduler's device allocator: one pod's ResourceClaim against one node's ResourceSlice.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicU32, Ordering},
};

use k8s_openapi::api::core::v1::Node;
use xebec_scheduler_core::{
    Profile, Snapshot,
    internal::{CachedPod, Decision},
};

use super::cluster::Cluster;

pub(super) const KINDS: &[&str] = &["DeviceClass", "ResourceSlice", "ResourceClaim"];

/// The allocator's own limit on one node. The search backtracks, so the objects' size does not bound it.
const SEARCH_STEPS_MAX: usize = 2_000_000;
/// The scheduler gives each attempt a deadline. Here it passes after this many looks at the clock, on every machine alike.
const CLOCK_READS_MAX: u32 = 25;
/// The API server rejects a larger allocation.
const DEVICES_PER_CLAIM_MAX: usize = 32;

pub(super) fn feed(cluster: &Cluster) {
    let devices = allocate(cluster).unwrap_or_default();
    let distinct: BTreeSet<&String> = devices.iter().collect();

    assert!(devices.len() <= DEVICES_PER_CLAIM_MAX, "one claim got {} devices", devices.len());
    assert_eq!(distinct.len(), devices.len(), "a device was allocated twice: {devices:?}");
}

/// The names of the claim's devices, or the IDs of its shares; `None` if the pod does not fit, or its claim is allocated already.
fn allocate(cluster: &Cluster) -> Option<Vec<String>> {
    let snapshot = cluster.check("device inventory", || snapshot(cluster));
    let pod = cluster.first::<CachedPod>();
    let pod = cluster.check("pending pod", || Profile::default().pending(&snapshot, &pod));

    // A search that does too much between two looks runs into the fuzzer's time limit for one input.
    let clock_reads = AtomicU32::new(0);
    let mut timed = snapshot.clone();
    timed.devices_mut().end_searches_when(move || clock_reads.fetch_add(1, Ordering::Relaxed) >= CLOCK_READS_MAX);

    let filter = || Profile::default().decide(&timed, &pod);
    let node = match cluster.check_with_output("device filter", SEARCH_STEPS_MAX, filter) {
        Decision::Bind { node } => node,
        Decision::Unfit(unfit) => {
            cluster.check("deallocation", || drop((unfit.to_string(), snapshot.blocking_claim(&pod, &unfit))));
            return None;
        }
    };

    let plan = cluster.check_with_output("device allocation", SEARCH_STEPS_MAX, || snapshot.claim_plan(&pod, &node));
    let step = plan.expect("a node that passed the filter has the devices").steps.pop()?;
    let results = step.allocation?.devices?.results?;
    Some(results.into_iter().map(|result| result.share_id.unwrap_or(result.device)).collect())
}

fn snapshot(cluster: &Cluster) -> Snapshot {
    let mut snapshot = Snapshot::new();
    snapshot.set_node(&cluster.first::<Node>());

    let inventory = snapshot.devices_mut();
    inventory.set_class("gpu", Some(cluster.first()));
    inventory.set_slice("gpu", Some(cluster.first()));
    inventory.set_claim("default", "gpu", Some(cluster.first()));
    inventory.mark_synced();
    snapshot
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::Input;

    #[test]
    fn the_unedited_cluster_reaches_the_allocator() {
        let cluster = Cluster::generate(xebec_extreme_objects::with_devices(), &Input { parts: Vec::new() }, KINDS);
        assert_eq!(allocate(&cluster).unwrap(), ["d2", "d4"]);
    }
}
