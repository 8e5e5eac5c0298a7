//! Node lifecycle: the conditions and taints of nodes without heartbeats, and taint-based eviction of their pods.

mod zones;

use std::{sync::Arc, time::Duration};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, NodeCondition, Pod, PodCondition, Taint, Toleration};
use serde_json::json;
pub use xebec_api::typed::taint::tolerates;

pub use self::zones::{EvictionLimiter, EvictionLimits, ZoneStates};
use crate::{action::Action, meta, pods};

/// Taint of a node that reports it is not ready.
pub const NOT_READY: &str = "node.kubernetes.io/not-ready";
/// Taint of a node that reports nothing.
pub const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
const UNSCHEDULABLE: &str = "node.kubernetes.io/unschedulable";
const NO_SCHEDULE: &str = "NoSchedule";
const NO_EXECUTE: &str = "NoExecute";
/// The kubelet's conditions, which become Unknown when its heartbeats stop.
const KUBELET_CONDITIONS: [&str; 4] = ["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"];
/// Conditions that keep new pods away while they hold, and the taint that does it.
const PRESSURE_TAINTS: [(&str, &str); 4] = [
    ("MemoryPressure", "node.kubernetes.io/memory-pressure"),
    ("DiskPressure", "node.kubernetes.io/disk-pressure"),
    ("PIDPressure", "node.kubernetes.io/pid-pressure"),
    ("NetworkUnavailable", "node.kubernetes.io/network-unavailable"),
];

/// What is seen of one node.
#[derive(Debug)]
pub struct Observed {
    /// The node.
    pub node: Arc<Node>,
    /// When this process last saw a heartbeat, by its own clock: hosts' clocks need not agree.
    pub heard: Timestamp,
    /// Silence after which a node counts as lost.
    pub grace: Duration,
    /// Whether [`reconcile`] may add a `NoExecute` taint. [`reconcile_with`] takes that as an argument.
    pub any_ready: bool,
    /// Pods bound to the node.
    pub pods: Vec<Arc<Pod>>,
    /// The time.
    pub now: Timestamp,
}

impl Observed {
    fn deadline(&self) -> Timestamp {
        self.heard.checked_add(self.grace).unwrap_or(Timestamp::MAX)
    }

    /// The node's readiness once this reconcile is done; `None` while a new node has time for its first status.
    fn next_readiness(&self) -> Option<&str> {
        if self.deadline() <= self.now { Some("Unknown") } else { reported_readiness(&self.node) }
    }

    /// Whether the node is not ready, or is about to be marked so.
    #[must_use]
    pub fn is_unhealthy(&self) -> bool {
        self.next_readiness().is_some_and(|readiness| readiness != "True")
    }
}

/// What may happen to the `NoExecute` taint of an unhealthy node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Eviction {
    /// It is added.
    Start,
    /// It is not added, but stays if it is there.
    Hold,
    /// It is removed.
    Cancel,
}

/// Value of the node's `Ready` condition, if it has one.
#[must_use]
pub fn reported_readiness(node: &Node) -> Option<&str> {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.find(|condition| condition.type_ == "Ready").map(|ready| ready.status.as_str())
}

/// Value of the node's `Ready` condition: `True`, `False` or `Unknown`, the last also when it is missing.
#[must_use]
pub fn readiness(node: &Node) -> &str {
    reported_readiness(node).unwrap_or("Unknown")
}

/// Whether the node has a `NoExecute` taint for being unreachable or not ready.
#[must_use]
pub fn is_being_evicted(node: &Node) -> bool {
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    taints.any(|taint| taint.effect == NO_EXECUTE && [UNREACHABLE, NOT_READY].contains(&taint.key.as_str()))
}

/// The latest heartbeat in the node's conditions, by the clock of its agent.
#[must_use]
pub fn posted(node: &Node) -> Option<Timestamp> {
    let conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.filter_map(|condition| condition.last_heartbeat_time.as_ref()).map(|time| time.0).max()
}

