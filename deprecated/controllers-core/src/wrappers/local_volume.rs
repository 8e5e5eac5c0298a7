//! The provisioner of node-local volumes.

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use serde_json::json;
use xebec_api::typed::{
    csi::DELETE_LOCAL_PREFIX,
    enums::{ReclaimPolicy, VolumePhase},
    local_volume::FINALIZER,
};

pub use live::local_volume::{install, is_waiting, node_of, provision, volume_name};
use live::{Action, DeleteOptions, Target, meta};

/// Does what the volume's policy says, by an order in the Node's annotations. Data is deleted only for a released volume with the
/// policy `Delete`.
#[deprecated(note = "Xebec's controllers wait for the node's confirmation instead")]
#[must_use]
pub fn reclaim(volume: &PersistentVolume, node: Option<&Node>) -> Vec<Action> {
    let Some(spec) = &volume.spec else { return Vec::new() };
    let phase = VolumePhase::of(volume);
    let deletes_data = phase == Some(VolumePhase::Released) && ReclaimPolicy::of(volume) == Some(ReclaimPolicy::Delete);
    let resource_version = volume.metadata.resource_version.clone();
    if !meta::is_deleting(volume) {
        let options = DeleteOptions { resource_version, ..Default::default() };
        return if deletes_data { vec![Action::Delete { target: Target::of(volume), options }] } else { Vec::new() };
    }
    if phase == Some(VolumePhase::Bound) {
        return Vec::new();
    }

    let mut actions = Vec::new();
    if deletes_data && let Some(node) = node {
        let handle = spec.csi.as_ref().map_or("", |csi| &csi.volume_handle);
        let patch = json!({"metadata": {"annotations": {format!("{DELETE_LOCAL_PREFIX}{handle}"): ""}}});
        actions.push(Action::patch(node, patch));
    } else if deletes_data {
        let message = "The volume's node does not exist. Its data stays on that machine.";
        actions.push(Action::warning(volume, "VolumeFailedDelete", message.to_owned()));
    }

    let kept: Vec<_> =
        volume.metadata.finalizers.iter().flatten().filter(|finalizer| *finalizer != FINALIZER).collect();
    actions.push(Action::patch(volume, json!({"metadata": {"resourceVersion": resource_version, "finalizers": kept}})));
    actions
}
