//! Enums for the phases, policies and condition types that `k8s-openapi` leaves as strings, so that a misspelt value
//! does not compile. An absent or unknown value reads as `None`: the caller chooses the default.

use k8s_openapi::api::core::v1::{
    Container, Node, NodeCondition, PersistentVolume, PersistentVolumeClaim, Pod, PodCondition, Taint,
};

/// Defines an enum whose variants are named as the API spells its values.
macro_rules! string_enum {
    ($(#[$doc:meta])* $name:ident { $($variant:ident),+ $(,)? }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum $name {
            $(#[doc = concat!("`", stringify!($variant), "`.")] $variant),+
        }

        impl $name {
            /// The variant that the API spells `text`.
            pub fn parse(text: &str) -> Option<Self> {
                [$(Self::$variant),+].into_iter().find(|variant| variant.is(text))
            }

            /// The value as the API spells it.
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => stringify!($variant)),+
                }
            }

            /// Whether a field that holds `text` has this value.
            pub fn is(self, text: &str) -> bool {
                self.as_str() == text
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                formatter.write_str(self.as_str())
            }
        }
    };
}

string_enum! {
    /// `status.phase` of a Pod.
    PodPhase { Pending, Running, Succeeded, Failed, Unknown }
}

impl PodPhase {
    /// The phase in the pod's status.
    pub fn of(pod: &Pod) -> Option<Self> {
        Self::parse(pod.status.as_ref()?.phase.as_deref()?)
    }

    /// Whether no container of the pod will run again.
    pub fn is_terminal(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed)
    }
}

string_enum! {
    /// `status.qosClass` of a Pod.
    QosClass { Guaranteed, Burstable, BestEffort }
}

string_enum! {
    /// `restartPolicy` of a Pod or a container.
    RestartPolicy { Always, OnFailure, Never }
}

/// Whether an init container keeps running beside the regular containers (KEP-753).
pub fn is_sidecar(init_container: &Container) -> bool {
    init_container.restart_policy.as_deref().and_then(RestartPolicy::parse) == Some(RestartPolicy::Always)
}

string_enum! {
    /// `imagePullPolicy` of a container.
    PullPolicy { Always, IfNotPresent, Never }
}

string_enum! {
    /// `status` of a condition, on an object of any kind.
    ConditionStatus { True, False, Unknown }
}

impl From<bool> for ConditionStatus {
    fn from(holds: bool) -> Self {
        if holds { Self::True } else { Self::False }
    }
}

string_enum! {
    /// The Pod conditions that Kubernetes itself sets. Readiness gates add others.
    PodConditionType {
        PodScheduled,
        PodReadyToStartContainers,
        Initialized,
        ContainersReady,
        Ready,
        DisruptionTarget,
        PodResizePending,
        PodResizeInProgress,
    }
}

impl PodConditionType {
    /// The pod's first condition of this type, whatever its status.
    pub fn find(self, pod: &Pod) -> Option<&PodCondition> {
        pod.status.as_ref()?.conditions.iter().flatten().find(|condition| self.is(&condition.type_))
    }

    /// As [`Self::find`], if the condition's status is `True`.
    pub fn find_true(self, pod: &Pod) -> Option<&PodCondition> {
        self.find(pod).filter(|condition| ConditionStatus::True.is(&condition.status))
    }
}

string_enum! {
    /// The Node conditions that Kubernetes itself sets.
    NodeConditionType { Ready, MemoryPressure, DiskPressure, PIDPressure, NetworkUnavailable }
}

impl NodeConditionType {
    /// The node's first condition of this type, whatever its status.
    pub fn find(self, node: &Node) -> Option<&NodeCondition> {
        node.status.as_ref()?.conditions.iter().flatten().find(|condition| self.is(&condition.type_))
    }

    /// Whether the node has this condition with status `True`.
    pub fn holds(self, node: &Node) -> bool {
        self.find(node).is_some_and(|condition| ConditionStatus::True.is(&condition.status))
    }
}

string_enum! {
    /// The conditions of a Deployment.
    DeploymentConditionType { Available, Progressing, ReplicaFailure }
}

