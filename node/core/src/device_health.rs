//! The health of the devices of a pod's regular containers, for their `allocatedResourcesStatus` (KEP-4680).
//!
//! A device plugin's devices are listed under their resource, and a claim's under `claim:NAME` or `claim:NAME/REQUEST`. A device is
//! `Unknown` while its plugin or driver does not report. k8s-openapi lacks the field `message`, so that is added to the patch.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, Pod, PodStatus, ResourceHealth, ResourceRequirements, ResourceStatus};
use serde_json::{Value, json};

use crate::{
    devices::Inventory,
    resource_claims::{Claims, Device},
};

/// Whether a device works.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Health {
    Healthy,
    Unhealthy,
    #[default]
    Unknown,
}

impl Health {
    fn as_str(self) -> &'static str {
        match self {
            Self::Healthy => "Healthy",
            Self::Unhealthy => "Unhealthy",
            Self::Unknown => "Unknown",
        }
    }
}

/// What is known of one device.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeviceHealth {
    pub health: Health,
    /// From a DRA driver; may be empty.
    pub message: String,
}

/// By the name of the resource or claim, then by the device's ID.
pub type ContainerHealth = BTreeMap<String, BTreeMap<String, DeviceHealth>>;
/// By container name; only those that have devices.
pub type PodHealth = BTreeMap<String, ContainerHealth>;

/// The devices that a container has from device plugins. One that its plugin no longer lists is unhealthy.
pub fn of_plugins(inventory: &Inventory, pod_uid: &str, container: &str) -> ContainerHealth {
    let mut all = ContainerHealth::new();
    for (resource, ids) in inventory.assigned(pod_uid, container) {
        let healthy = inventory.allocatable().get(&resource);
        let devices = all.entry(resource).or_default();
        for id in ids {
            let health = match healthy {
                None => Health::Unknown,
                Some(healthy) if healthy.contains(&id) => Health::Healthy,
                Some(_) => Health::Unhealthy,
            };
            devices.insert(id, DeviceHealth { health, message: String::new() });
        }
    }
    all
}

/// The prepared devices of a container's `resources.claims`.
pub fn of_claims(
    claims: &Claims,
    pod: &Pod,
    container: &Container,
    reported: impl Fn(&Device) -> DeviceHealth,
) -> ContainerHealth {
    let mut all = ContainerHealth::new();
    for used in container.resources.iter().flat_map(|resources| resources.claims.iter().flatten()) {
        let name = match used.request.as_deref().unwrap_or_default() {
            "" => format!("claim:{}", used.name),
            request => format!("claim:{}/{request}", used.name),
        };

        let resources = ResourceRequirements { claims: Some(vec![used.clone()]), ..Default::default() };
        let with_this_claim = Container { resources: Some(resources), ..Default::default() };
        for device in claims.devices(pod, &with_this_claim).unwrap_or_default().into_values().flatten() {
            all.entry(name.clone()).or_default().entry(resource_id(&device)).or_insert_with(|| reported(&device));
        }
    }
    all
}

fn resource_id(device: &Device) -> String {
    device.cdi_ids.first().cloned().unwrap_or_else(|| format!("{}/{}/{}", device.driver, device.pool, device.name))
}

/// A container's `allocatedResourcesStatus`, without the messages.
pub(crate) fn resource_statuses(health: &ContainerHealth) -> Vec<ResourceStatus> {
    let mut statuses = Vec::new();
    for (name, devices) in health {
        let resources = devices.iter().map(|(id, device)| ResourceHealth {
            resource_id: id.clone(),
            health: Some(device.health.as_str().to_owned()),
        });
        statuses.push(ResourceStatus { name: name.clone(), resources: Some(resources.collect()) });
    }
    statuses
}

/// Adds the messages to a [patch](crate::status_patch::between) towards `status`. The containers' statuses are one atomic list, so
/// each patch of it needs them. `may_differ` says that the stored messages may be others, which the patch does not show.
pub fn with_messages(patch: Option<Value>, status: &PodStatus, health: &PodHealth, may_differ: bool) -> Option<Value> {
    let replaces_list = patch.as_ref().is_some_and(|patch| patch["containerStatuses"].is_array());
    if health.is_empty() || !(replaces_list || may_differ) {
        return patch;
    }

    let mut containers = Vec::new();
    for container in status.container_statuses.iter().flatten() {
        let mut shown = json!(container);
        if let Some(own) = health.get(&container.name) {
            shown["allocatedResourcesStatus"] =
                own.iter().map(|(name, devices)| resource_json(name, devices)).collect();
        }
        containers.push(shown);
    }

    let mut patch = patch.unwrap_or_else(|| json!({}));
    patch["containerStatuses"] = containers.into();
    Some(patch)
}

fn resource_json(name: &str, devices: &BTreeMap<String, DeviceHealth>) -> Value {
    let mut resources = Vec::new();
    for (id, device) in devices {
        let mut shown = json!({"resourceID": id, "health": device.health.as_str()});
        if !device.message.is_empty() {
            shown["message"] = json!(device.message);
        }
        resources.push(shown);
    }
    json!({"name": name, "resources": resources})
}

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;

    const GPU: &str = "example.com/gpu";

    #[test]
    fn a_plugins_device_is_as_last_listed_and_unknown_without_the_plugin() {
        let mut inventory = Inventory::default();
        inventory.assign("p", "c", GPU, ["a", "b", "gone"].map(str::to_owned).into());
        let health = |inventory: &Inventory| {
            of_plugins(inventory, "p", "c")[GPU].values().map(|device| device.health).collect::<Vec<_>>()
        };

        inventory.update(GPU, &[("a".into(), true), ("b".into(), false)]);
        assert_eq!(health(&inventory), [Health::Healthy, Health::Unhealthy, Health::Unhealthy]);

        inventory.disconnect(GPU);
        assert_eq!(health(&inventory), [Health::Unknown; 3]);
    }

    #[test]
    fn messages_are_part_of_each_patch_of_the_containers_and_cause_one_when_they_change() {
        let device = DeviceHealth { health: Health::Unhealthy, message: "too hot".into() };
        let own = ContainerHealth::from([("claim:gpu".to_owned(), BTreeMap::from([("id".to_owned(), device)]))]);
        let health = PodHealth::from([("c".to_owned(), own)]);
        let status: PodStatus = from_value(json!({"containerStatuses": [{"name": "c"}]})).unwrap();
        let shown = |patch: Option<Value>, may_differ: bool| {
            let pointer = "/containerStatuses/0/allocatedResourcesStatus/0/resources/0";
            with_messages(patch, &status, &health, may_differ)?.pointer(pointer).cloned()
        };

        let expected = Some(json!({"resourceID": "id", "health": "Unhealthy", "message": "too hot"}));
        assert_eq!(shown(None, true), expected);
        assert_eq!(shown(Some(json!({"containerStatuses": []})), false), expected);
        assert_eq!(with_messages(None, &status, &health, false), None);
        assert_eq!(with_messages(None, &status, &PodHealth::new(), true), None);
    }
}
