//! The entry points for other programs, which have pods in the type of `k8s-openapi`. Each converts the pod to the form that Xebec's
//! scheduler caches, and calls what that scheduler calls.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::ResourceClaim;
use xebec_cached_pod::CachedPod;

use crate::pod::{DEFAULT_SCHEDULER, is_gated, profile_name};
use crate::resources::held_requests;
use crate::{ClaimProblem, ClaimStep, Decision, PodInfo, PostFilter, Profile, Resources, Snapshot, Unfit, VolumeStep};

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
pub fn scheduler_name(pod: &Pod) -> &str {
    pod.spec.as_ref().map_or(DEFAULT_SCHEDULER, profile_name)
}

/// Whether the pod must not be scheduled yet (`spec.schedulingGates`, KEP-3521).
pub fn is_waiting_at_gate(pod: &Pod) -> bool {
    pod.spec.as_ref().is_some_and(is_gated)
}

/// What a pod takes of its node. It changes with the status too, during a resize.
pub fn occupied(pod: &Pod) -> Resources {
    held_requests(&cached(pod))
}

impl PodInfo {
    /// Precomputes what the filters and scores read of a pod.
    pub fn new(pod: &Pod) -> Self {
        Self::of(&cached(pod))
    }
}

impl Snapshot {
    /// Puts a pod on the node it is bound to (or takes it off, if it is finished or bound to none).
    pub fn set_pod(&mut self, pod: &Pod) {
        self.update_pod(&cached(pod));
    }

    /// Reserves room for a pending pod on `node`, until the pod is placed or [`Self::clear_nomination`] is called.
    pub fn nominate(&mut self, pod: &Pod, node: &str) {
        self.set_nomination(&cached(pod), node);
    }

    /// What a pod's claims need before it is bound to `node`.
    pub fn volume_steps(&self, pod: &Pod, node: &str) -> Vec<VolumeStep> {
        self.volume_plan(&PodInfo::new(pod), node)
    }

    /// What the pod has to wait for before it is tried.
    pub fn claim_problem(&self, pod: &Pod) -> Option<ClaimProblem> {
        self.check_claims(&self.pending(&cached(pod))).err()
    }

    /// The writes that give a pod its devices on `node`. `None` if it cannot have them there.
    pub fn claim_steps(&self, pod: &Pod, node: &str) -> Option<Vec<ClaimStep>> {
        self.claim_plan(&self.pending(&cached(pod)), node).map(|plan| plan.steps)
    }

    /// Whether the pod waits for victims that are terminating on its nominated node, and so must not preempt again.
    pub fn awaits_victims(&self, uid: &str, unfit: &Unfit) -> bool {
        self.has_terminating_victims(uid, &unfit.complete())
    }

    /// A claim that no other pod uses, and whose devices keep this pod from a node on which it would fit.
    pub fn claim_to_deallocate(&self, pod: &Pod, unfit: &Unfit) -> Option<Arc<ResourceClaim>> {
        self.blocking_claim(&self.pending(&cached(pod)), &unfit.complete())
    }
}

impl Profile {
    /// Decides where `pod` goes. The same snapshot and pod always give the same decision.
    pub fn schedule(&self, snapshot: &Snapshot, pod: &Pod) -> Decision {
        Decision::of(self.decide(snapshot, &self.pending(snapshot, &cached(pod))))
    }

    /// Decides about preemption and nomination for a pod that [`Self::schedule`] has rejected.
    pub fn post_filter(&self, snapshot: &Snapshot, pod: &Pod, unfit: &Unfit) -> PostFilter {
        self.run_post_filter(snapshot, &self.pending(snapshot, &cached(pod)), &unfit.complete())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::Reason;
    use crate::tests::{pod_json, three};

    fn pod(name: &str, extra: Value) -> Pod {
        serde_json::from_value(pod_json(name, extra)).unwrap()
    }

    #[test]
    fn a_bound_pod_is_filtered_by_its_node_name_and_its_node_affinity() {
        let terms = json!([{"matchExpressions": [{"key": "absent", "operator": "Exists"}]}]);
        let affinity = json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}});
        let bound = pod("p", json!({"spec": {"nodeName": "n1", "affinity": {"nodeAffinity": affinity}}}));

        let Decision::Unfit(unfit) = Profile::default().schedule(&three(), &bound) else {
            panic!("no node has the label")
        };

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
}
