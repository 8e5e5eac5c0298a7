//! Released items that have a successor.

#![allow(deprecated, reason = "wrappers call each other")]

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::ResourceClaim;
use xebec_cached_pod::CachedPod;

use crate::decide::summary;
use crate::pod::{DEFAULT_SCHEDULER, is_gated, profile_name};
use crate::preempt::{NO_VICTIMS, NOT_HELPFUL};
use crate::resources::held_requests;
use crate::{
    ClaimProblem, ClaimStep, Decision, PodInfo, PostFilter, Preemption, Profile, Reason, Resources, SchedulingQueue,
    Snapshot, Unfit, VolumeStep,
};

fn cached(pod: &Pod) -> CachedPod {
    let mut cached = CachedPod::from(pod);
    match &pod.spec {
        // The conversion drops the node affinity of a bound pod, but a caller may ask whether such a pod fits.
        Some(spec) => Arc::make_mut(&mut cached.spec).affinity.clone_from(&spec.affinity),
        // A pod without a spec occupies nothing.
        None => cached.allocation = Arc::default(),
    }
    cached
}

/// The pod's `schedulerName`.
#[deprecated(note = "read `spec.schedulerName`")]
pub fn scheduler_name(pod: &Pod) -> &str {
    pod.spec.as_ref().map_or(DEFAULT_SCHEDULER, profile_name)
}

/// Whether the pod must not be scheduled yet (`spec.schedulingGates`, KEP-3521).
#[deprecated(note = "read `spec.schedulingGates`")]
pub fn is_waiting_at_gate(pod: &Pod) -> bool {
    pod.spec.as_ref().is_some_and(is_gated)
}

/// What a pod takes of its node. It changes with the status too, during a resize.
#[deprecated(note = "converts the pod at each call; Xebec's scheduler uses an internal form")]
pub fn occupied(pod: &Pod) -> Resources {
    held_requests(&cached(pod))
}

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

impl PodInfo {
    /// Precomputes what the filters and scores read of a pod.
    #[deprecated(note = "converts the pod at each call; Xebec's scheduler uses an internal form")]
    pub fn new(pod: &Pod) -> Self {
        Self::of(&cached(pod))
    }
}

impl Snapshot {
    /// Puts a pod on the node it is bound to (or takes it off, if it is finished or bound to none).
    #[deprecated(note = "converts the pod at each call; Xebec's scheduler uses an internal form")]
    pub fn set_pod(&mut self, pod: &Pod) {
        self.update_pod(&cached(pod));
    }

    /// Reserves room for a pending pod on `node`, until the pod is placed or [`Self::clear_nomination`] is called.
    #[deprecated(note = "converts the pod at each call; Xebec's scheduler uses an internal form")]
    pub fn nominate(&mut self, pod: &Pod, node: &str) {
        self.set_nomination(&cached(pod), node);
    }

    /// What a pod's claims need before it is bound to `node`.
    #[deprecated(note = "converts the pod at each call; Xebec's scheduler uses an internal form")]
    pub fn volume_steps(&self, pod: &Pod, node: &str) -> Vec<VolumeStep> {
        self.volume_plan(&PodInfo::new(pod), node)
    }

    /// What the pod has to wait for before it is tried.
    #[deprecated(note = "converts the pod at each call; Xebec's scheduler uses an internal form")]
    pub fn claim_problem(&self, pod: &Pod) -> Option<ClaimProblem> {
        self.check_claims(&self.pending(&cached(pod))).err()
    }

    /// The writes that give a pod its devices on `node`. `None` if it cannot have them there.
    #[deprecated(note = "converts the pod at each call; Xebec's scheduler uses an internal form")]
    pub fn claim_steps(&self, pod: &Pod, node: &str) -> Option<Vec<ClaimStep>> {
        self.claim_plan(&self.pending(&cached(pod)), node).map(|plan| plan.steps)
    }

    /// A claim that no other pod uses, and whose devices keep this pod from a node on which it would fit.
    #[deprecated(note = "converts the pod at each call; Xebec's scheduler uses an internal form")]
    pub fn claim_to_deallocate(&self, pod: &Pod, unfit: &Unfit) -> Option<Arc<ResourceClaim>> {
        self.blocking_claim(&self.pending(&cached(pod)), unfit)
    }
}

impl Profile {
    /// Decides where `pod` goes. The same snapshot and pod always give the same decision.
    #[deprecated(note = "converts the pod at each call; Xebec's scheduler uses an internal form")]
    pub fn schedule(&self, snapshot: &Snapshot, pod: &Pod) -> Decision {
        self.decide(snapshot, &self.pending(snapshot, &cached(pod)))
    }

    /// Decides about preemption and nomination for a pod that [`Self::schedule`] has rejected.
    #[deprecated(note = "converts the pod at each call; Xebec's scheduler uses an internal form")]
    pub fn post_filter(&self, snapshot: &Snapshot, pod: &Pod, unfit: &Unfit) -> PostFilter {
        self.run_post_filter(snapshot, &self.pending(snapshot, &cached(pod)), unfit)
    }

    /// Where evicting pods of lower priority makes room for `pod`, with the least harm.
    #[deprecated(note = "use `Profile::post_filter`")]
    pub fn preempt(&self, snapshot: &Snapshot, pod: &Pod, unfit: &Unfit) -> Option<Preemption> {
        let pod = PodInfo::new(pod);
        if pod.never_preempts || !self.preempts {
            return None;
        }
        self.best_candidate(snapshot, &pod, unfit).ok()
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
    use crate::tests::{cluster, node, pod_json, three};

    fn pod(name: &str, extra: Value) -> Pod {
        serde_json::from_value(pod_json(name, extra)).unwrap()
    }

    #[test]
    fn a_bound_pod_is_filtered_by_its_node_name_and_its_node_affinity() {
        let terms = json!([{"matchExpressions": [{"key": "absent", "operator": "Exists"}]}]);
        let affinity = json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}});
        let bound = pod("p", json!({"spec": {"nodeName": "n1", "affinity": {"nodeAffinity": affinity}}}));

        let Decision::Unfit(unfit) = schedule(&three(), &bound) else { panic!("no node has the label") };

        assert_eq!(unfit.refused["n1"], [Reason::NodeAffinity]);
        assert_eq!(unfit.refused["n2"], [Reason::OtherNodeRequested]);
    }

    #[test]
    fn a_full_pod_is_read_as_a_cached_one() {
        let claims = json!([{"name": "gpu", "resourceClaimName": "c"}]);
        let spec = json!({"schedulingGates": [{"name": "g"}], "overhead": {"cpu": "1"}, "resourceClaims": claims});
        let pod = pod("p", json!({"spec": spec}));

        assert_eq!(scheduler_name(&pod), "default-scheduler");
        assert!(is_waiting_at_gate(&pod));
        assert_eq!(occupied(&pod).milli_cpu, 1000);

        let mut snapshot = three();
        snapshot.nominate(&pod, "n1");
        assert_eq!(snapshot.nominated_node("p"), Some("n1"));
        assert_eq!(snapshot.claim_problem(&pod), Some(ClaimProblem::NotReady));
        assert!(snapshot.claim_steps(&pod, "n1").is_none());
        assert!(snapshot.volume_steps(&pod, "n1").is_empty());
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
