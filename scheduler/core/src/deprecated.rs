//! Released items that have a successor.

#![allow(deprecated, reason = "wrappers call each other")]

use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;

use crate::decide::summary;
use crate::preempt::{NO_VICTIMS, NOT_HELPFUL};
use crate::{Decision, PodInfo, Preemption, Profile, Reason, SchedulingQueue, Snapshot, Unfit};

/// [`Profile::schedule`] with the default profile.
#[deprecated(note = "use `Profile::schedule`")]
pub fn schedule(snapshot: &Snapshot, pod: &Pod) -> Decision {
    Profile::default().schedule(snapshot, pod)
}

/// [`Profile::preempt`] with the default profile.
#[deprecated(note = "use `Profile::post_filter`")]
pub fn preempt(snapshot: &Snapshot, pod: &Pod, unfit: &Unfit) -> Option<Preemption> {
    Profile::default().preempt(snapshot, pod, unfit)
}

impl SchedulingQueue {
    /// Keeps a pod that was just added from being tried before a first pause is over.
    #[deprecated(note = "its pause never grows; use `SchedulingQueue::failed` for a pod that is still queued")]
    pub fn back_off(&mut self, key: &str, now: Duration) {
        self.back_off_after(key, 1, now);
    }
}

impl Profile {
    /// Where evicting pods of lower priority makes room for `pod`, with the least harm.
    #[deprecated(note = "use `Profile::post_filter`")]
    pub fn preempt(&self, snapshot: &Snapshot, pod: &Pod, unfit: &Unfit) -> Option<Preemption> {
        let pod = PodInfo::new(pod);
        if pod.never_preempts || !self.preempts {
            return None;
        }
        self.best_candidate(snapshot, &pod, &unfit.complete()).ok()
    }
}

impl Unfit {
    /// Where preemption may help, by the reasons alone. [`Profile::post_filter`] gives the exact message.
    #[deprecated(note = "use `Profile::post_filter`")]
    pub fn preemption_note(&self) -> String {
        if self.nodes == 0 {
            return String::new();
        }
        let texts = self
            .refused
            .values()
            .map(|reasons| if reasons.iter().all(Reason::preemption_may_help) { NO_VICTIMS } else { NOT_HELPFUL });
        format!("preemption: {}", summary(self.nodes, texts.map(str::to_owned)))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::tests::{cluster, node, pod_json};

    fn pod(name: &str, extra: Value) -> Pod {
        serde_json::from_value(pod_json(name, extra)).unwrap()
    }

    #[test]
    fn the_default_profile_schedules_and_preempts() {
        let mut snapshot = cluster(&[node("n", "a", json!({}))]);
        snapshot.set_pod(&pod("low", json!({"spec": {"nodeName": "n", "overhead": {"cpu": "2"}}})));
        let high = pod("high", json!({"spec": {"priority": 1, "overhead": {"cpu": "1"}}}));

        let Decision::Unfit(unfit) = schedule(&snapshot, &high) else { panic!("the node is full") };

        assert_eq!(preempt(&snapshot, &high, &unfit).unwrap().victims[0].name, "low");
        assert_eq!(Profile::default().post_filter(&snapshot, &high, &unfit).nominated.as_deref(), Some("n"));
        assert_eq!(unfit.preemption_note(), format!("preemption: 0/1 nodes are available: 1 {NO_VICTIMS}."));
    }
}
