//! Node lifecycle: the conditions and taints of nodes without heartbeats, and taint-based eviction of their pods.
//!
//! A node is ready, not ready (it says so), or unreachable (no heartbeat within the grace period). `reconcile` sets an
//! unreachable node's conditions to `Unknown`, updates the taints, and marks that node's pods as not ready. `evict`
//! handles one pod: it waits out the toleration, sets `DisruptionTarget`, and then deletes the pod.
//!
//! - Heartbeats and taints are timed by when this process saw them, because hosts' clocks need not agree.
//! - `NoSchedule` taints follow the conditions at once. `NoExecute` taints are added only when `zones` permits, because
//!   many nodes that fail together more likely mean a network fault.
//! - A running eviction timer is kept, so that a node that alternates between the two taints does not restart it.
//! - Patches of taints and of pod conditions carry the resourceVersion, so that they undo no write of a kubelet.

mod zones;

use std::{sync::Arc, time::Duration};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, NodeCondition, Taint, Toleration};
use serde_json::{Value, json};
use xebec_api::typed::enums::{ConditionStatus, NodeConditionType, PodConditionType};
pub use xebec_api::typed::taint::tolerates;
use xebec_cached_pod::CachedPod;

pub use self::zones::{EvictionLimiter, EvictionLimits, ZoneStates};
use crate::{
    action::{Action, Target},
    meta,
    pod_conditions::{with_disruption, with_fields},
    pods,
};

/// Taint of a node that reports it is not ready.
pub const NOT_READY: &str = "node.kubernetes.io/not-ready";
/// Taint of a node that reports nothing.
pub const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
const UNSCHEDULABLE: &str = "node.kubernetes.io/unschedulable";
const NO_SCHEDULE: &str = "NoSchedule";
const NO_EXECUTE: &str = "NoExecute";
/// The kubelet's conditions, which become Unknown when its heartbeats stop.
const KUBELET_CONDITIONS: [NodeConditionType; 4] = [
    NodeConditionType::Ready,
    NodeConditionType::MemoryPressure,
    NodeConditionType::DiskPressure,
    NodeConditionType::PIDPressure,
];
/// Conditions that keep new pods away while they hold, and the taint that does it.
const PRESSURE_TAINTS: [(NodeConditionType, &str); 4] = [
    (NodeConditionType::MemoryPressure, "node.kubernetes.io/memory-pressure"),
    (NodeConditionType::DiskPressure, "node.kubernetes.io/disk-pressure"),
    (NodeConditionType::PIDPressure, "node.kubernetes.io/pid-pressure"),
    (NodeConditionType::NetworkUnavailable, "node.kubernetes.io/network-unavailable"),
];

/// Labels, each with the deprecated one that follows it.
const BETA_LABELS: [(&str, &str); 2] =
    [("kubernetes.io/os", "beta.kubernetes.io/os"), ("kubernetes.io/arch", "beta.kubernetes.io/arch")];
const EVICTION_REASON: &str = "DeletionByTaintManager";

/// What is seen of one node.
#[derive(Debug)]
pub struct Observed {
    /// The node to reconcile, as cached.
    pub node: Arc<Node>,
    /// When this process last saw a heartbeat, by its own clock: hosts' clocks need not agree.
    pub heard: Timestamp,
    /// Silence after which a node counts as lost.
    pub grace: Duration,
    /// What may happen to its `NoExecute` taint, by the state of its zone.
    pub eviction: Eviction,
    /// Pods bound to the node.
    pub pods: Vec<Arc<CachedPod>>,
    /// The current time; the core reads no clock.
    pub now: Timestamp,
}

impl Observed {
    fn deadline(&self) -> Timestamp {
        self.heard.checked_add(self.grace).unwrap_or(Timestamp::MAX)
    }

    /// The node's readiness once this reconcile is done; `None` while a new node has time for its first status.
    fn next_readiness(&self) -> Option<&str> {
        if self.deadline() <= self.now {
            Some(ConditionStatus::Unknown.as_str())
        } else {
            reported_readiness(&self.node)
        }
    }

    /// Whether this reconcile would mark the node unreachable.
    #[must_use]
    pub fn has_fallen_silent(&self) -> bool {
        self.deadline() <= self.now && reported_readiness(&self.node) != Some(ConditionStatus::Unknown.as_str())
    }

    /// Whether the node is not ready, or is about to be marked so.
    #[must_use]
    pub fn is_unhealthy(&self) -> bool {
        self.next_readiness().is_some_and(|readiness| !ConditionStatus::True.is(readiness))
    }
}

/// What may happen to the `NoExecute` taint of an unhealthy node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Eviction {
    /// The `NoExecute` taint is added.
    Start,
    /// It is not added, but stays if it is there.
    Hold,
    /// The `NoExecute` taint is removed.
    Cancel,
}

