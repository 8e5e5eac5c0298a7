//! Dynamic resource allocation on the node: which claims are prepared for which pods (upstream `pkg/kubelet/cm/dra`).

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::{
    core::v1::{Container, Pod},
    resource::v1::{DeviceRequestAllocationResult, ResourceClaim},
};
use serde::{Deserialize, Serialize};

use crate::{extended_resources, pod};

/// Why a pod cannot have a claim's devices, or not yet.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ClaimError {
    /// The claim controller has not recorded the claim of a template.
    #[error("the ResourceClaim for {0:?} is not created yet")]
    NotCreated(String),
    /// The claim of a template belongs to another pod.
    #[error("ResourceClaim {0} was not created for the pod")]
    NotOwned(String),
    /// The scheduler has not reserved the claim, as for a pod that names its node itself.
    #[error("ResourceClaim {0} is not allocated and reserved for the pod")]
    NotReserved(String),
    /// The API has freed a device that this node has not, as after a forced deletion.
    #[error("the device {0} is still prepared for another claim")]
    InUse(String),
    /// The claim was deleted and created again, and a pod of the old one is still stopping. Upstream's tests match this text.
    #[error("old ResourceClaim with same name {name} and different UID {uid} still exists")]
    Replaced { name: String, uid: String },
}

/// An entry of a pod's `resourceClaims`, resolved, or the claim of its extended resources.
#[derive(Debug, PartialEq, Eq)]
pub struct Reference<'a> {
    /// The ResourceClaim's name.
    pub name: &'a str,
    /// The name by which containers refer to it; `None` for the claim of the extended resources.
    entry: Option<&'a str>,
    is_generated: bool,
}

impl Reference<'_> {
    /// The claim's requests that a container uses. An empty one stands for the whole claim.
    fn requests<'a>(&self, pod: &'a Pod, container: &'a Container) -> Vec<&'a str> {
        let Some(entry) = self.entry else { return extended_resources::requests(pod, &container.name) };
        let uses = container.resources.iter().flat_map(|resources| resources.claims.iter().flatten());
        uses.filter(|each| each.name == entry).map(|each| each.request.as_deref().unwrap_or_default()).collect()
    }
}

/// The claims that a pod needs, whether or not a container names them.
pub fn references(pod: &Pod) -> Result<Vec<Reference<'_>>, ClaimError> {
    let mut references = Vec::new();
    for entry in pod::spec(pod).resource_claims.iter().flatten() {
        let is_generated = entry.resource_claim_name.is_none();
        let name = if is_generated {
            let mut statuses = pod.status.iter().flat_map(|status| status.resource_claim_statuses.iter().flatten());
            let status = statuses.find(|status| status.name == entry.name);
            &status.ok_or_else(|| ClaimError::NotCreated(entry.name.clone()))?.resource_claim_name
        } else {
            &entry.resource_claim_name
        };

        // A status without a name says that no claim was needed.
        references.extend(name.as_deref().map(|name| Reference {
            name,
            entry: Some(entry.name.as_str()),
            is_generated,
        }));
    }

    let extended = extended_resources::claim_name(pod);
    references.extend(extended.map(|name| Reference { name, entry: None, is_generated: false }));
    Ok(references)
}

/// A device as its driver has prepared it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Device {
    /// The driver that prepared it.
    pub driver: String,
    /// The driver's pool that has it.
    pub pool: String,
    /// Its name within the pool.
    pub name: String,
    /// The claim's requests that it serves; empty for all.
    pub requests: Vec<String>,
    /// What the container runtime is asked to inject, as `vendor/class=name`.
    pub cdi_ids: Vec<String>,
    /// Which share it is of a device that several claims can have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub share_id: Option<String>,
}

