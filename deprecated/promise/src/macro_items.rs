//! The items that 0.4.0 defines by macros, which `cargo xtask record-exported` does not expand.

use serde_json::Value;
use xebec_api::field::Error;
use xebec_apiserver_core::{RequestContext, validate::*};

const OF_OBJECTS: &[fn(&Value) -> Vec<Error>] = &[
    pod,
    pod_template,
    namespace,
    node,
    config_map,
    secret,
    service,
    endpoints,
    persistent_volume,
    replication_controller,
    persistent_volume_claim,
    resource_quota,
    deployment,
    replica_set,
    daemon_set,
    stateful_set,
    controller_revision,
    job,
    cron_job,
    horizontal_pod_autoscaler,
    pod_disruption_budget,
    csr,
    lease,
    priority_class,
    rbac,
    endpoint_slice,
    ingress,
    ingress_class,
    ip_address,
    network_policy,
    service_cidr,
    storage_class,
    csi_storage_capacity,
    volume_attachment,
    volume_attributes_class,
    admission,
    api_service,
    flow_schema,
    priority_level,
    resource_slice,
    runtime_class,
];
const OF_UPDATES: &[fn(&Value, &Value) -> Vec<Error>] = &[
    pod_update,
    node_update,
    config_map_update,
    secret_update,
    service_update,
    persistent_volume_claim_update,
    resource_quota_update,
    selector_immutable,
    stateful_set_update,
    controller_revision_update,
    job_update,
    priority_class_update,
    rbac_update,
    endpoint_slice_update,
    storage_class_update,
    pod_status_update,
];
const BEFORE_CREATE: &[fn(&mut Value, &RequestContext)] =
    &[pod_prepare_create, namespace_prepare_create, pending_phase, csr_prepare_create];
const BEFORE_UPDATE: &[fn(&mut Value, &Value)] = &[namespace_prepare_update, csr_prepare_update];

macro_rules! string_enums {
    ($($name:ident { $($variant:ident)* })*) => {$(
        const _: fn(&str) = |text| {
            use xebec_api::typed::enums::$name;

            let _: Option<$name> = $name::parse(text);
            for variant in [$($name::$variant),*] {
                let _: (&'static str, bool, String) = (variant.as_str(), variant.is(text), format!("{variant} {variant:?}"));
                let _ = variant == variant;
            }
        };
    )*};
}

string_enums! {
    PodPhase { Pending Running Succeeded Failed Unknown }
    QosClass { Guaranteed Burstable BestEffort }
    RestartPolicy { Always OnFailure Never }
    PullPolicy { Always IfNotPresent Never }
    ConditionStatus { True False Unknown }
    PodConditionType { PodScheduled PodReadyToStartContainers Initialized ContainersReady Ready DisruptionTarget PodResizePending PodResizeInProgress }
    NodeConditionType { Ready MemoryPressure DiskPressure PIDPressure NetworkUnavailable }
    DeploymentConditionType { Available Progressing ReplicaFailure }
    ReplicaSetConditionType { ReplicaFailure }
    JobConditionType { Suspended SuccessCriteriaMet Complete FailureTarget Failed }
    HpaConditionType { AbleToScale ScalingActive ScalingLimited }
    PdbConditionType { DisruptionAllowed }
    CsrConditionType { Approved Denied Failed }
    ServiceCidrConditionType { Ready }
    ClaimConditionType { FileSystemResizePending NodeResizeError }
    NamespaceConditionType { NamespaceDeletionDiscoveryFailure NamespaceDeletionGroupVersionParsingFailure NamespaceDeletionContentFailure NamespaceContentRemaining NamespaceFinalizersRemaining }
    TaintEffect { NoSchedule PreferNoSchedule NoExecute }
    VolumePhase { Pending Available Bound Released Failed }
    ClaimPhase { Pending Bound Lost }
    ReclaimPolicy { Retain Delete Recycle }
}

fn methods_of_string_enums() {
    use xebec_api::typed::enums::*;

    let _ = PodPhase::of;
    let _ = PodPhase::is_terminal;
    let _ = PodConditionType::find;
    let _ = PodConditionType::find_true;
    let _ = NodeConditionType::find;
    let _ = NodeConditionType::holds;
    let _ = JobConditionType::is_terminal;
    let _ = TaintEffect::of;
    let _ = VolumePhase::of;
    let _ = ClaimPhase::of;
    let _ = ReclaimPolicy::of;
}