/// Value of the node's `Ready` condition, if it has one.
#[must_use]
pub fn reported_readiness(node: &Node) -> Option<&str> {
    NodeConditionType::Ready.find(node).map(|ready| ready.status.as_str())
}

/// Value of the node's `Ready` condition: `True`, `False` or `Unknown`, the last also when it is missing.
#[must_use]
pub fn readiness(node: &Node) -> &str {
    reported_readiness(node).unwrap_or(ConditionStatus::Unknown.as_str())
}

/// Whether the node reports the condition `Ready` as `True`.
#[must_use]
pub fn is_ready(node: &Node) -> bool {
    NodeConditionType::Ready.holds(node)
}

/// Whether the node has a `NoExecute` taint for being unreachable or not ready.
#[must_use]
pub fn is_being_evicted(node: &Node) -> bool {
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    taints.any(|taint| taint.effect == NO_EXECUTE && [UNREACHABLE, NOT_READY].contains(&taint.key.as_str()))
}

/// The heartbeat of the node's `Ready` condition, by the kubelet's clock. Other conditions may come from other agents.
#[must_use]
pub fn posted(node: &Node) -> Option<Timestamp> {
    NodeConditionType::Ready.find(node)?.last_heartbeat_time.as_ref().map(|time| time.0)
}

/// Updates the node's conditions, then its taints, the readiness of its pods, and its labels.
#[must_use]
pub fn reconcile(observed: &Observed) -> Vec<Action> {
    let node = &*observed.node;
    let mut actions = Vec::new();
    if let Some(after) = meta::until(observed.now, observed.deadline()) {
        actions.push(Action::Wake { after });
    } else if let Some(action) = mark_unknown(observed) {
        actions.push(action);
        if is_ready(node) {
            let message = format!("Node {} status is now: NodeNotReady", meta::name(node));
            actions.push(Action::normal(node, "NodeNotReady", message));
        }
    }
    actions.extend(taint(observed));

    if observed.next_readiness() == Some(ConditionStatus::Unknown.as_str()) {
        for pod in observed.pods.iter().filter(|pod| pods::is_ready(pod)) {
            actions.push(mark_not_ready(pod, observed.now));
            actions.push(Action::warning(&**pod, "NodeNotReady", "Node is not ready".to_owned()));
        }
    }
    actions.extend(copy_labels(node));
    actions
}

fn copy_labels(node: &Node) -> Option<Action> {
    let mut labels = serde_json::Map::new();
    for (stable, beta) in BETA_LABELS {
        if let Some(value) = meta::label(node, stable)
            && meta::label(node, beta) != Some(value)
        {
            labels.insert(beta.to_owned(), json!(value));
        }
    }
    (!labels.is_empty()).then(|| Action::patch(node, json!({ "metadata": { "labels": labels } })))
}

fn mark_unknown(observed: &Observed) -> Option<Action> {
    if reported_readiness(&observed.node) == Some(ConditionStatus::Unknown.as_str()) {
        return None;
    }

    let now = meta::wire_time(observed.now);
    let mut copy = (*observed.node).clone();
    let conditions = copy.status.get_or_insert_default().conditions.get_or_insert_default();
    for kind in KUBELET_CONDITIONS {
        match conditions.iter_mut().find(|condition| kind.is(&condition.type_)) {
            Some(condition) if ConditionStatus::Unknown.is(&condition.status) => {}
            Some(condition) => {
                condition.status = ConditionStatus::Unknown.to_string();
                condition.reason = Some("NodeStatusUnknown".to_owned());
                condition.message = Some("Kubelet stopped posting node status.".to_owned());
                condition.last_transition_time = Some(now.clone());
            }
            None => {
                conditions.push(NodeCondition {
                    type_: kind.to_string(),
                    status: ConditionStatus::Unknown.to_string(),
                    reason: Some("NodeStatusNeverUpdated".to_owned()),
                    message: Some("Kubelet never posted node status.".to_owned()),
                    last_heartbeat_time: observed.node.metadata.creation_timestamp.clone(),
                    last_transition_time: Some(now.clone()),
                });
            }
        }
    }

    Some(Action::update_status(&copy))
}