/// [`reconcile_with`] for a caller without zone states.
#[must_use]
pub fn reconcile(observed: &Observed) -> Vec<Action> {
    reconcile_with(observed, if observed.any_ready { Eviction::Start } else { Eviction::Hold })
}

/// Updates the node's conditions, then its taints, then the readiness of its pods.
#[must_use]
pub fn reconcile_with(observed: &Observed, eviction: Eviction) -> Vec<Action> {
    let node = &*observed.node;
    let mut actions = Vec::new();
    if let Some(after) = meta::until(observed.now, observed.deadline()) {
        actions.push(Action::Wake { after });
    } else if let Some(action) = mark_unknown(observed) {
        let message = format!("Node {} status is now: NodeNotReady", meta::name(node));
        actions.extend([Action::event(node, false, "NodeNotReady", message), action]);
    }
    actions.extend(taint(observed, eviction));
    if observed.next_readiness() == Some("Unknown") {
        let ready = observed.pods.iter().filter(|pod| pods::is_ready(pod));
        actions.extend(ready.map(|pod| mark_not_ready(pod, observed.now)));
    }
    actions
}

fn mark_unknown(observed: &Observed) -> Option<Action> {
    let now = meta::wire_time(observed.now);
    let mut copy = (*observed.node).clone();
    let conditions = copy.status.get_or_insert_default().conditions.get_or_insert_default();
    let mut changed = false;
    for kind in KUBELET_CONDITIONS {
        match conditions.iter_mut().find(|condition| condition.type_ == kind) {
            Some(condition) if condition.status == "Unknown" => {}
            Some(condition) => {
                changed = true;
                condition.status = "Unknown".to_owned();
                condition.reason = Some("NodeStatusUnknown".to_owned());
                condition.message = Some("Kubelet stopped posting node status.".to_owned());
                condition.last_transition_time = Some(now.clone());
            }
            None => {
                changed = true;
                conditions.push(NodeCondition {
                    type_: kind.to_owned(),
                    status: "Unknown".to_owned(),
                    reason: Some("NodeStatusNeverUpdated".to_owned()),
                    message: Some("Kubelet never posted node status.".to_owned()),
                    last_heartbeat_time: observed.node.metadata.creation_timestamp.clone(),
                    last_transition_time: Some(now.clone()),
                });
            }
        }
    }
    changed.then(|| Action::update_status(&copy))
}

/// The desired taints of this controller; all others are kept.
fn taint(observed: &Observed, eviction: Eviction) -> Option<Action> {
    let node = &*observed.node;
    let present = node.spec.as_ref().and_then(|spec| spec.taints.clone()).unwrap_or_default();
    let holds = |kind: &str| {
        let conditions = node.status.iter().flat_map(|s| s.conditions.iter().flatten());
        conditions.into_iter().any(|c| c.type_ == kind && c.status == "True")
    };
    let cordoned = node.spec.as_ref().and_then(|spec| spec.unschedulable) == Some(true);
    let executes = eviction == Eviction::Start || (eviction == Eviction::Hold && is_being_evicted(node));
    let readiness = observed.next_readiness();
    let (lost, unready) = (readiness == Some("Unknown"), readiness == Some("False"));
    let mut wanted = Vec::new();
    // Until its first status, a node keeps the `not-ready` taint that admission gave it.
    if readiness.is_some() {
        wanted.extend([
            (UNREACHABLE, NO_SCHEDULE, lost),
            (UNREACHABLE, NO_EXECUTE, lost && executes),
            (NOT_READY, NO_SCHEDULE, unready),
            (NOT_READY, NO_EXECUTE, unready && executes),
        ]);
    }
    wanted.push((UNSCHEDULABLE, NO_SCHEDULE, cordoned));
    if !lost {
        wanted.extend(PRESSURE_TAINTS.map(|(kind, key)| (key, NO_SCHEDULE, holds(kind))));
    }
    let mut taints = present.clone();
    for (key, effect, want) in wanted {
        let at = taints.iter().position(|taint| taint.key == key && taint.effect == effect);
        match (at, want) {
            (None, true) => taints.push(Taint {
                key: key.to_owned(),
                effect: effect.to_owned(),
                value: None,
                time_added: Some(meta::wire_time(observed.now)),
            }),
            (Some(at), false) => {
                taints.remove(at);
            }
            _ => {}
        }
    }
    (taints != present).then(|| {
        // A conflict with a kubelet that registers again is retried from the cache.
        Action::patch(
            node,
            json!({
                "metadata": { "resourceVersion": node.metadata.resource_version },
                "spec": { "taints": taints },
            }),
        )
    })
}