/// A claim that drivers may have prepared.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The ResourceClaim's namespace. Drivers are told it also after the object is gone.
    pub namespace: String,
    /// The ResourceClaim's name.
    pub name: String,
    /// The ResourceClaim's UID.
    pub uid: String,
    /// The drivers of its allocated devices.
    pub drivers: BTreeSet<String>,
    /// The UIDs of the pods that use it.
    pods: BTreeSet<String>,
    /// The devices that are allocated without admin access, as `driver/pool/device`, and `/shareID` for a share of one.
    exclusive: BTreeSet<String>,
    /// `None` until all drivers have responded.
    devices: Option<Vec<Device>>,
    /// Not saved: a reboot undoes what drivers did, so a restarted agent asks them again before the next sandbox.
    #[serde(skip)]
    is_prepared: bool,
}

impl Claim {
    /// Checks that the pod may use the object.
    pub fn of(object: &ResourceClaim, pod: &Pod, reference: &Reference<'_>) -> Result<Self, ClaimError> {
        let name = reference.name.to_owned();
        let mut owners = object.metadata.owner_references.iter().flatten();
        if reference.is_generated && !owners.any(|owner| owner.controller == Some(true) && owner.uid == pod::uid(pod)) {
            return Err(ClaimError::NotOwned(name));
        }

        let status = object.status.clone().unwrap_or_default();
        let is_reserved = status.reserved_for.iter().flatten().any(|consumer| consumer.uid == pod::uid(pod));
        let results = match status.allocation {
            Some(allocation) if is_reserved => allocation.devices.and_then(|all| all.results).unwrap_or_default(),
            _ => return Err(ClaimError::NotReserved(name)),
        };

        let exclusive = results.iter().filter(|result| result.admin_access != Some(true));
        Ok(Self {
            namespace: pod::namespace(pod).to_owned(),
            name,
            uid: object.metadata.uid.clone().unwrap_or_default(),
            drivers: results.iter().map(|result| result.driver.clone()).collect(),
            pods: BTreeSet::new(),
            exclusive: exclusive.map(device_or_share).collect(),
            devices: None,
            is_prepared: false,
        })
    }
}

fn device_or_share(result: &DeviceRequestAllocationResult) -> String {
    let device = format!("{}/{}/{}", result.driver, result.pool, result.device);
    match &result.share_id {
        Some(share) => format!("{device}/{share}"),
        None => device,
    }
}

/// The claims of a node, by UID. One is recorded before a driver is asked to prepare it, and until all have unprepared it.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Claims {
    claims: BTreeMap<String, Claim>,
}

impl Claims {
    /// Records that a pod uses a claim.
    pub fn add_user(&mut self, claim: &Claim, pod_uid: &str) -> Result<(), ClaimError> {
        let is_predecessor =
            |other: &&Claim| other.uid != claim.uid && other.namespace == claim.namespace && other.name == claim.name;
        // Xebec 0.3 may have recorded both.
        if !self.claims.contains_key(&claim.uid)
            && let Some(old) = self.claims.values().find(is_predecessor)
        {
            return Err(ClaimError::Replaced { name: old.name.clone(), uid: old.uid.clone() });
        }

        for other in self.claims.values() {
            // A claim may have been deallocated and allocated again while its last pod was stopping.
            let held = if other.uid == claim.uid {
                other.exclusive.symmetric_difference(&claim.exclusive).next()
            } else {
                other.exclusive.intersection(&claim.exclusive).next()
            };
            if let Some(device) = held {
                return Err(ClaimError::InUse(device.clone()));
            }
        }

        self.claims.entry(claim.uid.clone()).or_insert_with(|| claim.clone()).pods.insert(pod_uid.to_owned());
        Ok(())
    }

    /// Whether a pod is the only one that uses a claim.
    pub fn is_last_user(&self, claim_uid: &str, pod_uid: &str) -> bool {
        self.claims.get(claim_uid).is_some_and(|claim| claim.pods.iter().eq([pod_uid]))
    }

    /// Forgets the claim with its last user.
    pub fn remove_user(&mut self, claim_uid: &str, pod_uid: &str) {
        if let Some(claim) = self.claims.get_mut(claim_uid) {
            claim.pods.remove(pod_uid);
        }
        self.claims.retain(|_, claim| !claim.pods.is_empty());
    }