/// The desired taints of this controller; all others are kept.
fn taint(observed: &Observed) -> Option<Action> {
    let node = &*observed.node;
    let present = node.spec.as_ref().and_then(|spec| spec.taints.clone()).unwrap_or_default();
    let holds = |kind: NodeConditionType| {
        let conditions = node.status.iter().flat_map(|s| s.conditions.iter().flatten());
        conditions.into_iter().any(|c| kind.is(&c.type_) && ConditionStatus::True.is(&c.status))
    };
    let cordoned = node.spec.as_ref().and_then(|spec| spec.unschedulable) == Some(true);
    let executes =
        observed.eviction == Eviction::Start || (observed.eviction == Eviction::Hold && is_being_evicted(node));
    let readiness = observed.next_readiness();
    let lost = readiness == Some(ConditionStatus::Unknown.as_str());
    let unready = readiness == Some(ConditionStatus::False.as_str());

    let mut wanted = vec![
        (UNREACHABLE, NO_SCHEDULE, lost),
        (UNREACHABLE, NO_EXECUTE, lost && executes),
        (NOT_READY, NO_SCHEDULE, unready),
        (NOT_READY, NO_EXECUTE, unready && executes),
        (UNSCHEDULABLE, NO_SCHEDULE, cordoned),
    ];
    wanted.extend(PRESSURE_TAINTS.map(|(kind, key)| (key, NO_SCHEDULE, holds(kind))));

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

fn mark_not_ready(pod: &CachedPod, now: Timestamp) -> Action {
    let fields = json!({ "status": ConditionStatus::False.as_str(), "lastTransitionTime": meta::wire_time(now) });
    let conditions = with_fields(pod, PodConditionType::Ready, fields);
    patch_pod_status(pod, json!({ "conditions": conditions }))
}

/// Patches the status at the cached version, so that it cannot undo another's write.
pub(crate) fn patch_pod_status(pod: &CachedPod, status: Value) -> Action {
    let metadata = json!({ "uid": pod.metadata.uid, "resourceVersion": pod.metadata.resource_version });
    let body = json!({ "metadata": metadata, "status": status });
    Action::Patch { target: Target::of(pod), subresource: Some("status"), body }
}

/// What is seen of a pod on a node with `NoExecute` taints.
#[derive(Debug)]
pub struct EvictionObserved {
    /// The pod to reconcile, as cached.
    pub pod: Arc<CachedPod>,
    /// The node's taints, each with the time at which this process first observed it. `timeAdded` may be from a skewed clock,
    /// and upstream's taint manager ignores it too.
    pub taints: Vec<(Taint, Timestamp)>,
    /// What is left of an earlier [`time_to_eviction`].
    pub timer: Option<Duration>,
    /// The current time; the core reads no clock.
    pub now: Timestamp,
}

/// Evicts a pod from a node whose `NoExecute` taints it does not tolerate, or no longer.
#[must_use]
pub fn evict(observed: &EvictionObserved) -> Vec<Action> {
    let pod = &*observed.pod;
    let event = |what: &str| {
        let message = format!("{what} Pod {}/{}", meta::namespace(pod), meta::name(pod));
        Action::normal(pod, "TaintManagerEviction", message)
    };
    match time_to_eviction(observed) {
        None if observed.timer.is_some_and(|left| !left.is_zero()) => return vec![event("Cancelling deletion of")],
        None => return Vec::new(),
        Some(after) if !after.is_zero() => return vec![Action::Wake { after }],
        Some(_) => {}
    }

    // A kubelet would write its own reason again.
    let target = pod.true_condition(PodConditionType::DisruptionTarget);
    let reason = target.map(|target| &*target.reason);
    let mut actions = Vec::new();
    if !matches!(reason, Some(EVICTION_REASON | "TerminationByKubelet")) {
        let message = "Taint manager: deleting due to NoExecute taint";
        let conditions = with_disruption(pod, observed.now, EVICTION_REASON, message);
        actions.push(patch_pod_status(pod, json!({ "conditions": conditions })));
        actions.push(event("Marking for deletion"));
    }
    if !meta::is_deleting(pod) {
        actions.push(Action::delete(pod));
    }
    actions
}

/// How long the pod may stay on its node; `None` for ever. Only the first toleration that matches a taint counts.
///
/// A running `timer` is kept, so that a node that alternates between not ready and unreachable does not restart it.
#[must_use]
pub fn time_to_eviction(observed: &EvictionObserved) -> Option<Duration> {
    let pod = &*observed.pod;
    let tolerations: &[Toleration] = pod.spec.tolerations.as_deref().unwrap_or_default();

    let mut deadlines = Vec::new();
    for (taint, since) in observed.taints.iter().filter(|(taint, _)| taint.effect == NO_EXECUTE) {
        let Some(toleration) = tolerations.iter().find(|toleration| tolerates(toleration, taint)) else {
            return Some(Duration::ZERO);
        };
        if let Some(seconds) = toleration.toleration_seconds {
            let start = bound_at(pod).max(*since).min(observed.now);
            deadlines.push(meta::after_seconds(start, seconds.max(0)));
        }
    }

    let deadline = deadlines.into_iter().min().filter(|deadline| *deadline != Timestamp::MAX)?;
    Some(observed.timer.or(meta::until(observed.now, deadline)).unwrap_or_default())
}

/// When the pod came to its node, rounded up: the API stores whole seconds.
fn bound_at(pod: &CachedPod) -> Timestamp {
    let scheduled = pod.condition(PodConditionType::PodScheduled).and_then(|scheduled| scheduled.last_transition_time);
    let created = meta::created(pod);
    meta::after_seconds(scheduled.map_or(created, |time| time.max(created)), 1)
}

#[cfg(test)]
mod tests;
