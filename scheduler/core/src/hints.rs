//! Which unschedulable pods an event could help (upstream's queueing hints, KEP-4247).
//!
//! Pods end all the time, and each end would otherwise cost an attempt for every pod of a backlog. Most pods are decided by one
//! node at a time: by its labels, its taints and its room. Such a pod has a hint, and waits until a node may have room for it.
//! A hint errs towards waking, and a pod without one is woken by every event.

use std::{cell::RefCell, collections::BTreeMap, sync::Arc};

use xebec_cached_pod::CachedPod;

use crate::{
    NodeInfo, PodInfo, Profile, Resources, Snapshot,
    filter::{node_affinity_accepts, taints_tolerated},
    profile::{NODE_AFFINITY, RESOURCES_FIT, TAINT_TOLERATION},
};

/// An unschedulable pod that depends on no other pod's labels or place, on no volume and on no device.
#[derive(Clone, Debug)]
pub struct QueueingHint {
    pod: Arc<PodInfo>,
    allocates_devices: bool,
}

impl QueueingHint {
    /// `None` if the pod depends on more. A nominated pod must have none either: it may have to preempt elsewhere.
    pub fn of(profile: &Profile, pod: Arc<PodInfo>) -> Option<Self> {
        let spec = &pod.spec;

        let has_filters =
            [NODE_AFFINITY, TAINT_TOLERATION, RESOURCES_FIT].iter().all(|name| profile.filters.contains(*name));
        let mut volumes = spec.volumes.iter().flatten();
        let has_claims = volumes.any(|volume| volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some())
            || spec.resource_claims.iter().flatten().next().is_some()
            || !pod.device_resources.is_empty();
        let mut spread = spec.topology_spread_constraints.iter().chain(&profile.default_spread).flatten();
        let has_peers = !pod.affinity.is_empty()
            || !pod.anti_affinity.is_empty()
            || spread.any(|constraint| constraint.when_unsatisfiable == "DoNotSchedule");

        (has_filters && !has_claims && !has_peers)
            .then_some(Self { pod, allocates_devices: profile.allocates_devices() })
    }
}

/// A change of the cluster.
#[derive(Debug)]
#[allow(clippy::exhaustive_enums, reason = "internal")]
pub enum ClusterEvent<'a> {
    /// One that may help every pod.
    Any,
    /// One that makes no room: of volumes, or a pod's arrival.
    NoRoom,
    /// One of devices, which this snapshot shows already. A class may now provide an extended resource.
    Devices(&'a Snapshot),
    /// A pod has left this node, or takes less of it.
    Room(NodeRoom<'a>),
}

/// A node, with what the pods of each priority could not preempt there.
#[derive(Debug)]
pub struct NodeRoom<'a> {
    node: &'a NodeInfo,
    used_by_priority: RefCell<BTreeMap<i32, Resources>>,
}

impl<'a> ClusterEvent<'a> {
    /// `pod` has ended or changed, which `snapshot` shows already. `node` is where it was counted.
    pub fn of_freed_pod(snapshot: &'a Snapshot, pod: &CachedPod, node: Option<&str>) -> Self {
        let Some(node) = node else { return Self::NoRoom };

        // Its anti-affinity kept other pods from a whole topology domain.
        let repels = pod.spec.affinity.as_ref().is_some_and(|affinity| affinity.pod_anti_affinity.is_some());
        if repels {
            return Self::Any;
        }
        snapshot
            .node(node)
            .map_or(Self::NoRoom, |node| Self::Room(NodeRoom { node, used_by_priority: RefCell::default() }))
    }

    pub(crate) fn may_help(&self, hint: &QueueingHint) -> bool {
        match self {
            Self::Any => true,
            Self::NoRoom => false,
            Self::Devices(snapshot) => {
                hint.allocates_devices && !snapshot.devices.class_resources(&hint.pod).is_empty()
            }
            Self::Room(room) => room.may_fit(&hint.pod),
        }
    }
}

impl NodeRoom<'_> {
    /// Whether the pod could fit, if need be by preemption.
    fn may_fit(&self, pod: &PodInfo) -> bool {
        let mut used_by_priority = self.used_by_priority.borrow_mut();
        let used = used_by_priority.entry(pod.priority).or_insert_with(|| {
            let mut used = Resources::default();
            for other in self.node.pods().filter(|other| other.priority >= pod.priority) {
                used.add(&other.requests);
                used.pods += 1;
            }
            used
        });

        self.node.allocatable.fits(used, &pod.requests)
            && node_affinity_accepts(&pod.spec, self.node)
            && taints_tolerated(&pod.spec, self.node)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::tests::{cpu, pod, three};

    fn asking(name: &str, amount: &str, spec: Value) -> CachedPod {
        let mut extra = cpu(amount);
        extra["spec"].as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
        pod(name, extra)
    }

    /// Whether `waiting` is woken when `left` leaves n1, where a pod of priority 5 keeps one of two cores.
    fn is_woken(waiting: &CachedPod, left: &CachedPod) -> bool {
        let mut snapshot = three();
        snapshot.update_pod(&asking("staying", "1", json!({"nodeName": "n1", "priority": 5})));

        let event = ClusterEvent::of_freed_pod(&snapshot, left, Some("n1"));
        QueueingHint::of(&Profile::default(), Arc::new(PodInfo::of(waiting))).is_none_or(|hint| event.may_help(&hint))
    }

    #[test]
    fn a_pods_end_wakes_those_that_could_now_fit_or_preempt_on_its_node() {
        let claim = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]);
        for (amount, spec, expected) in [
            ("1", json!({}), true),
            ("2", json!({}), false),
            ("2", json!({"priority": 6}), true),
            ("3", json!({"priority": 6}), false),
            ("1", json!({"nodeSelector": {"kubernetes.io/hostname": "n2"}}), false),
            ("3", json!({"volumes": claim}), true),
        ] {
            let waiting = asking("waiting", amount, spec.clone());
            assert_eq!(is_woken(&waiting, &pod("left", json!({}))), expected, "{amount} {spec}");
        }
    }

    #[test]
    fn the_end_of_a_pod_with_anti_affinity_wakes_all() {
        let left = pod("left", json!({"spec": {"affinity": {"podAntiAffinity": {}}}}));
        assert!(is_woken(&asking("waiting", "2", json!({})), &left));
    }
}
