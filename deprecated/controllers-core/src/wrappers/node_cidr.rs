//! A range of pod addresses for every node.

use std::sync::Arc;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;

use live::Action;
pub use live::node_cidr::Released;

/// What is seen of all nodes. The nodes themselves are the state of the allocation, so that a new leader knows it.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[derive(Debug)]
pub struct Observed {
    /// Every node.
    pub nodes: Vec<Arc<Node>>,
    /// The range of all pods.
    pub cluster: IpNet,
    /// A range never handed out, since Services use it.
    pub services: Option<IpNet>,
    /// Prefix length of a node's range.
    pub mask: u8,
}

impl Observed {
    fn complete(&self, secondary: Option<(IpNet, u8)>, released: Released) -> live::node_cidr::Observed {
        live::node_cidr::Observed {
            nodes: self.nodes.clone(),
            cluster: self.cluster,
            services: self.services,
            mask: self.mask,
            secondary,
            released,
            offered: live::node_cidr::Offered::default(),
        }
    }
}

/// Gives the lowest free range to every node without one, oldest node first.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn reconcile(observed: &Observed) -> Vec<Action> {
    reconcile_dual_stack(observed, None)
}

/// As [`reconcile`], with a range of the other family too: `secondary` is that of all pods, and a node's prefix length.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn reconcile_dual_stack(observed: &Observed, secondary: Option<(IpNet, u8)>) -> Vec<Action> {
    reconcile_with(observed, secondary, &Released::default())
}

/// As [`reconcile_dual_stack`], but uses the `released` ranges only when no other is free.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn reconcile_with(observed: &Observed, secondary: Option<(IpNet, u8)>, released: &Released) -> Vec<Action> {
    live::node_cidr::reconcile(&observed.complete(secondary, released.clone()))
}
