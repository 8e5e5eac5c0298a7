//! The active pods that a Job deletes without counting them as failed.

use std::{cmp::Reverse, collections::BTreeSet, sync::Arc};

use jiff::Timestamp;
use xebec_api::typed::enums::{PodConditionType, PodPhase};
use xebec_cached_pod::CachedPod;

use super::{counts::PodCounts, delete, untrack};
use crate::{action::Action, batch::Batch, meta};

impl PodCounts<'_> {
    /// Keeps the `wanted` pods that have come furthest; in an Indexed Job, at most one for each valid index.
    pub(super) fn delete_excess(&self, active: &[Arc<CachedPod>], wanted: usize) -> Vec<Action> {
        if active.len() <= wanted && !self.is_indexed() {
            return Vec::new();
        }

        let mut ranked = active.to_vec();
        ranked.sort_by_cached_key(|pod| progress(pod));

        let mut indexes = BTreeSet::new();
        let mut kept = 0;
        let mut excess = Vec::new();
        for pod in ranked.iter().rev() {
            let is_needed = !self.is_indexed() || self.index_of(pod).is_some_and(|index| indexes.insert(index));
            if is_needed && kept < wanted {
                kept += 1;
            } else {
                excess.push(pod);
            }
        }

        Batch::first_of(excess.into_iter().rev().flat_map(|pod| untrack(pod).into_iter().chain(delete(self.job, pod))))
    }
}

/// Upstream's `ActivePods` order. Unlike a ReplicaSet's, it compares exact times and ignores the deletion cost.
fn progress(pod: &CachedPod) -> impl Ord + use<> {
    let phase: u8 = match pod.status.phase {
        Some(PodPhase::Running) => 2,
        Some(PodPhase::Unknown) => 1,
        _ => 0,
    };
    let ready = pod.true_condition(PodConditionType::Ready);
    let ready_since = ready.map(|ready| ready.last_transition_time.unwrap_or(Timestamp::MAX));
    let restarts = pod.status.containers.iter().map(|container| container.restart_count).fold(0, i32::max);

    (pod.is_bound(), phase, ready_since.map(Reverse), Reverse(restarts), Reverse(meta::created(pod)))
}
