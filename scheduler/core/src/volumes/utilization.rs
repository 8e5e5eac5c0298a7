//! How much of a node's storage a pod's open claims would take (KEP-4049).

use std::collections::BTreeMap;
use std::sync::Arc;

use xebec_api::typed::volume;

use super::{PodVolumes, Volume, VolumeStep, claim_names, requested_bytes, volume_name};
use crate::node::NodeInfo;
use crate::pod::PodInfo;
use crate::snapshot::Snapshot;

/// Of the claims of one class.
#[derive(Clone, Copy, Default)]
pub(crate) struct Utilization {
    pub(crate) requested_bytes: i64,
    pub(crate) capacity_bytes: i64,
}

/// For each node, one for each class. Empty if the pod has no open claim.
pub(crate) fn utilizations(snapshot: &Snapshot, pod: &PodInfo, nodes: &[&Arc<NodeInfo>]) -> Vec<Vec<Utilization>> {
    let is_open = |name: String| {
        let claim = snapshot.storage.claims.get(&(pod.namespace.clone(), name));
        claim.is_some_and(|claim| volume_name(claim).is_empty())
    };
    if !claim_names(pod).any(is_open) {
        return Vec::new();
    }

    let volumes = PodVolumes::new(snapshot, pod);
    nodes.iter().map(|node| volumes.utilization(node)).collect()
}

fn size_bytes(volume: &Volume) -> i64 {
    let size = volume.spec.as_ref().and_then(|spec| spec.capacity.as_ref()?.get("storage"));
    size.map_or(0, |size| crate::quantity_units(&size.0))
}

impl PodVolumes {
    /// As upstream, what is to be provisioned counts only where the pod takes no existing volume.
    fn utilization(&self, node: &NodeInfo) -> Vec<Utilization> {
        let steps = self.plan(node).unwrap_or_default();
        let takes_existing = steps.iter().any(|step| matches!(step, VolumeStep::Reserve { .. }));

        let mut by_class: BTreeMap<&str, Utilization> = BTreeMap::new();
        for step in &steps {
            match step {
                VolumeStep::Reserve { volume: existing, claim } => {
                    let class = by_class.entry(volume::class_of(claim)).or_default();
                    class.requested_bytes = class.requested_bytes.saturating_add(requested_bytes(claim));
                    class.capacity_bytes = class.capacity_bytes.saturating_add(size_bytes(existing));
                }
                VolumeStep::Order { .. } if takes_existing => {}
                VolumeStep::Order { claim } => {
                    let reported = self.storage.check_provisioning(claim, node).ok().flatten();
                    let Some(capacity) = reported.and_then(|reported| reported.capacity.as_ref()) else { continue };

                    // The claims of a class draw on the same capacity.
                    let class = by_class.entry(volume::class_of(claim)).or_default();
                    class.requested_bytes = class.requested_bytes.saturating_add(requested_bytes(claim));
                    class.capacity_bytes = crate::quantity_units(&capacity.0);
                }
            }
        }
        by_class.into_values().collect()
    }
}
