//! Extended resources that a DeviceClass provides (KEP-5004).
//!
//! A class provides its `extendedResourceName`, and `deviceclass.resource.kubernetes.io/NAME`. On a node whose device plugin has
//! such a resource, it is counted as any other. On the other nodes the pod gets devices through a claim that the scheduler
//! creates, and its `status.extendedResourceClaimStatus` tells the node which container gets which request's devices. The claim
//! depends on the node, so what an attempt without a binding has left behind is removed before the next one.

use std::{collections::BTreeSet, sync::Arc};

use k8s_openapi::{
    api::{
        core::v1::{Container, ContainerExtendedResourceRequest, PodExtendedResourceClaimStatus, PodSpec},
        resource::v1::{DeviceClaim, DeviceRequest, ExactDeviceRequest, ResourceClaim},
    },
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference},
};
use xebec_api::typed::enums::is_sidecar;
use xebec_cached_pod::CachedPod;

use super::{DeviceInventory, allocation::fingerprint, inventory::is_controlled_by};
use crate::{PodInfo, Profile, Snapshot, quantity_units};

/// Marks the scheduler's own claims, for quotas.
const ANNOTATION: &str = "resource.kubernetes.io/extended-resource-claim";
/// The part of a claim's name before its 8 hexadecimal digits. The whole is as long as a generated name at most.
const NAME_PREFIX_CHARS_MAX: usize = 55;

/// What has to happen before a pod with extended resources is tried.
#[derive(Clone, Debug, PartialEq)]
#[allow(clippy::exhaustive_enums, reason = "internal")]
pub enum Preparation {
    /// The claims are being listed.
    Wait,
    /// Remove the pod's status of an earlier attempt, and then this claim.
    CleanUp(Option<Arc<ResourceClaim>>),
}

/// One request of the scheduler's own claim.
#[derive(Debug)]
pub(super) struct OwnRequest {
    pub(super) name: String,
    pub(super) resource: String,
    pub(super) class: String,
    pub(super) count: i64,
    /// The position of its container, among the init containers and then the others.
    container: usize,
    /// Whether only init containers use it, which run one at a time.
    is_for_init: bool,
}

/// The containers in the order of their start, and whether each ends before the next begins.
fn containers(spec: &PodSpec) -> impl Iterator<Item = (&Container, bool)> {
    let init = spec.init_containers.iter().flatten().map(|container| (container, !is_sidecar(container)));
    init.chain(spec.containers.iter().map(|container| (container, false)))
}

fn requested_names(container: &Container) -> impl Iterator<Item = &String> {
    let requests = container.resources.as_ref().and_then(|resources| resources.requests.as_ref());
    requests.into_iter().flat_map(|requests| requests.keys())
}

fn requested(container: &Container, resource: &str) -> i64 {
    let amount = container.resources.as_ref().and_then(|resources| resources.requests.as_ref()?.get(resource));
    amount.map_or(0, |amount| quantity_units(&amount.0))
}

/// A quick check: no standard resource has a domain.
pub(super) fn has_extended_resources(spec: &PodSpec) -> bool {
    containers(spec).any(|(container, _)| requested_names(container).any(|name| name.contains('/')))
}

/// The requests for all of the pod's resources that a class provides, ordered by name as upstream's.
pub(super) fn own_requests(inventory: &DeviceInventory, pod: &PodInfo) -> Vec<OwnRequest> {
    let mut requests = Vec::new();
    for resource in &pod.device_resources {
        if let Some(class) = inventory.class_of_resource(resource) {
            requests.extend(requests_for(&pod.spec, resource, class));
        }
    }
    requests.sort_by(|a, b| a.name.cmp(&b.name));
    requests
}

/// A container that keeps running has a request of its own. An init container uses the devices of the containers that start after
/// it, and one further request covers the largest remainder.
fn requests_for(spec: &PodSpec, resource: &str, class: &str) -> Vec<OwnRequest> {
    let containers: Vec<_> = containers(spec).collect();
    let mut requests = Vec::new();
    let mut remainder: Option<OwnRequest> = None;
    let mut of_later = 0_i64;

    for (position, &(container, is_for_init)) in containers.iter().enumerate().rev() {
        let wanted = requested(container, resource);
        let count = if is_for_init { wanted.saturating_sub(of_later) } else { wanted };
        if count <= 0 {
            continue;
        }

        let index = requested_names(container).take_while(|name| *name != resource).count();
        let request = OwnRequest {
            name: format!("container-{position}-request-{index}"),
            resource: resource.to_owned(),
            class: class.to_owned(),
            count,
            container: position,
            is_for_init,
        };
        if !is_for_init {
            of_later = of_later.saturating_add(count);
            requests.push(request);
        } else if remainder.as_ref().is_none_or(|largest| largest.count <= count) {
            remainder = Some(request);
        }
    }

    requests.extend(remainder);
    requests
}

