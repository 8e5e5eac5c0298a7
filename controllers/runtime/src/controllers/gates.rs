//! The feature gates that controllers follow. Each lets one write or evict, so one that is unknown counts as off.

use std::sync::Arc;

use xebec_client::ObjectKey;

use crate::{context::Context, work_queue::WorkQueue};

pub(super) const DEVICE_TAINTS: &str = "DRADeviceTaints";
pub(super) const DEVICE_TAINT_RULES: &str = "DRADeviceTaintRules";
pub(super) const MOVABLE_JOBS: &str = "MutableSchedulingDirectivesForSuspendedJobs";
pub(super) const UNUSED_CLAIMS: &str = "PersistentVolumeClaimUnusedSinceTime";
pub(crate) const ALL: [&str; 4] = [DEVICE_TAINTS, DEVICE_TAINT_RULES, MOVABLE_JOBS, UNUSED_CLAIMS];

/// Enqueues `keys` whenever the features change.
pub(super) fn wake_on_change(context: &Arc<Context>, queue: &WorkQueue, keys: fn(&Context) -> Vec<ObjectKey>) {
    let weak = Arc::downgrade(context);
    let queue = queue.clone();
    context.informers.features.on_change(move |_| {
        let (true, Some(context)) = (queue.is_open(), weak.upgrade()) else { return };
        for key in keys(&context) {
            queue.add(key);
        }
    });
}
