//! The devices of plugins that report NUMA nodes.
//!
//! A container gets its devices when it starts, with the advice of their plugin. Until then its placement reserves aligned
//! ones for it. The plugin may advise others on the same nodes, but none that is reserved for another container.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, Pod};
use serde::{Deserialize, Serialize};

use super::{NumaMask, Placement, Refusal, topology_manager::Demand};
use crate::{
    devices::{Choice, DeviceIds, Inventory},
    extended_resources, pod,
};

/// The NUMA nodes of the devices that have any: by resource, and then by device ID. A resource is missing until its plugin
/// has listed its devices.
pub type DeviceNodes = BTreeMap<String, BTreeMap<String, NumaMask>>;

/// A node's devices at one time.
#[derive(Clone, Debug, Default)]
pub struct Devices {
    /// Their health and their containers.
    pub inventory: Inventory,
    /// Where they are.
    pub nodes: DeviceNodes,
}

/// Devices that are kept for a container until it starts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Reservation {
    container: String,
    resource: String,
    nodes: Option<NumaMask>,
    device_ids: DeviceIds,
}

impl Devices {
    /// The counts of the devices that a container still needs from plugins, without those that are known to have no NUMA node.
    pub(super) fn requests(&self, pod: &Pod, container: &Container) -> Vec<(String, usize)> {
        let assigned = self.inventory.assigned(pod::uid(pod), &container.name);
        let mut requests = self.inventory.requests(container);
        requests.retain(|(resource, _)| {
            !assigned.contains_key(resource)
                && !extended_resources::is_claimed(pod, resource)
                && self.nodes.get(resource).is_none_or(|nodes| !nodes.is_empty())
        });
        requests
    }

    /// The reservations of the containers that have no devices yet, with their pods' UIDs.
    fn pending<'a>(&self, placements: &[(&'a str, &'a Placement)]) -> Vec<(&'a str, &'a Reservation)> {
        let mut pending = Vec::new();
        for &(uid, placement) in placements {
            for reservation in &placement.devices {
                if !self.inventory.assigned(uid, &reservation.container).contains_key(&reservation.resource) {
                    pending.push((uid, reservation));
                }
            }
        }
        pending
    }

    /// Those of `ids` that are on one of the `nodes`.
    fn on(&self, resource: &str, ids: &DeviceIds, nodes: Option<NumaMask>) -> DeviceIds {
        let Some(mask) = nodes else { return ids.clone() };
        let of_device = |id: &str| self.nodes.get(resource).and_then(|devices| devices.get(id)).copied();
        ids.iter().filter(|id| of_device(id).is_some_and(|own| own.overlaps(mask))).cloned().collect()
    }

    /// Narrows a starting container's choice to the devices that its placement allows. If those are too few, as when one has
    /// become unhealthy, it may have any unreserved ones, unless the alignment `is_required`.
    pub(super) fn narrow(
        &self,
        choice: Choice,
        [uid, container, resource]: [&str; 3],
        placements: &[(&str, &Placement)],
        is_required: bool,
    ) -> Result<Choice, String> {
        let mut unreserved = choice.free.clone();
        let mut own = DeviceIds::new();
        let mut nodes = None;
        for (holder, reservation) in self.pending(placements) {
            if reservation.resource != resource {
                continue;
            }
            if holder == uid && reservation.container == container {
                own = &reservation.device_ids & &choice.free;
                nodes = reservation.nodes;
            } else {
                unreserved = &unreserved - &reservation.device_ids;
            }
        }

        let count = choice.count;
        let mut free = &own | &self.on(resource, &unreserved, nodes);
        if choice.required.len() + free.len() < count && !is_required {
            free = &own | &unreserved;
        }

        let available = choice.required.len() + free.len();
        if available < count {
            return Err(format!("only {available} of {count} devices of {resource} are unreserved and aligned"));
        }
        Ok(Choice { free, ..choice })
    }
}

/// What is left for the next container of a pod: the devices, as if all reservations had become assignments.
pub(super) struct DevicePool(Devices);

impl DevicePool {
    pub(super) fn new(devices: &Devices, others: &[(&str, &Placement)]) -> Self {
        let mut pool = devices.clone();
        for (uid, reservation) in devices.pending(others) {
            pool.inventory.assign(uid, &reservation.container, &reservation.resource, reservation.device_ids.clone());
        }
        Self(pool)
    }

    /// The devices of an init container are reused, so they must be among the nodes.
    pub(super) fn demand(
        &self,
        pod: &Pod,
        container: &str,
        resource: &str,
        count: usize,
    ) -> Result<Demand<'static>, Refusal> {
        let choice = self.0.inventory.choice(pod, container, resource, count).map_err(Refusal::Devices)?;
        let by_id = self.0.nodes.get(resource).cloned().unwrap_or_default();
        let masks = |ids: &DeviceIds| -> Vec<NumaMask> { ids.iter().filter_map(|id| by_id.get(id)).copied().collect() };

        let all: Vec<NumaMask> = by_id.values().copied().collect();
        let required = masks(&choice.required);
        let free = masks(&choice.free);
        Ok(Demand::new(
            all.iter().copied().fold(NumaMask::default(), NumaMask::with),
            |mask| count_on(&all, mask) >= count,
            move |mask| count_on(&required, mask) == required.len() && required.len() + count_on(&free, mask) >= count,
        ))
    }

    /// Reserves reusable devices first, then those of the `nodes`, then any.
    pub(super) fn take(
        &mut self,
        pod: &Pod,
        container: &str,
        resource: &str,
        count: usize,
        nodes: Option<NumaMask>,
    ) -> Result<Reservation, Refusal> {
        let choice = self.0.inventory.choice(pod, container, resource, count).map_err(Refusal::Devices)?;
        let local: Vec<String> = self.0.on(resource, &choice.free, nodes).into_iter().collect();
        let device_ids = choice.pick(&local);

        self.0.inventory.assign(pod::uid(pod), container, resource, device_ids.clone());
        Ok(Reservation { container: container.to_owned(), resource: resource.to_owned(), nodes, device_ids })
    }
}

fn count_on(devices: &[NumaMask], mask: NumaMask) -> usize {
    devices.iter().filter(|nodes| nodes.overlaps(mask)).count()
}
