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

use crate::{gates::Gates, node::NodeInfo, selector::term_accepts};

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
    /// The position of its pool in [`Reachable::pools`].
    pub(super) pool: usize,
    /// Whether the cluster has shares. Without them, every device is exclusive.
    may_be_shared: bool,
}

/// What a node can reach.
#[derive(Default)]
pub(super) struct Reachable<'a> {
    /// Ordered by pool and slice. Pools with binding conditions come last, since a pod has to wait for their devices.
    pub(super) devices: Vec<PoolDevice<'a>>,
    /// All slices of each usable pool, also those that the node does not reach.
    pub(super) pools: Vec<Vec<&'a ResourceSliceSpec>>,
    /// A pool that is left out, since slices are missing or it is invalid.
    pub(super) unusable_pool: Option<String>,
    pub(super) has_invalid_pool: bool,
}

/// The nodes that reach a slice or a device. One of the fields is set.
#[derive(Clone, Copy)]
pub(super) struct NodeSelection<'a> {
    pub(super) name: Option<&'a str>,
    pub(super) selector: Option<&'a NodeSelector>,
    is_all: bool,
}

impl<'a> NodeSelection<'a> {
    fn of_slice(slice: &'a ResourceSliceSpec) -> Self {
        let is_all = slice.all_nodes == Some(true);
        Self { name: slice.node_name.as_deref(), selector: slice.node_selector.as_ref(), is_all }
    }

    fn of_device(device: &'a Device) -> Self {
        let is_all = device.all_nodes == Some(true);
        Self { name: device.node_name.as_deref(), selector: device.node_selector.as_ref(), is_all }
    }

    fn includes(self, node: &NodeInfo) -> bool {
        self.is_all || self.name == Some(&*node.name) || self.selector.is_some_and(|selector| selects(selector, node))
    }
}

pub(super) fn selects(selector: &NodeSelector, node: &NodeInfo) -> bool {
    selector.node_selector_terms.iter().any(|term| term_accepts(term, &node.name, &node.labels))
}

fn pool_of(slice: &ResourceSliceSpec) -> PoolId {
    (slice.driver.clone(), slice.pool.name.clone())
}

fn reaches(node: &NodeInfo, slice: &ResourceSliceSpec) -> bool {
    if slice.per_device_node_selection == Some(true) {
        return slice.devices.iter().flatten().any(|device| NodeSelection::of_device(device).includes(node));
    }
    NodeSelection::of_slice(slice).includes(node)
}

fn has_unique_names(slices: &[&ResourceSliceSpec]) -> bool {
    let mut names = BTreeSet::new();
    slices.iter().flat_map(|&slice| slice.devices.iter().flatten()).all(|device| names.insert(&device.name))
}

/// Whether each counter set has its own name, and has the counters that devices consume of it. The API server cannot check
/// that, because they are in different slices.
fn has_valid_counters(slices: &[&ResourceSliceSpec]) -> bool {
    let mut sets = BTreeMap::new();
    for set in slices.iter().flat_map(|&slice| slice.shared_counters.iter().flatten()) {
        if sets.insert(set.name.as_str(), &set.counters).is_some() {
            return false;
        }
    }

    let devices = slices.iter().flat_map(|&slice| slice.devices.iter().flatten());
    devices.flat_map(|device| device.consumes_counters.iter().flatten()).all(|consumption| {
        let counters = sets.get(consumption.counter_set.as_str());
        counters.is_some_and(|counters| consumption.counters.keys().all(|name| counters.contains_key(name)))
    })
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

    pub(super) fn reachable_from(&self, node: &NodeInfo, gates: Gates) -> Reachable<'_> {
        let nearby = [&*node.name, ""].into_iter().flat_map(|name| self.indexed(&self.by_node, name.to_owned()));
        let mut pools: BTreeMap<PoolId, Vec<_>> = BTreeMap::new();
        for slice in nearby.filter(|slice| reaches(node, slice)) {
            pools.entry(pool_of(slice)).or_default().push(slice);
        }

        let mut reachable = Reachable::default();
        let mut with_conditions = Vec::new();
        for (pool, mut near) in pools {
            // Other nodes' slices are read only to complete a pool, or any node could hide another's devices (upstream's
            // `GatherPools`).
            let mut is_complete = keep_newest(&mut near);
            let mut all = near.clone();
            if !is_complete {
                all = self.indexed(&self.by_pool, pool.clone());
                is_complete = keep_newest(&mut all);
                near = all.iter().copied().filter(|slice| reaches(node, slice)).collect();
            }
            if near.is_empty() {
                continue;
            }

            let is_usable = is_complete && has_unique_names(&near) && has_valid_counters(&all);
            if !is_usable {
                reachable.unusable_pool = Some(format!("{}/{}", pool.0, pool.1));
                reachable.has_invalid_pool |= is_complete;
                continue;
            }

            let position = reachable.pools.len();
            reachable.pools.push(all);
            let mut devices: Vec<_> = near.into_iter().flat_map(|slice| PoolDevice::all_of(slice, position)).collect();
            for device in &mut devices {
                device.may_be_shared = gates.shares;
            }
            let has_conditions = devices.iter().any(|each| each.device.binding_conditions.is_some());
            devices.retain(|each| each.slice.per_device_node_selection != Some(true) || each.nodes().includes(node));

            let list = if has_conditions { &mut with_conditions } else { &mut reachable.devices };
            list.append(&mut devices);
        }

        reachable.devices.append(&mut with_conditions);
        reachable
    }
}

impl<'a> PoolDevice<'a> {
    pub(super) fn all_of(slice: &'a ResourceSliceSpec, pool: usize) -> impl Iterator<Item = Self> {
        slice.devices.iter().flatten().map(move |device| Self { slice, device, pool, may_be_shared: false })
    }

    pub(super) fn is_shared(self) -> bool {
        self.may_be_shared && self.device.allow_multiple_allocations == Some(true)
    }

    /// Whether it depends on a feature that is off. Its slice keeps the fields that it was stored with.
    pub(super) fn is_unsupported(self, gates: Gates) -> bool {
        let is_partition = self.slice.per_device_node_selection == Some(true)
            || self.device.consumes_counters.as_ref().is_some_and(|counters| !counters.is_empty());
        let has_conditions = self.device.binding_conditions.as_ref().is_some_and(|conditions| !conditions.is_empty());
        (is_partition && !gates.partitions) || (has_conditions && !gates.binding_conditions)
    }

    pub(super) fn nodes(self) -> NodeSelection<'a> {
        if self.slice.per_device_node_selection == Some(true) {
            NodeSelection::of_device(self.device)
        } else {
            NodeSelection::of_slice(self.slice)
        }
    }

    pub(super) fn id(self) -> DeviceId {
        (self.slice.driver.clone(), self.slice.pool.name.clone(), self.device.name.clone())
    }

    /// An attribute by its full name. A driver may leave out its own domain.
    pub(super) fn attribute(self, name: &str) -> Option<&'a DeviceAttribute> {
        let attributes = self.device.attributes.as_ref()?;
        attributes.get(name).or_else(|| attributes.get(name.strip_prefix(&self.slice.driver)?.strip_prefix('/')?))
    }
}
