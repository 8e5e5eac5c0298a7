//! The pod, and its conversion from the full type.

use std::sync::Arc;

use k8s_openapi::{
    Metadata, NamespaceResourceScope, Resource,
    api::core::v1::{Pod, PodSpec},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use serde::{Deserialize, Deserializer};
use xebec_api::typed::enums::{PodConditionType, PodPhase};

use crate::{Allocation, Condition, Status, spec};

/// The fields of a pod that control loops read.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CachedPod {
    /// Without `managedFields` and `selfLink`.
    pub metadata: ObjectMeta,
    /// `spec.nodeName`; empty until the pod is bound.
    pub node_name: String,
    /// `spec.hostname`.
    pub hostname: Option<String>,
    /// The spec without what differs between the pods of one template: `nodeName`, `hostname`, volume mounts, projected volumes
    /// that name no Secret, and the node affinity of a bound pod. It also lacks commands, arguments, probes, lifecycle hooks
    /// and security contexts.
    pub spec: Arc<PodSpec>,
    /// The part of the status that the pods of one template usually have in common.
    pub allocation: Arc<Allocation>,
    /// The rest of the status.
    pub status: Status,
}

impl CachedPod {
    /// Whether the pod has a node.
    pub fn is_bound(&self) -> bool {
        !self.node_name.is_empty()
    }

    /// Whether no container will run again.
    pub fn is_terminated(&self) -> bool {
        self.status.phase.is_some_and(PodPhase::is_terminal)
    }

    /// The first condition of this type, whatever its status.
    pub fn condition(&self, type_: PodConditionType) -> Option<&Condition> {
        self.status.conditions.iter().find(|condition| type_.is(&condition.type_))
    }

    /// As [`Self::condition`], if its status is `True`.
    pub fn true_condition(&self, type_: PodConditionType) -> Option<&Condition> {
        self.condition(type_).filter(|condition| condition.is_true())
    }
}

impl From<&Pod> for CachedPod {
    fn from(pod: &Pod) -> Self {
        let mut spec = pod.spec.clone().unwrap_or_default();
        let node_name = spec.node_name.take().unwrap_or_default();
        let hostname = spec.hostname.take();
        spec::strip(&mut spec, !node_name.is_empty());

        Self {
            metadata: ObjectMeta { managed_fields: None, self_link: None, ..pod.metadata.clone() },
            node_name,
            hostname,
            spec: Arc::new(spec),
            allocation: Arc::new(pod.status.as_ref().map(Allocation::from).unwrap_or_default()),
            status: pod.status.as_ref().map(Status::from).unwrap_or_default(),
        }
    }
}

impl<'de> Deserialize<'de> for CachedPod {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Pod::deserialize(deserializer).map(|pod| Self::from(&pod))
    }
}

impl Resource for CachedPod {
    const API_VERSION: &'static str = Pod::API_VERSION;
    const GROUP: &'static str = Pod::GROUP;
    const KIND: &'static str = Pod::KIND;
    const VERSION: &'static str = Pod::VERSION;
    const URL_PATH_SEGMENT: &'static str = Pod::URL_PATH_SEGMENT;
    type Scope = NamespaceResourceScope;
}

impl Metadata for CachedPod {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}
