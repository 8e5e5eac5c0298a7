//! The state that eviction, shutdown and device plugins write, and that admission and the Node's status read.

use std::collections::{BTreeMap, BTreeSet};

use tokio::sync::watch;
use xebec_node_core::eviction::Pressure;

/// What the kubelet contributes to its Node's status, and admits pods by.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeState {
    /// The pressure conditions that are true.
    pub pressure: BTreeSet<Pressure>,
    /// Whether the machine is shutting down.
    pub is_shutting_down: bool,
    /// The capacity and allocatable of each device plugin's resource.
    pub devices: BTreeMap<String, (usize, usize)>,
}

/// The writing end. Its clones write the same state.
#[derive(Clone, Default)]
pub(crate) struct SharedNodeState(watch::Sender<NodeState>);

impl SharedNodeState {
    pub(crate) fn get(&self) -> NodeState {
        self.0.borrow().clone()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<NodeState> {
        self.0.subscribe()
    }

    /// Wakes the subscribers only if the state differs afterwards.
    pub(crate) fn update(&self, change: impl FnOnce(&mut NodeState)) {
        self.0.send_if_modified(|state| {
            let before = state.clone();
            change(state);
            *state != before
        });
    }
}