    /// Whether the drivers have prepared the claim since the agent started.
    pub fn is_prepared(&self, claim_uid: &str) -> bool {
        self.claims.get(claim_uid).is_some_and(|claim| claim.is_prepared)
    }

    /// Takes the drivers' responses; `None` when they are about to unprepare the claim.
    pub fn set_devices(&mut self, claim_uid: &str, devices: Option<Vec<Device>>) {
        if let Some(claim) = self.claims.get_mut(claim_uid) {
            claim.is_prepared = devices.is_some();
            claim.devices = devices;
        }
    }

    /// The claims that are recorded for a pod.
    pub fn of_pod(&self, pod_uid: &str) -> impl Iterator<Item = &Claim> {
        self.claims.values().filter(move |claim| claim.pods.contains(pod_uid))
    }

    /// The UIDs of all pods that use a claim.
    pub fn users(&self) -> BTreeSet<String> {
        self.claims.values().flat_map(|claim| claim.pods.clone()).collect()
    }

    /// A container's devices by the name of their ResourceClaim; `None` if one of those has not been prepared.
    pub fn devices(&self, pod: &Pod, container: &Container) -> Option<BTreeMap<String, Vec<Device>>> {
        let mut by_claim = BTreeMap::<String, Vec<Device>>::new();
        for reference in references(pod).ok()? {
            let requests = reference.requests(pod, container);
            if requests.is_empty() {
                continue;
            }

            let claim = self.of_pod(pod::uid(pod)).find(|claim| claim.name == reference.name)?;
            let devices =
                claim.devices.as_ref()?.iter().filter(|device| requests.iter().any(|name| device.serves(name)));
            by_claim.entry(claim.name.clone()).or_default().extend(devices.cloned());
        }
        Some(by_claim)
    }
}

