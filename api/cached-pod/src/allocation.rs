//! The resources and claims in a pod's status.

use std::collections::BTreeMap;

use k8s_openapi::{
    api::core::v1::{
        ContainerStatus, PodExtendedResourceClaimStatus, PodResourceClaimStatus, PodStatus, ResourceRequirements,
    },
    apimachinery::pkg::api::resource::Quantity,
};
use xebec_api::codec::protobuf_fields::{Filter, Member};

/// What a pod has been given, which during a resize differs from its spec.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Allocation {
    /// From `status.containerStatuses`.
    pub containers: Vec<ContainerAllocation>,
    /// From `status.initContainerStatuses`.
    pub init_containers: Vec<ContainerAllocation>,
    /// `status.resources`.
    pub resources: Option<ResourceRequirements>,
    /// `status.allocatedResources`.
    pub allocated_resources: Option<BTreeMap<String, Quantity>>,
    /// `status.resourceClaimStatuses`.
    pub resource_claims: Vec<PodResourceClaimStatus>,
    /// `status.extendedResourceClaimStatus`.
    pub extended_resource_claim: Option<PodExtendedResourceClaimStatus>,
}

/// The resources in a container's status.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ContainerAllocation {
    /// The container's name.
    pub name: String,
    /// What the runtime has applied.
    pub resources: Option<ResourceRequirements>,
    /// What the node has admitted.
    pub allocated_resources: Option<BTreeMap<String, Quantity>>,
}

impl From<&PodStatus> for Allocation {
    fn from(status: &PodStatus) -> Self {
        let container = |status: &ContainerStatus| ContainerAllocation {
            name: status.name.clone(),
            resources: status.resources.clone(),
            allocated_resources: status.allocated_resources.clone(),
        };
        Self {
            containers: status.container_statuses.iter().flatten().map(container).collect(),
            init_containers: status.init_container_statuses.iter().flatten().map(container).collect(),
            resources: status.resources.clone(),
            allocated_resources: status.allocated_resources.clone(),
            resource_claims: status.resource_claim_statuses.clone().unwrap_or_default(),
            extended_resource_claim: status.extended_resource_claim_status.clone(),
        }
    }
}

/// Decides for the members of a pod's status and of its containers' statuses.
pub(crate) fn filter(member: Member<'_>) -> Filter {
    match member.name() {
        "containerStatuses" | "initContainerStatuses" => Filter::Descend,
        "name" | "resources" | "allocatedResources" | "resourceClaimStatuses" | "extendedResourceClaimStatus" => {
            Filter::Keep
        }
        _ => Filter::Drop,
    }
}
