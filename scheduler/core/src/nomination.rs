//! Nominated pods: a pod that has preempted others keeps the room they leave (`status.nominatedNodeName`).

use std::collections::BTreeMap;
use std::sync::Arc;
use xebec_cached_pod::CachedPod;

use crate::decide::Unfit;
use crate::pod::PodInfo;
use crate::preempt::may_help;
use crate::snapshot::Snapshot;

impl Snapshot {
    /// Reserves room for a pending pod on `node`, until the pod is placed or [`Self::clear_nomination`] is called.
    #[doc(hidden)]
    pub fn set_nomination(&mut self, pod: &CachedPod, node: &str) {
        let pod = Arc::new(self.pending(pod));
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

    /// Whether a pod that waits for its volumes or devices is to show its node (KEP-5278).
    #[doc(hidden)]
    pub fn nominates_waiting_pods(&self) -> bool {
        self.gates.nominates_waiting_pods
    }

    /// Whether a pod's victims are still terminating, so that it must not preempt more (upstream
    /// `PodEligibleToPreemptOthers`).
    pub(crate) fn has_terminating_victims(&self, uid: &str, unfit: &Unfit) -> bool {
        let Some((pod, name)) = self.nominated.get(uid) else { return false };
        let Some(node) = self.node(name) else { return false };
        let may_fit = unfit.refused.get(&**name).is_some_and(|reasons| may_help(pod, node, reasons));
        let is_victim = |other: &Arc<PodInfo>| other.terminating && other.is_preempted && other.priority < pod.priority;
        may_fit && node.pods().any(is_victim)
    }

    /// The pods of lower priority than `pod` that are nominated for `node`.
    pub(crate) fn nominees_behind(&self, pod: &PodInfo, node: &str) -> Vec<Arc<PodInfo>> {
        let behind = self.nominated.values().filter(|(other, name)| **name == *node && other.priority < pod.priority);
        behind.map(|(other, _)| other.clone()).collect()
    }

    /// By node, the nominated pods that `pod` has to yield to.
    pub(crate) fn nominees_ahead_of(&self, pod: &PodInfo) -> BTreeMap<&str, Vec<&Arc<PodInfo>>> {
        let mut nominees: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        for (other, node) in self.nominated.values() {
            if other.priority >= pod.priority && other.uid != pod.uid {
                nominees.entry(&**node).or_default().push(other);
            }
        }
        nominees
    }
}