impl Device {
    /// An empty request stands for the whole claim. A driver may name a subrequest as `request/subrequest`.
    fn serves(&self, request: &str) -> bool {
        request.is_empty()
            || self.requests.is_empty()
            || self.requests.iter().any(|own| own.split('/').next() == Some(request))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn pod(uid: &str, entry: &Value, statuses: &Value) -> Pod {
        let spec = json!({"containers": [], "resourceClaims": [entry]});
        from_value(json!({"metadata": {"uid": uid}, "spec": spec, "status": {"resourceClaimStatuses": statuses}}))
            .unwrap()
    }

    fn direct(uid: &str) -> Pod {
        pod(uid, &json!({"name": "gpu", "resourceClaimName": "c"}), &json!([]))
    }

    /// Reserved for the pod `p`.
    fn claim(pod: &Pod, uid: &str, device: &str, is_admin: bool) -> Result<Claim, ClaimError> {
        let result = json!({"driver": "d", "pool": "n", "device": device, "adminAccess": is_admin});
        let status = json!({"allocation": {"devices": {"results": [result]}}, "reservedFor": [{"uid": "p"}]});
        let object = from_value(json!({"metadata": {"uid": uid}, "status": status})).unwrap();
        Claim::of(&object, pod, &references(pod)?[0])
    }

    #[test]
    fn a_pod_gets_only_a_claim_that_is_its_own_and_reserved() {
        let generated = |statuses| pod("p", &json!({"name": "gpu", "resourceClaimTemplateName": "t"}), &statuses);
        assert_eq!(references(&generated(json!([]))), Err(ClaimError::NotCreated("gpu".into())));
        assert_eq!(references(&generated(json!([{"name": "gpu"}]))), Ok(Vec::new()));

        let foreign = generated(json!([{"name": "gpu", "resourceClaimName": "c"}]));
        assert_eq!(claim(&foreign, "1", "a", false), Err(ClaimError::NotOwned("c".into())));
        assert_eq!(claim(&direct("other"), "1", "a", false), Err(ClaimError::NotReserved("c".into())));
    }

    #[test]
    fn a_device_serves_one_claim_at_a_time_except_for_admin_access() {
        let claim = |uid: &str, device, is_admin| Claim {
            name: uid.to_owned(),
            ..claim(&direct("p"), uid, device, is_admin).unwrap()
        };
        let mut claims = Claims::default();
        claims.add_user(&claim("1", "a", false), "p").unwrap();

        assert_eq!(claims.add_user(&claim("2", "a", false), "q"), Err(ClaimError::InUse("d/n/a".into())));
        assert!(claims.add_user(&claim("1", "b", false), "q").is_err(), "the old allocation is still prepared");
        assert_eq!(claims.add_user(&claim("3", "a", true), "monitor"), Ok(()));

        claims.remove_user("1", "p");
        assert_eq!(claims.add_user(&claim("2", "a", false), "q"), Ok(()));
    }

    #[test]
    fn a_container_gets_the_devices_of_the_requests_that_it_names() {
        let pod = direct("p");
        let mut claims = Claims::default();
        claims.add_user(&claim(&pod, "1", "a", false).unwrap(), "p").unwrap();
        let names = |claims: &Claims, wanted: Value| {
            let devices = claims.devices(&pod, &from_value(json!({"resources": {"claims": wanted}})).unwrap())?;
            Some(devices.into_values().flatten().map(|device| device.name).collect::<String>())
        };
        assert_eq!(names(&claims, json!([{"name": "gpu"}])), None);

        let device = |name: &str, request: Option<&str>| Device {
            name: name.into(),
            requests: request.into_iter().map(Into::into).collect(),
            ..Device::default()
        };
        claims
            .set_devices("1", Some(vec![device("a", Some("one/large")), device("b", Some("two")), device("c", None)]));
        assert_eq!(names(&claims, json!([])).unwrap(), "");
        assert_eq!(names(&claims, json!([{"name": "gpu"}])).unwrap(), "abc");
        assert_eq!(names(&claims, json!([{"name": "gpu", "request": "one"}])).unwrap(), "ac");
    }

    #[test]
    fn a_claim_waits_for_an_older_one_of_its_name() {
        let pod = direct("p");
        let mut claims = Claims::default();
        claims.add_user(&claim(&pod, "1", "a", false).unwrap(), "p").unwrap();

        let refused = claims.add_user(&claim(&pod, "2", "b", false).unwrap(), "q");
        assert_eq!(refused, Err(ClaimError::Replaced { name: "c".into(), uid: "1".into() }));
    }

    #[test]
    fn claims_have_different_shares_of_a_device_at_the_same_time() {
        let pod = direct("p");
        let shared = |uid: &str, share: &str| {
            let result = json!({"driver": "d", "pool": "n", "device": "a", "shareID": share});
            let status = json!({"allocation": {"devices": {"results": [result]}}, "reservedFor": [{"uid": "p"}]});
            let object: ResourceClaim = from_value(json!({"metadata": {"uid": uid}, "status": status})).unwrap();
            Claim { name: uid.to_owned(), ..Claim::of(&object, &pod, &references(&pod).unwrap()[0]).unwrap() }
        };
        let mut claims = Claims::default();

        assert_eq!(claims.add_user(&shared("1", "x"), "p"), Ok(()));
        assert_eq!(claims.add_user(&shared("2", "y"), "q"), Ok(()));
    }

    #[test]
    fn a_container_gets_the_devices_that_its_extended_resources_are_mapped_to() {
        let mappings = [("x", "one"), ("y", "two")].map(|(container, request)| {
            json!({"containerName": container, "resourceName": "example.com/gpu", "requestName": request})
        });
        let status = json!({"extendedResourceClaimStatus": {"resourceClaimName": "c", "requestMappings": mappings}});
        let pod: Pod = from_value(json!({"metadata": {"uid": "p"}, "status": status})).unwrap();
        let device = |name: &str| Device { name: name.into(), requests: vec![name.into()], ..Device::default() };

        let mut claims = Claims::default();
        claims.add_user(&claim(&pod, "1", "a", false).unwrap(), "p").unwrap();
        claims.set_devices("1", Some(vec![device("one"), device("two")]));

        let of = |name: &str| claims.devices(&pod, &Container { name: name.into(), ..Container::default() }).unwrap();
        assert_eq!(of("y")["c"], [device("two")]);
        assert!(of("z").is_empty());
    }
}