fn mark_not_ready(pod: &Pod, now: Timestamp) -> Action {
    let mut conditions: Vec<PodCondition> =
        pod.status.as_ref().and_then(|status| status.conditions.clone()).unwrap_or_default();
    for condition in conditions.iter_mut().filter(|condition| condition.type_ == "Ready") {
        condition.status = "False".to_owned();
        condition.reason = Some("NodeNotReady".to_owned());
        condition.last_transition_time = Some(meta::wire_time(now));
    }
    Action::patch_status(pod, json!({ "conditions": conditions }))
}

/// What is seen of a pod on a node with `NoExecute` taints.
#[derive(Debug)]
pub struct EvictionObserved {
    /// The pod.
    pub pod: Arc<Pod>,
    /// The node's taints, each with the time at which this process first observed it. `timeAdded` may be from a skewed clock,
    /// and upstream's taint manager ignores it too.
    pub taints: Vec<(Taint, Timestamp)>,
    /// The time.
    pub now: Timestamp,
}

/// Evicts a pod from a node whose `NoExecute` taints it does not tolerate, or no longer: the earliest
/// `tolerationSeconds` after its taint was seen decides.
#[must_use]
pub fn evict(observed: &EvictionObserved) -> Vec<Action> {
    let pod = &*observed.pod;
    if meta::is_deleting(pod) || pods::is_terminated(pod) {
        return Vec::new();
    }
    let tolerations: &[Toleration] = pod.spec.as_ref().and_then(|spec| spec.tolerations.as_deref()).unwrap_or_default();
    let mut end = Timestamp::MAX;
    for (taint, since) in observed.taints.iter().filter(|(taint, _)| taint.effect == NO_EXECUTE) {
        let fitting: Vec<_> = tolerations.iter().filter(|t| tolerates(t, taint)).collect();
        let seconds = fitting.iter().filter_map(|toleration| toleration.toleration_seconds).min();
        match (fitting.is_empty(), seconds) {
            (true, _) => end = Timestamp::MIN,
            (false, Some(seconds)) => end = end.min(meta::after_seconds(*since, seconds.max(0))),
            (false, None) => {}
        }
    }
    if end == Timestamp::MAX {
        return Vec::new();
    }
    if let Some(after) = meta::until(observed.now, end) {
        return vec![Action::Wake { after }];
    }
    let message = format!("Marking for deletion Pod {}/{}", meta::namespace(pod), meta::name(pod));
    vec![
        Action::event(pod, false, "TaintManagerEviction", message),
        disrupt(pod, observed.now, "DeletionByTaintManager", "Taint manager: deleting due to NoExecute taint", None),
        Action::delete(pod),
    ]
}

/// Sets condition `DisruptionTarget`, and the phase when the kubelet no longer can.
pub(crate) fn disrupt(pod: &Pod, now: Timestamp, reason: &str, message: &str, phase: Option<&str>) -> Action {
    let mut conditions: Vec<PodCondition> =
        pod.status.as_ref().and_then(|status| status.conditions.clone()).unwrap_or_default();
    conditions.retain(|condition| condition.type_ != "DisruptionTarget");
    conditions.push(PodCondition {
        type_: "DisruptionTarget".to_owned(),
        status: "True".to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message.to_owned()),
        last_transition_time: Some(meta::wire_time(now)),
        ..PodCondition::default()
    });
    let mut status = json!({ "conditions": conditions });
    if let Some(phase) = phase {
        status["phase"] = json!(phase);
    }
    Action::patch_status(pod, status)
}

#[cfg(test)]
mod tests;
