//! What the caches know of a disk beyond its PersistentVolume, for the attach-detach controller.

use std::sync::Arc;

use k8s_openapi::api::{core::v1::PersistentVolume, storage::v1::VolumeAttachment};
use xebec_cached_pod::CachedPod;
use xebec_client::ObjectKey;
use xebec_controllers_core::{
    attach_detach::{self, Needed, Unresolved},
    meta, protection, volume,
};

use crate::{
    indexes::{NODE, VOLUME},
    informers::Informers,
};

/// The attachments of a volume that `node` needs, and those of its disk under any other PersistentVolume's name.
pub(super) fn attachments(informers: &Informers, volume: &PersistentVolume, node: &str) -> Vec<Arc<VolumeAttachment>> {
    let on = |node: &str| informers.attachments.get(&ObjectKey::cluster(attach_detach::attachment_name(volume, node)?));
    let mut all = informers.attachments.indexed(VOLUME, meta::name(volume));

    // Only its name tells an attachment's disk, so each node is tried. That is needed only before a new attachment.
    match on(node) {
        Some(own) => all.push(own),
        None => all.extend(informers.attachments.index_values(NODE).iter().filter_map(|other| on(other))),
    }
    all
}

/// A pod's volume on `node`, with what the `attachments` of its disk to other nodes mean for it.
pub(super) fn needed(
    informers: &Informers,
    pod: Arc<CachedPod>,
    volume: Arc<PersistentVolume>,
    node: &str,
    attachments: &[Arc<VolumeAttachment>],
) -> Needed {
    let elsewhere = attachments.iter().filter(|attachment| attachment.spec.node_name != node);
    let holders: Vec<_> = elsewhere.map(|attachment| &attachment.spec.source.persistent_volume_name).collect();
    let is_exclusive = |holder: &&Option<String>| {
        let holder = holder.as_ref().and_then(|name| informers.volumes.get(&ObjectKey::cluster(name)));
        holder.is_none_or(|holder| attach_detach::is_exclusive(&holder))
    };

    Needed {
        is_attached_elsewhere: !holders.is_empty(),
        is_held_by_other_volume: holders.iter().any(|holder| **holder != volume.metadata.name),
        is_held_exclusively: holders.iter().any(is_exclusive),
        pod,
        volume,
    }
}

/// The claims of a pod that lead to no volume.
pub(super) fn unresolved_claims(informers: &Informers, pod: &CachedPod) -> Vec<Unresolved> {
    let namespace = meta::namespace(pod);
    let unresolved = |name: String| {
        let claim = informers.claims.get(&ObjectKey::new(namespace, &name));
        let volume_name = claim.as_ref().and_then(|claim| claim.spec.as_ref()?.volume_name.clone());
        let found = volume_name.as_ref().and_then(|name| informers.volumes.get(&ObjectKey::cluster(name)));

        let is_resolved = found.zip(claim).is_some_and(|(found, claim)| volume::is_for(&found, &claim));
        (!is_resolved).then(|| Unresolved { namespace: namespace.to_owned(), claim: name, volume_name })
    };
    protection::claims_of(pod).into_iter().filter_map(unresolved).collect()
}
