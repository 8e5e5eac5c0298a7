//! Nominated pods: a pod that has preempted others keeps the room they leave (`status.nominatedNodeName`).

use k8s_openapi::api::core::v1::Pod;
use std::sync::Arc;

use crate::decide::Unfit;
use crate::filter::Reason;
use crate::pod::PodInfo;
use crate::snapshot::Snapshot;

impl Snapshot {
    /// Reserves room for a pending pod on `node`, until the pod is placed or [`Self::clear_nomination`] is called.
    pub fn nominate(&mut self, pod: &Pod, node: &str) {
        let pod = Arc::new(PodInfo::new(pod));
        self.nominated.insert(pod.uid.clone(), (pod, node.into()));
    }

    /// Ends a pod's reservation, and returns whether it had one.
    pub fn clear_nomination(&mut self, uid: &str) -> bool {
        self.nominated.remove(uid).is_some()
    }

    /// The node on which room is reserved for a pod.
    pub fn nominated_node(&self, uid: &str) -> Option<&str> {
        self.nominated.get(uid).map(|(_, node)| &**node)
    }

    /// Whether a pod's victims are still terminating, so that it must not preempt more (upstream
    /// `PodEligibleToPreemptOthers`).
    pub fn awaits_victims(&self, uid: &str, unfit: &Unfit) -> bool {
        let Some((pod, name)) = self.nominated.get(uid) else { return false };
        let may_fit = unfit.refused.get(&**name).is_some_and(|reasons| reasons.iter().all(Reason::preemption_may_help));
        let is_victim = |other: &Arc<PodInfo>| other.terminating && other.priority < pod.priority;
        may_fit && self.node(name).is_some_and(|node| node.pods().any(is_victim))
    }

    /// This snapshot with the nominated pods placed that `pod` has to yield to; `None` if there are none.
    pub(crate) fn with_nominated(&self, pod: &PodInfo) -> Option<Self> {
        let mut reserved = None;
        for (other, node) in
            self.nominated.values().filter(|(other, _)| other.priority >= pod.priority && other.uid != pod.uid)
        {
            reserved.get_or_insert_with(|| self.clone()).place(other.clone(), node);
        }
        reserved
    }
}
