//! VolumeAttachments for the CSI volumes of a node's pods.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, PersistentVolume, Pod};
use xebec_cached_pod::CachedPod;

use crate::wrappers::conversion::cached;
use live::Action;
pub use live::attach_detach::{Attached, attachment_name, is_managed};

/// A volume that a pod on the node needs attached.
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[derive(Clone, Debug)]
pub struct Needed {
    /// The pod that mounts the volume, and gets the Events.
    pub pod: Arc<Pod>,
    /// The volume that the pod's claim is bound to.
    pub volume: Arc<PersistentVolume>,
    /// Whether it has an attachment to another node.
    pub is_attached_elsewhere: bool,
}

impl Needed {
    fn complete(&self) -> live::attach_detach::Needed {
        live::attach_detach::Needed {
            pod: cached(&self.pod),
            volume: self.volume.clone(),
            is_attached_elsewhere: self.is_attached_elsewhere,
            is_held_by_other_volume: false,
            is_held_exclusively: false,
        }
    }
}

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
    fn complete(&self, last_seen: Option<Arc<Node>>) -> live::attach_detach::Observed {
        live::attach_detach::Observed {
            name: self.name.clone(),
            node: self.node.clone(),
            needed: self.needed.iter().map(Needed::complete).collect(),
            attached: self.attached.clone(),
            last_seen,
            unresolved: Vec::new(),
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
    live::attach_detach::reconcile(&observed.complete(last_seen.cloned().map(Arc::new)))
}

/// Whether a pod runs or may yet run containers (upstream's `IsPodTerminated` for volumes, negated).
#[deprecated(note = "internal to Xebec's controllers, which use a successor")]
#[must_use]
pub fn needs_volumes(pod: &Pod) -> bool {
    live::attach_detach::needs_volumes(&CachedPod::from(pod))
}
