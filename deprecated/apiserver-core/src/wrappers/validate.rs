//! The validation functions of single kinds, which [`live::validate::object`], [`live::validate::update`] and [`live::validate::status_update`]
//! replace, and the preparations that moved to `registry::prepare`.

use serde_json::{Value, json};
use xebec_api::field::{Error, Path};
use xebec_api::{GroupVersionKind, codec, meta};

use live::RequestContext;
use live::registry::prepare;

/// The object in canonical form, taken for this kind unless it names its own.
fn typed(object: &Value, api_version: &str, kind: &str) -> Value {
    let or = |own: &str, default: &str| if own.is_empty() { default.to_owned() } else { own.to_owned() };
    let gvk =
        GroupVersionKind::from_api_version(&or(meta::api_version(object), api_version), &or(meta::kind(object), kind));
    let decoded = gvk.ok().and_then(|gvk| codec::decode_value(&gvk, object).ok());
    decoded.map_or_else(|| object.clone(), |decoded| decoded.value)
}

macro_rules! of_kinds {
    ($($api_version:literal { $($name:ident $kind:literal $($update:ident)?),* })*) => {$($(
        #[doc = concat!("Validates a ", $kind, ".")]
        #[deprecated(note = "use `validate::object`")]
        pub fn $name(object: &Value) -> Vec<Error> {
            live::validate::object(&typed(object, $api_version, $kind))
        }
        $(of_kinds!(@update $update update $api_version $kind);)?
    )*)*};
    (@update $name:ident $function:ident $api_version:literal $kind:literal) => {
        #[doc = concat!("Validates an update of a ", $kind, ".")]
        #[deprecated(note = "use `validate::update` or `validate::status_update`")]
        pub fn $name(new: &Value, old: &Value) -> Vec<Error> {
            live::validate::$function(&typed(new, $api_version, $kind), &typed(old, $api_version, $kind))
        }
    };
}

#[rustfmt::skip]
of_kinds! {
    "v1" {
        pod "Pod" pod_update, pod_template "PodTemplate", namespace "Namespace", node "Node" node_update,
        config_map "ConfigMap" config_map_update, secret "Secret" secret_update, service "Service" service_update,
        endpoints "Endpoints", persistent_volume "PersistentVolume", replication_controller "ReplicationController",
        persistent_volume_claim "PersistentVolumeClaim" persistent_volume_claim_update,
        resource_quota "ResourceQuota" resource_quota_update
    }
    "apps/v1" {
        deployment "Deployment" selector_immutable, replica_set "ReplicaSet", daemon_set "DaemonSet",
        stateful_set "StatefulSet" stateful_set_update,
        controller_revision "ControllerRevision" controller_revision_update
    }
    "batch/v1" { job "Job" job_update, cron_job "CronJob" }
    "autoscaling/v2" { horizontal_pod_autoscaler "HorizontalPodAutoscaler" }
    "policy/v1" { pod_disruption_budget "PodDisruptionBudget" }
    "certificates.k8s.io/v1" { csr "CertificateSigningRequest" }
    "coordination.k8s.io/v1" { lease "Lease" }
    "scheduling.k8s.io/v1" { priority_class "PriorityClass" priority_class_update }
    "rbac.authorization.k8s.io/v1" { rbac "RoleBinding" rbac_update }
    "discovery.k8s.io/v1" { endpoint_slice "EndpointSlice" endpoint_slice_update }
    "networking.k8s.io/v1" {
        ingress "Ingress", ingress_class "IngressClass", ip_address "IPAddress", network_policy "NetworkPolicy",
        service_cidr "ServiceCIDR"
    }
    "storage.k8s.io/v1" {
        storage_class "StorageClass" storage_class_update, csi_storage_capacity "CSIStorageCapacity",
        volume_attachment "VolumeAttachment", volume_attributes_class "VolumeAttributesClass"
    }
    "admissionregistration.k8s.io/v1" { admission "ValidatingWebhookConfiguration" }
    "apiregistration.k8s.io/v1" { api_service "APIService" }
    "flowcontrol.apiserver.k8s.io/v1" { flow_schema "FlowSchema", priority_level "PriorityLevelConfiguration" }
    "resource.k8s.io/v1" { resource_slice "ResourceSlice" }
    "node.k8s.io/v1" { runtime_class "RuntimeClass" }
}
of_kinds!(@update pod_status_update status_update "v1" "Pod");

/// Validates a pod's spec at `path`.
#[deprecated(note = "use `validate::object`")]
pub fn pod_spec(spec: &Value, path: &Path) -> Vec<Error> {
    let pod = typed(&json!({"spec": spec}), "v1", "Pod");
    live::validate::pod_spec_at(&pod, path)
}

macro_rules! moved {
    ($($name:ident => $function:ident($second:ty)),*) => {$(
        /// Prepares an object for a create or update.
        #[deprecated(note = "use the `Strategy` of the kind")]
        pub fn $name(object: &mut Value, with: &$second) {
            prepare::$function(object, with);
        }
    )*};
}

moved!(
    pod_prepare_create => pod(RequestContext),
    namespace_prepare_create => namespace(RequestContext),
    namespace_prepare_update => namespace_update(Value),
    pending_phase => pending_phase(RequestContext),
    csr_prepare_create => csr(RequestContext),
    csr_prepare_update => csr_update(Value)
);