/// The pod's status for a claim with these requests.
pub(super) fn claim_status(pod: &PodInfo, requests: &[&OwnRequest]) -> PodExtendedResourceClaimStatus {
    let containers: Vec<_> = containers(&pod.spec).collect();
    let resources: BTreeSet<&str> = requests.iter().map(|request| request.resource.as_str()).collect();
    let mut request_mappings = Vec::new();

    for resource in resources {
        let mut of_resource: Vec<_> = requests.iter().copied().filter(|request| request.resource == resource).collect();
        of_resource.sort_by_key(|request| (request.is_for_init, request.container));

        for request in of_resource.iter().filter(|request| !request.is_for_init) {
            request_mappings.push(mapping(containers[request.container].0, request));
        }

        for (position, &(container, is_init)) in containers.iter().enumerate() {
            let mut missing = if is_init { requested(container, resource) } else { 0 };
            for request in of_resource.iter().filter(|request| request.is_for_init || request.container > position) {
                if missing <= 0 {
                    break;
                }
                missing -= request.count;
                request_mappings.push(mapping(container, request));
            }
        }
    }
    PodExtendedResourceClaimStatus { resource_claim_name: claim_name(pod), request_mappings }
}

fn mapping(container: &Container, request: &OwnRequest) -> ContainerExtendedResourceRequest {
    ContainerExtendedResourceRequest {
        container_name: container.name.clone(),
        resource_name: request.resource.clone(),
        request_name: request.name.clone(),
    }
}

/// It follows from the pod's UID, so that a creation whose response was lost cannot leave a second claim.
fn claim_name(pod: &PodInfo) -> String {
    let prefix: String = format!("{}-extended-resources-", pod.name).chars().take(NAME_PREFIX_CHARS_MAX).collect();
    format!("{prefix}{:08x}", fingerprint(&[pod.uid.as_str()]) & 0xffff_ffff)
}

/// The scheduler's own claim for a pod. Its UID stands in for the real one until the claim is created.
pub(super) fn own_claim(pod: &PodInfo, requests: &[&OwnRequest]) -> ResourceClaim {
    let owner = OwnerReference {
        api_version: "v1".to_owned(),
        kind: "Pod".to_owned(),
        name: pod.name.clone(),
        uid: pod.uid.clone(),
        controller: Some(true),
        block_owner_deletion: None,
    };
    let metadata = ObjectMeta {
        namespace: Some(pod.namespace.clone()),
        name: Some(claim_name(pod)),
        uid: Some(format!("extended-resources/{}", pod.uid)),
        annotations: Some([(ANNOTATION.to_owned(), "true".to_owned())].into()),
        owner_references: Some(vec![owner]),
        ..ObjectMeta::default()
    };

    let requests = requests.iter().map(|request| {
        let exactly = ExactDeviceRequest {
            device_class_name: request.class.clone(),
            allocation_mode: Some("ExactCount".to_owned()),
            count: Some(request.count),
            ..ExactDeviceRequest::default()
        };
        DeviceRequest { name: request.name.clone(), exactly: Some(exactly), first_available: None }
    });

    let mut claim = ResourceClaim { metadata, ..ResourceClaim::default() };
    claim.spec.devices = Some(DeviceClaim { requests: Some(requests.collect()), ..DeviceClaim::default() });
    claim
}

impl DeviceInventory {
    /// The resources of a pod that a class provides.
    pub(crate) fn class_resources(&self, pod: &PodInfo) -> Box<[String]> {
        if !self.gates.extended_resources {
            return Box::default();
        }

        let wanted = pod.requests.scalar.iter().filter(|(_, amount)| **amount > 0).map(|(name, _)| name);
        wanted.filter(|name| self.class_of_resource(name).is_some()).cloned().collect()
    }
}

impl Profile {
    /// A pod as every step of one attempt against `snapshot` reads it.
    #[doc(hidden)]
    pub fn pending(&self, snapshot: &Snapshot, pod: &CachedPod) -> PodInfo {
        if self.allocates_devices() { snapshot.pending(pod) } else { snapshot.pod_info(pod) }
    }
}

impl Snapshot {
    /// A pod that is to be scheduled, with the resources that it can get from classes.
    pub(crate) fn pending(&self, pod: &CachedPod) -> PodInfo {
        let mut pod = self.pod_info(pod);
        pod.device_resources = self.devices.class_resources(&pod);
        pod
    }

    /// `None` if the pod can be tried.
    #[doc(hidden)]
    pub fn preparation(&self, pod: &PodInfo) -> Option<Preparation> {
        if !has_extended_resources(&pod.spec) {
            return None;
        }
        let has_status = pod.allocation.extended_resource_claim.is_some();
        let pod = PodInfo { device_resources: self.devices.class_resources(pod), ..pod.clone() };

        if !self.devices.is_synced {
            return (has_status || !pod.device_resources.is_empty()).then_some(Preparation::Wait);
        }

        let named = self.devices.claims.get(&(pod.namespace.clone(), claim_name(&pod)));
        let earlier = named.filter(|claim| is_controlled_by(claim, &pod.uid));
        (has_status || earlier.is_some()).then(|| Preparation::CleanUp(earlier.cloned()))
    }
}
