//! The volumes that are attached to each node. One keeps its slot after its pod has gone, until the driver has detached it.
//!
//! As upstream, preemption does not count on a victim's attachment to go. It would otherwise evict one pod after the other while
//! the first volume is being detached.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use k8s_openapi::api::storage::v1::VolumeAttachment;

use super::Storage;
use crate::snapshot::Snapshot;

#[derive(Clone, Debug, Default)]
pub(super) struct Attachments {
    by_name: OrdMap<String, Arc<VolumeAttachment>>,
    /// Pairs of a node's name and an attachment's.
    by_node: OrdSet<(String, String)>,
}

impl Storage {
    /// The handles of a driver's volumes that have a VolumeAttachment for a node, whatever its status.
    pub(super) fn attached_volumes(&self, node: &str, driver: &str) -> BTreeSet<String> {
        let handle_of = |name: &String| {
            let attachment = self.attachments.by_name.get(name).filter(|found| found.spec.attacher == driver)?;
            let volume = self.volumes.get(attachment.spec.source.persistent_volume_name.as_ref()?)?;
            Some(volume.spec.as_ref()?.csi.as_ref()?.volume_handle.clone())
        };

        let pairs = self.attachments.by_node.range((node.to_owned(), String::new())..);
        pairs.take_while(|(other, _)| other == node).filter_map(|(_, name)| handle_of(name)).collect()
    }
}

impl Snapshot {
    /// Adds, updates or removes a VolumeAttachment.
    #[doc(hidden)]
    pub fn set_attachment(&mut self, name: &str, attachment: Option<Arc<VolumeAttachment>>) {
        let Attachments { by_name, by_node } = &mut self.storage_mut().attachments;
        if let Some(old) = by_name.remove(name) {
            by_node.remove(&(old.spec.node_name.clone(), name.to_owned()));
        }

        if let Some(new) = attachment {
            by_node.insert((new.spec.node_name.clone(), name.to_owned()));
            by_name.insert(name.to_owned(), new);
        }
    }
}