string_enum! {
    /// The conditions of a ReplicaSet.
    ReplicaSetConditionType { ReplicaFailure }
}

string_enum! {
    /// The conditions of a Job.
    JobConditionType { Suspended, SuccessCriteriaMet, Complete, FailureTarget, Failed }
}

impl JobConditionType {
    /// Whether a Job for which this condition holds has finished.
    pub fn is_terminal(self) -> bool {
        matches!(self, Self::Complete | Self::Failed)
    }
}

string_enum! {
    /// The conditions of a HorizontalPodAutoscaler.
    HpaConditionType { AbleToScale, ScalingActive, ScalingLimited }
}

string_enum! {
    /// The conditions of a PodDisruptionBudget.
    PdbConditionType { DisruptionAllowed }
}

string_enum! {
    /// The conditions of a CertificateSigningRequest.
    CsrConditionType { Approved, Denied, Failed }
}

string_enum! {
    /// The conditions of a ServiceCIDR.
    ServiceCidrConditionType { Ready }
}

string_enum! {
    /// The conditions of a PersistentVolumeClaim that a node reads or sets.
    ClaimConditionType { FileSystemResizePending, NodeResizeError }
}

string_enum! {
    /// The conditions of a terminating Namespace.
    NamespaceConditionType {
        NamespaceDeletionDiscoveryFailure,
        NamespaceDeletionGroupVersionParsingFailure,
        NamespaceDeletionContentFailure,
        NamespaceContentRemaining,
        NamespaceFinalizersRemaining,
    }
}

string_enum! {
    /// `effect` of a taint or a toleration.
    TaintEffect { NoSchedule, PreferNoSchedule, NoExecute }
}

impl TaintEffect {
    /// What the taint does to pods that do not tolerate it.
    pub fn of(taint: &Taint) -> Option<Self> {
        Self::parse(&taint.effect)
    }
}

string_enum! {
    /// `status.phase` of a PersistentVolume.
    VolumePhase { Pending, Available, Bound, Released, Failed }
}

impl VolumePhase {
    /// The phase in the volume's status.
    pub fn of(volume: &PersistentVolume) -> Option<Self> {
        Self::parse(volume.status.as_ref()?.phase.as_deref()?)
    }
}

string_enum! {
    /// `status.phase` of a PersistentVolumeClaim.
    ClaimPhase { Pending, Bound, Lost }
}

impl ClaimPhase {
    /// The phase in the claim's status.
    pub fn of(claim: &PersistentVolumeClaim) -> Option<Self> {
        Self::parse(claim.status.as_ref()?.phase.as_deref()?)
    }
}

string_enum! {
    /// What happens to a PersistentVolume after its claim is deleted.
    ReclaimPolicy { Retain, Delete, Recycle }
}

impl ReclaimPolicy {
    /// The volume's `spec.persistentVolumeReclaimPolicy`.
    pub fn of(volume: &PersistentVolume) -> Option<Self> {
        Self::parse(volume.spec.as_ref()?.persistent_volume_reclaim_policy.as_deref()?)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(status: &Value) -> Pod {
        serde_json::from_value(json!({"metadata": {}, "status": status})).unwrap()
    }

    #[test]
    fn an_absent_or_unknown_value_is_none() {
        assert_eq!(PodPhase::of(&pod(&json!({"phase": "Unknown"}))), Some(PodPhase::Unknown));
        assert_eq!(PodPhase::of(&pod(&json!({"phase": "running"}))), None);
        assert_eq!(PodPhase::of(&Pod::default()), None);
    }

    #[test]
    fn a_condition_is_found_by_its_type_and_status() {
        let conditions = json!([{"type": "Ready", "status": "False"}, {"type": "Initialized", "status": "True"}]);
        let pod = pod(&json!({"conditions": conditions}));

        assert!(PodConditionType::Ready.find(&pod).is_some());
        assert!(PodConditionType::Ready.find_true(&pod).is_none());
        assert!(PodConditionType::Initialized.find_true(&pod).is_some());
    }
}
