//! The effect of a pod's change on the snapshot and the queue (upstream `eventhandlers.go`).
//!
//! A bound pod is counted on its node, and a pending one is queued. A change that frees something wakes the pods it could help.

use std::time::Duration;
use xebec_cached_pod::CachedPod;
use xebec_client::cache::Change;
use xebec_scheduler_core::internal::{ClusterEvent, affects_scheduling, is_gated, profile_name};

use super::{Inner, State};

/// What a pod is to the scheduler.
pub(super) enum PodState {
    /// Bound to a node, or finished.
    Assigned,
    /// Waiting to be scheduled by us.
    Pending,
    /// Ours, once its scheduling gates are removed.
    Gated,
    /// Being deleted, or another scheduler's.
    Ignored,
}

impl State {
    pub(super) fn role(&self, pod: &CachedPod) -> PodState {
        if pod.is_bound() || pod.is_terminated() {
            PodState::Assigned
        } else if pod.metadata.deletion_timestamp.is_some()
            || !self.scheduler_names.iter().any(|name| name == profile_name(&pod.spec))
        {
            PodState::Ignored
        } else if is_gated(&pod.spec) {
            PodState::Gated
        } else {
            PodState::Pending
        }
    }

    pub(super) fn pod_changed(&self, change: &Change<CachedPod>) {
        // Most changes are of a bound pod's status.
        if let (Some(old), Some(new)) = (&change.old, &change.new)
            && is_placed_alike(old, new)
        {
            return;
        }

        let now = self.now();
        let key = change.key.to_string();
        let mut inner = self.inner.lock();
        inner.gated.remove(&key);

        // After a relist, a new pod of the same name can replace the old one in a single change.
        if let Some(old) = &change.old
            && change.new.as_ref().is_none_or(|new| new.metadata.uid != old.metadata.uid)
        {
            inner.gone(old, &key, now);
        }
        let Some(pod) = &change.new else {
            drop(inner);
            return self.wake.notify_one();
        };

        let uid = pod.metadata.uid.clone().unwrap_or_default();
        let role = self.role(pod);
        let is_waiting = matches!(role, PodState::Pending | PodState::Gated) && !inner.assumed.contains_key(&uid);
        let has_new_nomination =
            is_waiting && inner.is_leading() && inner.follow_nomination(change.old.as_deref(), pod, now);

        match role {
            PodState::Assigned => {
                // A resized or relabelled pod can make room too, and so can a nominated one that went elsewhere.
                let old = change
                    .old
                    .as_deref()
                    .filter(|old| old.metadata.uid == pod.metadata.uid && matches!(self.role(old), PodState::Assigned));
                let was_nominated = inner.snapshot.clear_nomination(&uid);
                let frees = pod.is_terminated() || old.is_some_and(|old| affects_scheduling(old, pod)) || was_nominated;
                let counted_on = inner.snapshot.node_of_pod(&uid);

                inner.assumed.remove(&uid);
                inner.failed_bindings.remove(&uid);
                inner.queue.remove(&key);
                inner.awaiting_pods.remove(&key);

                let recounts = old.is_none_or(|old| old.metadata.deletion_timestamp != pod.metadata.deletion_timestamp);
                if frees || recounts || old.is_some_and(|old| affects_preemption(old, pod)) {
                    inner.snapshot.update_pod(pod);
                }
                // A pod that was assumed elsewhere, and bound by someone else, frees that node.
                let has_moved = counted_on.is_some() && counted_on != inner.snapshot.node_of_pod(&uid);
                if was_nominated {
                    inner.queue.changed(now);
                } else if frees || has_moved {
                    inner.freed(pod, counted_on.as_deref(), now);
                } else if recounts && !inner.awaiting_pods.is_empty() {
                    inner.queue.observe(&ClusterEvent::NoRoom, now);
                }
            }
            PodState::Gated => {
                inner.gated.insert(key);
            }
            PodState::Ignored => {
                inner.queue.remove(&key);
                inner.awaiting_pods.remove(&key);
                inner.nominate(pod, None, now);
                // Deleted while it waited for its volumes, and kept by a finalizer.
                if inner.assumed.contains_key(&uid) {
                    inner.gone(pod, &key, now);
                }
            }
            PodState::Pending if !inner.is_leading() || inner.assumed.contains_key(&uid) => {}
            PodState::Pending => {
                // An attempt on the nominated node binds the pod, or gives back room that it can never use.
                let is_changed =
                    has_new_nomination || change.old.as_ref().is_none_or(|old| affects_scheduling(old, pod));
                if is_changed || !inner.queue.contains(&key) {
                    let event = if inner.queue.contains(&key) { "UnscheduledPodUpdate" } else { "UnscheduledPodAdd" };
                    crate::metrics::count_incoming(event, "active");
                    inner.enqueue(&key, pod);
                    inner.update_nominee(pod, now);
                }
            }
        }
        drop(inner);
        self.wake.notify_one();
    }
}

pub(super) fn nominated_node(pod: &CachedPod) -> Option<&str> {
    pod.status.nominated_node_name.as_deref().filter(|node| !node.is_empty())
}

impl Inner {
    /// Adopts what another program, such as a node autoscaler, has written. Our own writes show late, and by then the snapshot is
    /// ahead of the old version. Returns whether it has adopted a node.
    fn follow_nomination(&mut self, old: Option<&CachedPod>, pod: &CachedPod, now: Duration) -> bool {
        let before = old.filter(|old| old.metadata.uid == pod.metadata.uid).and_then(nominated_node);
        let held = self.snapshot.nominated_node(pod.metadata.uid.as_deref().unwrap_or_default());
        if held != before || nominated_node(pod) == before {
            return false;
        }

        self.nominate(pod, nominated_node(pod), now);
        nominated_node(pod).is_some()
    }

    /// A nominated pod counts on its node, so a change of its labels or requests may help other pods.
    fn update_nominee(&mut self, pod: &CachedPod, now: Duration) {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        if let Some(node) = self.snapshot.nominated_node(uid).map(str::to_owned) {
            self.snapshot.set_nomination(pod, &node);
            self.queue.changed(now);
        }
    }

    fn gone(&mut self, pod: &CachedPod, key: &str, now: Duration) {
        let uid = pod.metadata.uid.clone().unwrap_or_default();
        self.assumed.remove(&uid);
        self.failed_bindings.remove(&uid);
        self.queue.remove(key);
        self.awaiting_pods.remove(key);

        let counted_on = self.snapshot.node_of_pod(&uid);
        self.snapshot.remove_pod(&uid);
        if self.snapshot.clear_nomination(&uid) {
            self.queue.changed(now);
        } else {
            self.freed(pod, counted_on.as_deref(), now);
        }
    }
}

/// Whether two versions of a pod are both on a node, and differ in nothing that the snapshot holds.
fn is_placed_alike(old: &CachedPod, new: &CachedPod) -> bool {
    let is_placed =
        |pod: &CachedPod| pod.is_bound() && !pod.is_terminated() && pod.metadata.deletion_timestamp.is_none();
    old.metadata.uid == new.metadata.uid
        && is_placed(old)
        && is_placed(new)
        && !affects_preemption(old, new)
        && !affects_scheduling(old, new)
}

/// Whether a bound pod's start time has changed, or the conditions that say why it terminates may have.
fn affects_preemption(old: &CachedPod, new: &CachedPod) -> bool {
    old.status.start_time != new.status.start_time || new.metadata.deletion_timestamp.is_some()
}
