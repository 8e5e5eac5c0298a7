//! Node lifecycle: the conditions and taints of nodes without heartbeats, and the eviction of their pods.

use std::{sync::Arc, time::Duration};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod, Taint};

use crate::wrappers::conversion::{cached, cached_all, with_whole_conditions};
use live::Action;
pub use live::node::{
    Eviction, EvictionLimiter, EvictionLimits, NOT_READY, UNREACHABLE, ZoneStates, is_being_evicted, is_ready, posted,
    readiness, reported_readiness, tolerates,
};

/// What is seen of one node.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[derive(Debug)]
pub struct Observed {
    /// The node to reconcile, as cached.
    pub node: Arc<Node>,
    /// When this process last saw a heartbeat, by its own clock: hosts' clocks need not agree.
    pub heard: Timestamp,
    /// Silence after which a node counts as lost.
    pub grace: Duration,
    /// Whether [`reconcile`] may add a `NoExecute` taint. [`reconcile_with`] takes that as an argument.
    pub any_ready: bool,
    /// Pods bound to the node.
    pub pods: Vec<Arc<Pod>>,
    /// The current time; the core reads no clock.
    pub now: Timestamp,
}

impl Observed {
    /// Whether the node is not ready, or is about to be marked so.
    #[must_use]
    pub fn is_unhealthy(&self) -> bool {
        self.complete(Eviction::Hold).is_unhealthy()
    }

    fn complete(&self, eviction: Eviction) -> live::node::Observed {
        live::node::Observed {
            node: self.node.clone(),
            heard: self.heard,
            grace: self.grace,
            pods: cached_all(&self.pods),
            now: self.now,
            eviction,
        }
    }
}

/// [`reconcile_with`] for a caller without zone states.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn reconcile(observed: &Observed) -> Vec<Action> {
    reconcile_with(observed, if observed.any_ready { Eviction::Start } else { Eviction::Hold })
}

/// Updates the node's conditions, then its taints, the readiness of its pods, and its labels.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn reconcile_with(observed: &Observed, eviction: Eviction) -> Vec<Action> {
    with_whole_conditions(live::node::reconcile(&observed.complete(eviction)), observed.pods.iter().map(AsRef::as_ref))
}

/// What is seen of a pod on a node with `NoExecute` taints.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[derive(Debug)]
pub struct EvictionObserved {
    /// The pod to reconcile, as cached.
    pub pod: Arc<Pod>,
    /// The node's taints, each with the time at which this process first observed it. `timeAdded` may be from a skewed clock,
    /// and upstream's taint manager ignores it too.
    pub taints: Vec<(Taint, Timestamp)>,
    /// The current time; the core reads no clock.
    pub now: Timestamp,
}

impl EvictionObserved {
    fn complete(&self, timer: Option<Duration>) -> live::node::EvictionObserved {
        live::node::EvictionObserved { pod: cached(&self.pod), taints: self.taints.clone(), now: self.now, timer }
    }
}

/// [`evict_with`] for a caller that keeps no timers.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn evict(observed: &EvictionObserved) -> Vec<Action> {
    evict_with(observed, None)
}

/// Evicts a pod that does not tolerate its node's taints. `timer` is what is left of an earlier [`time_to_eviction`].
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn evict_with(observed: &EvictionObserved, timer: Option<Duration>) -> Vec<Action> {
    with_whole_conditions(live::node::evict(&observed.complete(timer)), [&*observed.pod])
}

/// How long the pod may stay on its node; `None` for ever.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn time_to_eviction(observed: &EvictionObserved, timer: Option<Duration>) -> Option<Duration> {
    live::node::time_to_eviction(&observed.complete(timer))
}
