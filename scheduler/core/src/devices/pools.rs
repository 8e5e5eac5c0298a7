//! The devices that drivers publish in ResourceSlices.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use imbl::{OrdMap, OrdSet};
use k8s_openapi::api::{
    core::v1::NodeSelector,
    resource::v1::{Device, DeviceAttribute, ResourceSlice, ResourceSliceSpec},
};

use crate::{selector::term_accepts, snapshot::NodeInfo};

/// A driver's name and its pool's.
type PoolId = (String, String);
/// The names of the driver, the pool and the device.
pub(super) type DeviceId = (String, String, String);

#[derive(Clone, Debug, Default)]
pub(super) struct Slices {
    by_name: OrdMap<String, Arc<ResourceSlice>>,
    by_pool: OrdSet<(PoolId, String)>,
    /// Slices that name no node are under the empty name.
    by_node: OrdSet<(String, String)>,
}

/// A device, with the slice that publishes it.
#[derive(Clone, Copy)]
pub(super) struct PoolDevice<'a> {
    pub(super) slice: &'a ResourceSliceSpec,
    pub(super) device: &'a Device,
}

/// What a node can reach, ordered by pool and slice.
#[derive(Default)]
pub(super) struct Reachable<'a> {
    pub(super) devices: Vec<PoolDevice<'a>>,
    /// A pool that is left out, since slices are missing or two devices have one name.
    pub(super) unusable_pool: Option<String>,
}

pub(super) fn selects(selector: &NodeSelector, node: &NodeInfo) -> bool {
    selector.node_selector_terms.iter().any(|term| term_accepts(term, &node.name, &node.labels))
}

fn pool_of(slice: &ResourceSliceSpec) -> PoolId {
    (slice.driver.clone(), slice.pool.name.clone())
}

fn reaches(node: &NodeInfo, slice: &ResourceSliceSpec) -> bool {
    slice.node_name.as_deref() == Some(&node.name)
        || slice.all_nodes == Some(true)
        || slice.node_selector.as_ref().is_some_and(|selector| selects(selector, node))
}

/// Fields of alpha features restrict a device in ways that are not checked here.
fn is_allocatable(device: &Device) -> bool {
    device.consumes_counters.as_ref().is_none_or(Vec::is_empty)
        && device.binding_conditions.as_ref().is_none_or(Vec::is_empty)
}

/// A driver replaces a pool's slices one by one, and only the newest generation counts. Returns whether that is complete.
fn keep_newest(slices: &mut Vec<&ResourceSliceSpec>) -> bool {
    let generation = slices.iter().map(|slice| slice.pool.generation).max();
    slices.retain(|slice| Some(slice.pool.generation) == generation);
    slices.iter().all(|slice| usize::try_from(slice.pool.resource_slice_count) == Ok(slices.len()))
}

impl Slices {
    pub(super) fn set(&mut self, name: &str, slice: Option<Arc<ResourceSlice>>) {
        let node_of = |slice: &ResourceSlice| slice.spec.node_name.clone().unwrap_or_default();
        if let Some(old) = self.by_name.remove(name) {
            self.by_pool.remove(&(pool_of(&old.spec), name.to_owned()));
            self.by_node.remove(&(node_of(&old), name.to_owned()));
        }

        if let Some(new) = slice {
            self.by_pool.insert((pool_of(&new.spec), name.to_owned()));
            self.by_node.insert((node_of(&new), name.to_owned()));
            self.by_name.insert(name.to_owned(), new);
        }
    }

    fn indexed<K: Ord + Clone>(&self, index: &OrdSet<(K, String)>, key: K) -> Vec<&ResourceSliceSpec> {
        let entries = index.range((key.clone(), String::new())..).take_while(|(other, _)| *other == key);
        entries.filter_map(|(_, name)| self.by_name.get(name)).map(|slice| &slice.spec).collect()
    }

    pub(super) fn reachable_from(&self, node: &NodeInfo) -> Reachable<'_> {
        let nearby = [&*node.name, ""].into_iter().flat_map(|name| self.indexed(&self.by_node, name.to_owned()));
        let mut pools: BTreeMap<PoolId, Vec<_>> = BTreeMap::new();
        for slice in nearby.filter(|slice| reaches(node, slice)) {
            pools.entry(pool_of(slice)).or_default().push(slice);
        }

        let mut reachable = Reachable::default();
        for (pool, mut slices) in pools {
            // Other nodes' slices are read only to complete a pool, or any node could hide another's devices (upstream's
            // `GatherPools`).
            let mut is_complete = keep_newest(&mut slices);
            if !is_complete {
                slices = self.indexed(&self.by_pool, pool.clone());
                is_complete = keep_newest(&mut slices);
                slices.retain(|slice| reaches(node, slice));
            }

            let devices = slices
                .iter()
                .flat_map(|&slice| slice.devices.iter().flatten().map(move |device| PoolDevice { slice, device }));
            let mut names = BTreeSet::new();
            if is_complete && devices.clone().all(|each| names.insert(&each.device.name)) {
                reachable.devices.extend(devices.filter(|each| is_allocatable(each.device)));
            } else if !slices.is_empty() {
                reachable.unusable_pool = Some(format!("{}/{}", pool.0, pool.1));
            }
        }
        reachable
    }
}

impl<'a> PoolDevice<'a> {
    pub(super) fn id(self) -> DeviceId {
        (self.slice.driver.clone(), self.slice.pool.name.clone(), self.device.name.clone())
    }

    /// An attribute by its full name. A driver may leave out its own domain.
    pub(super) fn attribute(self, name: &str) -> Option<&'a DeviceAttribute> {
        let attributes = self.device.attributes.as_ref()?;
        attributes.get(name).or_else(|| attributes.get(name.strip_prefix(&self.slice.driver)?.strip_prefix('/')?))
    }
}
