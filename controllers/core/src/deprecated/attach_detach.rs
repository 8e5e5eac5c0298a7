//! VolumeAttachments for the CSI volumes of a node's pods.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;

pub use crate::internal::attach_detach::{Attached, Needed, attachment_name, is_managed, needs_volumes};
use crate::{Action, internal::attach_detach as internal};

/// What is seen of one node.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[derive(Debug)]
pub struct Observed {
    /// The node's name, known even after the Node is deleted.
    pub name: String,
    /// The Node, unless it is deleted.
    pub node: Option<Arc<Node>>,
    /// What its pods need.
    pub needed: Vec<Needed>,
    /// The VolumeAttachments that name the node.
    pub attached: Vec<Attached>,
}

impl Observed {
    fn complete(&self, last_seen: Option<Arc<Node>>) -> internal::Observed {
        internal::Observed {
            name: self.name.clone(),
            node: self.node.clone(),
            needed: self.needed.clone(),
            attached: self.attached.clone(),
            last_seen,
        }
    }
}

/// Attaches and detaches the volumes of one node.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn reconcile(observed: &Observed) -> Vec<Action> {
    reconcile_with(observed, None)
}

/// As [`reconcile`]. If the Node is deleted, `last_seen` tells which volumes its machine may still have mounted.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn reconcile_with(observed: &Observed, last_seen: Option<&Node>) -> Vec<Action> {
    internal::reconcile(&observed.complete(last_seen.cloned().map(Arc::new)))
}
