//! The devices that plugins advertise, and the containers that they are assigned to.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Container, Pod};
use serde::{Deserialize, Serialize};

use crate::{pod, resources};

/// Device IDs.
pub type DeviceIds = BTreeSet<String>;

/// The devices of one resource that one container has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Assignment {
    pod_uid: String,
    container: String,
    resource: String,
    device_ids: DeviceIds,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    allocated: Option<Allocated>,
}

/// A plugin's response to `Allocate`. It serves the container's restarts, for which the plugin need not run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Allocated {
    /// It holds only in this sandbox: after a reboot, a plugin must set its devices up again.
    pub sandbox_id: String,
    /// A `ContainerAllocateResponse`.
    pub response: k8s_openapi::ByteString,
    /// Whether the plugin wants to be called before each start.
    pub needs_pre_start: bool,
}

impl Assignment {
    fn is_of(&self, pod_uid: &str, container: &str, resource: &str) -> bool {
        self.pod_uid == pod_uid && self.container == container && self.resource == resource
    }
}

/// All devices and assignments. It is saved, without health, so that a restarted agent assigns no device twice.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    /// By resource name.
    devices: BTreeMap<String, DeviceIds>,
    assignments: Vec<Assignment>,
    #[serde(skip)]
    healthy: BTreeMap<String, DeviceIds>,
}

/// The devices among which a container's must be chosen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Choice {
    /// Those that it must have: its own from an earlier start, or those of an init container before it.
    pub required: DeviceIds,
    /// Healthy devices that no container has.
    pub free: DeviceIds,
    /// How many it needs.
    pub count: usize,
}

impl Choice {
    /// The required devices, then the `preferred` ones that are free, then any.
    pub fn pick(&self, preferred: &[String]) -> DeviceIds {
        let preferred = preferred.iter().filter(|id| self.free.contains(*id));
        let mut picked = DeviceIds::new();
        for id in self.required.iter().chain(preferred).chain(&self.free) {
            if picked.len() < self.count {
                picked.insert(id.clone());
            }
        }
        picked
    }
}

/// Whether a plugin may register this resource name: `vendor.example/device`, outside Kubernetes' own domain.
pub fn is_extended_resource(name: &str) -> bool {
    name.contains('/')
        && !name.contains("kubernetes.io/")
        && !name.starts_with("requests.")
        && xebec_api::name_rules::qualified_name(name).is_empty()
}

impl Inventory {
    /// Replaces a resource's devices; each comes with whether it is healthy.
    pub fn update(&mut self, resource: &str, devices: &[(String, bool)]) {
        let healthy = devices.iter().filter(|(_, is_healthy)| *is_healthy).map(|(id, _)| id.clone());
        self.healthy.insert(resource.to_owned(), healthy.collect());
        self.devices.insert(resource.to_owned(), devices.iter().map(|(id, _)| id.clone()).collect());
    }

    /// Marks all devices of a resource as unhealthy, because its plugin is gone.
    pub fn disconnect(&mut self, resource: &str) {
        self.healthy.remove(resource);
    }

    /// The Node's capacity and allocatable of each resource.
    pub fn counts(&self) -> BTreeMap<String, (usize, usize)> {
        let healthy = |resource: &str| self.healthy.get(resource).map_or(0, DeviceIds::len);
        self.devices.iter().map(|(resource, ids)| (resource.clone(), (ids.len(), healthy(resource)))).collect()
    }

    /// The healthy devices, by resource.
    pub fn allocatable(&self) -> &BTreeMap<String, DeviceIds> {
        &self.healthy
    }

    /// The devices of a container, by resource.
    pub fn assigned(&self, pod_uid: &str, container: &str) -> BTreeMap<String, DeviceIds> {
        let own = self.assignments.iter().filter(|each| each.pod_uid == pod_uid && each.container == container);
        own.map(|each| (each.resource.clone(), each.device_ids.clone())).collect()
    }

    /// The UIDs of the pods that have devices of a resource.
    pub fn users(&self, resource: &str) -> BTreeSet<String> {
        self.assignments.iter().filter(|each| each.resource == resource).map(|each| each.pod_uid.clone()).collect()
    }

    /// The plugin resources that a container asks for, with their counts. Other extended resources are only accounted for.
    pub fn requests(&self, container: &Container) -> Vec<(String, usize)> {
        let count = |resource: &String| {
            let count = usize::try_from(resources::whole_value(resources::own_limit(&container.resources, resource)?));
            Some((resource.clone(), count.ok().filter(|count| *count > 0)?))
        };
        self.devices.keys().filter_map(count).collect()
    }

    /// What a container may choose from.
    ///
    /// # Errors
    /// Too few healthy devices are free, or one that it had has become unhealthy.
    pub fn choice(&self, pod: &Pod, container: &str, resource: &str, count: usize) -> Result<Choice, String> {
        let healthy = self.healthy.get(resource).cloned().unwrap_or_default();
        let ids = |selects: &dyn Fn(&Assignment) -> bool| -> DeviceIds {
            let selected = self.assignments.iter().filter(|each| each.resource == resource && selects(each));
            selected.flat_map(|each| each.device_ids.clone()).collect()
        };

        let own = ids(&|each| each.pod_uid == pod::uid(pod) && each.container == container);
        if let Some(id) = own.difference(&healthy).next() {
            return Err(format!("the assigned device {id} of {resource} is unhealthy, or its plugin is not running"));
        }

        // An init container has exited before the next container starts, and the scheduler counts on that.
        let has_exited = |each: &Assignment| {
            each.pod_uid == pod::uid(pod) && pod::long_running_containers(pod).all(|spec| spec.name != each.container)
        };
        let reusable = &(&ids(&has_exited) - &ids(&|each| !has_exited(each))) & &healthy;
        let required = if own.is_empty() { reusable } else { own };
        let free = &healthy - &ids(&|_| true);

        match required.len() + free.len() {
            available if available < count => Err(format!(
                "requested number of devices unavailable for {resource}. Requested: {count}, Available: {available}"
            )),
            _ => Ok(Choice { required, free, count }),
        }
    }

