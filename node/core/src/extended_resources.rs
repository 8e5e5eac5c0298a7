//! Extended resources that a DRA driver provides in place of a device plugin (KEP-5004). The scheduler creates one claim for all of a
//! pod's, and names it in `status.extendedResourceClaimStatus`, with the request that stands for each container's resource.

use k8s_openapi::api::core::v1::{ContainerExtendedResourceRequest, Pod, PodExtendedResourceClaimStatus};

fn claim_status(pod: &Pod) -> Option<&PodExtendedResourceClaimStatus> {
    pod.status.as_ref()?.extended_resource_claim_status.as_ref()
}

fn mappings(pod: &Pod) -> &[ContainerExtendedResourceRequest] {
    claim_status(pod).map(|status| status.request_mappings.as_slice()).unwrap_or_default()
}

/// The name of that ResourceClaim.
pub(crate) fn claim_name(pod: &Pod) -> Option<&str> {
    claim_status(pod).map(|status| status.resource_claim_name.as_str())
}

/// The claim's requests that belong to a container.
pub(crate) fn requests<'a>(pod: &'a Pod, container: &str) -> Vec<&'a str> {
    let own = mappings(pod).iter().filter(|mapping| mapping.container_name == container);
    own.map(|mapping| mapping.request_name.as_str()).collect()
}

/// Whether the pod gets a resource through the claim, and so needs neither a device plugin nor the Node's allocatable for it.
pub fn is_claimed(pod: &Pod, resource: &str) -> bool {
    // A status must not exempt CPU or memory.
    resource.contains('/') && mappings(pod).iter().any(|mapping| mapping.resource_name == resource)
}