    /// Records the devices of a container.
    pub fn assign(&mut self, pod_uid: &str, container: &str, resource: &str, device_ids: DeviceIds) {
        self.assignments.retain(|old| !old.is_of(pod_uid, container, resource));
        let [pod_uid, container, resource] = [pod_uid, container, resource].map(str::to_owned);
        self.assignments.push(Assignment { pod_uid, container, resource, device_ids, allocated: None });
    }

    /// What the plugin has responded for a container's devices.
    pub fn allocated(&self, pod_uid: &str, container: &str, resource: &str) -> Option<&Allocated> {
        self.assignments.iter().find(|each| each.is_of(pod_uid, container, resource))?.allocated.as_ref()
    }

    /// Records that response.
    pub fn set_allocated(&mut self, pod_uid: &str, container: &str, resource: &str, allocated: Allocated) {
        if let Some(own) = self.assignments.iter_mut().find(|each| each.is_of(pod_uid, container, resource)) {
            own.allocated = Some(allocated);
        }
    }

    /// Frees the devices of the pods whose UID `is_gone`, and returns whether there were any.
    pub fn release(&mut self, is_gone: impl Fn(&str) -> bool) -> bool {
        let before = self.assignments.len();
        self.assignments.retain(|each| !is_gone(&each.pod_uid));
        self.assignments.len() < before
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const GPU: &str = "example.com/gpu";

    fn inventory() -> Inventory {
        let mut inventory = Inventory::default();
        inventory.update(GPU, &["a", "b", "c", "d"].map(|id| (id.to_owned(), id != "d")));
        inventory
    }

    fn assign(inventory: &mut Inventory, uid: &str, container: &str, count: usize) -> Result<String, String> {
        let spec = json!({"initContainers": [{"name": "init"}], "containers": [{"name": "x"}, {"name": "y"}]});
        let pod = serde_json::from_value(json!({"metadata": {"uid": uid}, "spec": spec})).unwrap();
        let picked = inventory.choice(&pod, container, GPU, count)?.pick(&["d".into(), "c".into()]);
        inventory.assign(uid, container, GPU, picked.clone());
        Ok(picked.into_iter().collect())
    }

    #[test]
    fn a_device_has_one_container_until_its_pod_is_released() {
        let mut inventory = inventory();
        assert_eq!(inventory.counts()[GPU], (4, 3));
        assert_eq!(assign(&mut inventory, "p", "x", 2).unwrap(), "ac", "the preferred one, if it is healthy");
        assert_eq!(assign(&mut inventory, "p", "x", 2).unwrap(), "ac", "the same after a restart");
        assert!(assign(&mut inventory, "q", "x", 2).unwrap_err().ends_with("Requested: 2, Available: 1"));
        assert!(inventory.release(|uid| uid == "p"));
        assert_eq!(assign(&mut inventory, "q", "x", 3).unwrap(), "abc");
    }

    #[test]
    fn the_devices_of_an_init_container_are_reused_once() {
        let mut inventory = inventory();
        let picked = [("init", 2), ("x", 1), ("y", 2)].map(|(name, count)| assign(&mut inventory, "p", name, count));
        assert_eq!(picked.map(Result::unwrap), ["ac", "a", "bc"]);
    }

    #[test]
    fn a_saved_inventory_keeps_assignments_and_waits_for_its_plugins() {
        let mut inventory = inventory();
        assign(&mut inventory, "p", "x", 1).unwrap();
        let mut loaded: Inventory = serde_json::from_value(json!(inventory)).unwrap();
        assert_eq!(loaded.counts()[GPU], (4, 0));
        assert!(assign(&mut loaded, "p", "x", 1).unwrap_err().contains("its plugin is not running"));
        loaded.update(GPU, &["b", "c"].map(|id| (id.to_owned(), true)));
        assert_eq!(assign(&mut loaded, "q", "x", 1).unwrap(), "b");
    }

    #[test]
    fn an_inventory_of_release_0_3_opens_and_then_keeps_responses() {
        let assignment = json!({"podUid": "p", "container": "x", "resource": GPU, "deviceIds": ["a"]});
        let saved = json!({"devices": {GPU: ["a"]}, "assignments": [assignment]});
        let mut inventory: Inventory = serde_json::from_value(saved).unwrap();
        assert_eq!(inventory.allocated("p", "x", GPU), None);

        let response = k8s_openapi::ByteString(vec![1, 2]);
        let allocated = Allocated { sandbox_id: "s".into(), response, needs_pre_start: false };
        inventory.set_allocated("p", "x", GPU, allocated.clone());

        let loaded: Inventory = serde_json::from_value(json!(inventory)).unwrap();
        assert_eq!(loaded.allocated("p", "x", GPU), Some(&allocated));
    }
}
