//! Which kind has which [`Strategy`]. Validation is found by the kind's type in `validate`.

use serde_json::Value;
use xebec_api::{GroupVersionKind, Status, meta, name_rules};

use super::prepare;
use super::strategy::{GatedDefaults, GenerationRule, LaterDefault, Strategy, Termination};
use crate::admission::policy::expression_errors;
use crate::admission::quota::drop_unenforced_usage;
use crate::context::RequestContext;
use crate::conversion::Conversion;
use crate::metadata::path_segment_name;
use crate::request::Propagation;
use crate::validate::{RELAXED_SERVICE_NAMES, SYSTEM_PRIORITIES};
use crate::{custom, defaults, service, subresource, validate, warnings};

const D: Strategy = Strategy::DEFAULT;
const SPEC: Strategy = Strategy { generation: GenerationRule::Spec, ..D };
const CONTENT: Strategy = Strategy { generation: GenerationRule::Content, ..D };
/// A PUT of a name that does not exist creates the object.
const UPSERT: Strategy = Strategy { create_on_update: true, ..D };
/// A PUT needs a resourceVersion.
const CONDITIONAL: Strategy = Strategy { unconditional_update: false, ..D };
/// The response to a deletion is the object.
const RETURNED: Strategy = Strategy { returns_deleted: true, ..D };
/// A write to the status changes no metadata.
const STATUS_ONLY: Strategy = Strategy { status_metadata: &[], unowned_by_status: Some(&[]), ..D };
/// For the built-in kinds whose metadata upstream treats like a custom resource's.
pub(super) const LIKE_CUSTOM: Strategy =
    Strategy { qualifies_finalizers: false, has_own_validation: true, unconditional_update: false, ..STATUS_ONLY };

/// The strategy of every custom resource. Its schema has its defaults and its validation.
pub const CUSTOM_STRATEGY: Strategy =
    Strategy { generation: GenerationRule::Content, warnings: custom::warnings::of_object, ..LIKE_CUSTOM };

/// The rules of a built-in kind.
pub fn strategy_of(gvk: &GroupVersionKind) -> &'static Strategy {
    let GroupVersionKind { group, version, kind } = gvk;
    match group.as_str() {
        "" => of_core(kind),
        "apps" | "batch" | "autoscaling" => of_workload(kind, version),
        "networking.k8s.io" => of_networking(kind),
        "storage.k8s.io" => of_storage(kind),
        "resource.k8s.io" => of_devices(kind, version),
        "admissionregistration.k8s.io" => of_admission(kind),
        "certificates.k8s.io" => of_certificates(kind),
        group => of_other(group, kind),
    }
}

fn of_core(kind: &str) -> &'static Strategy {
    match kind {
        "Pod" => &Strategy {
            default: defaults::pod,
            gated_defaults: Some(GatedDefaults {
                gate: defaults::POD_LEVEL_DEFAULTING,
                apply: defaults::pod_before_admission,
            }),
            prepare_create: prepare::pod,
            prepare_with_features: prepare::pod_with_features,
            unowned_by_status: Some(&["ownerReferences"]),
            default_status: Some(defaults::pod_status),
            prepare_status: prepare::pod_status,
            termination: Termination::Graceful,
            returns_deleted: true,
            ..SPEC
        },
        "Service" => &Strategy {
            default: defaults::service,
            prepare_create: |service, _| service::prepare_create(service),
            prepare_update: service::prepare_update,
            name: name_rules::dns_1035_label,
            name_gate: Some(RELAXED_SERVICE_NAMES),
            later_warnings: warnings::external_ips,
            returns_deleted: true,
            ..UPSERT
        },
        "Namespace" => &Strategy {
            default: defaults::namespace,
            prepare_create: prepare::namespace,
            prepare_update: prepare::namespace_update,
            name: name_rules::dns_label,
            termination: Termination::Namespace,
            ..RETURNED
        },
        // A node registers with its capacity and conditions.
        "Node" => &Strategy {
            default: defaults::node,
            is_created_with_status: true,
            default_status: Some(defaults::node_status),
            ..D
        },
        "Secret" => &Strategy { default: defaults::secret, ..D },
        "Endpoints" => &Strategy { default: defaults::endpoints, ..UPSERT },
        "PersistentVolume" => &Strategy {
            default: defaults::persistent_volume,
            prepare_create: prepare::volume,
            stamp_status: prepare::volume_status,
            ..RETURNED
        },
        "PersistentVolumeClaim" => &Strategy {
            default: defaults::persistent_volume_claim,
            prepare_create: prepare::claim,
            prepare_update: prepare::claim_update,
            ..RETURNED
        },
        "Event" => &Strategy { name: path_segment_name, qualifies_finalizers: false, ..EVENT },
        // As a Job, it leaves its pods behind, as it did before there was a garbage collector.
        "ReplicationController" => &Strategy {
            default: defaults::replication_controller,
            default_propagation: Some(Propagation::Orphan),
            ..SPEC
        },
        "PodTemplate" => &Strategy { default: defaults::pod_template, returns_deleted: true, ..CONTENT },
        "LimitRange" => &Strategy { default: defaults::limit_range, prepare_create: prepare::limit_range, ..UPSERT },
        "ResourceQuota" => &Strategy { drop_gated: drop_unenforced_usage, ..RETURNED },
        "ServiceAccount" => &Strategy {
            prepare_create: |account, _| prepare::service_account(account),
            prepare_update: |account, _| prepare::service_account(account),
            ..RETURNED
        },
        _ => &D,
    }
}

const EVENT: Strategy =
    Strategy { default: defaults::event, is_created_speculatively: true, is_collected: false, ..UPSERT };

fn of_workload(kind: &str, version: &str) -> &'static Strategy {
    const AUTOSCALER: Strategy =
        Strategy { default: defaults::horizontal_pod_autoscaler, generation_gate: Some("HPAGeneration"), ..D };

    match kind {
        // Its annotations are copied to its ReplicaSets.
        "Deployment" => &Strategy {
            default: defaults::deployment,
            counted_metadata: Some("annotations"),
            status_metadata: &["annotations", "finalizers"],
            unowned_by_status: Some(&["labels"]),
            ..SPEC
        },
        "ReplicaSet" => &Strategy { default: defaults::replica_set, ..SPEC },
        "StatefulSet" => &Strategy {
            default: defaults::stateful_set,
            later_default: Some(LaterDefault {
                since_minor: 37,
                description: "spec.updateStrategy.rollingUpdate.maxUnavailable: 1",
                apply: defaults::stateful_set_max_unavailable,
            }),
            name: name_rules::dns_label,
            ..SPEC
        },
        "DaemonSet" => &Strategy {
            default: defaults::daemon_set,
            prepare_create: prepare::daemon_set,
            prepare_update: prepare::daemon_set_update,
            prepare_status: prepare::daemon_set_update,
            ..SPEC
        },
        "Job" => &Strategy {
            default: defaults::job,
            default_labels: Some(defaults::share_job_labels),
            prepare_create: defaults::job_selector,
            default_propagation: Some(Propagation::Orphan),
            propagation_warning: Some(
                "child pods are preserved by default when jobs are deleted; set propagationPolicy=Background to remove them \
                 or set propagationPolicy=Orphan to suppress this warning",
            ),
            ..SPEC
        },
        "CronJob" => &Strategy { default: defaults::cron_job, name: validate::cron_job_name, ..SPEC },
        "HorizontalPodAutoscaler" if version == "v1" => {
            &Strategy { round_trip: autoscaler_round_trip, stored_spec: Some(autoscaler_spec), ..AUTOSCALER }
        }
        "HorizontalPodAutoscaler" => &AUTOSCALER,
        _ => &D,
    }
}

fn of_networking(kind: &str) -> &'static Strategy {
    match kind {
        "Ingress" => &SPEC,
        "IngressClass" => &Strategy { default: defaults::ingress_class, ..SPEC },
        "NetworkPolicy" => &Strategy { default: defaults::network_policy, ..SPEC },
        "IPAddress" => &Strategy { name: validate::ip_address_name, ..D },
        "ServiceCIDR" => &STATUS_ONLY,
        _ => &D,
    }
}

fn of_storage(kind: &str) -> &'static Strategy {
    match kind {
        "StorageClass" => &Strategy { default: defaults::storage_class, ..RETURNED },
        "CSIDriver" => &Strategy {
            default: defaults::csi_driver,
            gated_defaults: Some(GatedDefaults {
                gate: "VolumeLimitScaling",
                apply: defaults::csi_driver_with_scheduling,
            }),
            first_generation: 0,
            unconditional_update: false,
            returns_deleted: true,
            ..CONTENT
        },
        "CSINode" => &Strategy { returns_deleted: true, ..CONDITIONAL },
        "CSIStorageCapacity" => &CONDITIONAL,
        "VolumeAttachment" => &Strategy { unconditional_update: false, returns_deleted: true, ..STATUS_ONLY },
        _ => &RETURNED,
    }
}

fn of_devices(kind: &str, version: &str) -> &'static Strategy {
    const TAINT_RULE: Strategy = Strategy { generation: GenerationRule::Spec, returns_deleted: true, ..STATUS_ONLY };

    match kind {
        "ResourceSlice" | "DeviceClass" => &Strategy { returns_deleted: true, ..SPEC },
        "DeviceTaintRule" if version == "v1" => &Strategy { unconditional_update: false, ..TAINT_RULE },
        "DeviceTaintRule" => &TAINT_RULE,
        "ResourceClaim" => &Strategy {
            default: defaults::resource_claim,
            prepare_status: prepare::resource_claim_status,
            returns_deleted: true,
            ..STATUS_ONLY
        },
        "ResourceClaimTemplate" => &Strategy { default: defaults::resource_claim, ..RETURNED },
        _ => &RETURNED,
    }
}

fn of_admission(kind: &str) -> &'static Strategy {
    const CONFIGURATION: Strategy = Strategy {
        default: defaults::webhooks,
        validate: |object| [validate::object(object), expression_errors(object)].concat(),
        has_own_validation: true,
        later_warnings: warnings::reserved_name,
        qualifies_finalizers: false,
        unconditional_update: false,
        ..CONTENT
    };

    match kind {
        "ValidatingAdmissionPolicy" => {
            &Strategy { status_metadata: &[], unowned_by_status: Some(&[]), ..CONFIGURATION }
        }
        _ => &CONFIGURATION,
    }
}

fn of_certificates(kind: &str) -> &'static Strategy {
    match kind {
        "CertificateSigningRequest" => &Strategy {
            prepare_create: prepare::csr,
            prepare_update: prepare::csr_update,
            name: path_segment_name,
            has_unowned_spec: true,
            merge_status: csr_status,
            ..D
        },
        // `kubernetes.io:signer:name`: a colon for every slash of the signer's name.
        "ClusterTrustBundle" => &Strategy { name: path_segment_name, ..CONDITIONAL },
        // Only the beta has `pkixPublicKey` and `proofOfPossession`.
        "PodCertificateRequest" => {
            &Strategy { default: prepare::certificate_lifetime, keeps_stored_spec: true, ..STATUS_ONLY }
        }
        _ => &D,
    }
}

fn of_other(group: &str, kind: &str) -> &'static Strategy {
    const LEASE_LIKE: Strategy = Strategy { create_on_update: true, qualifies_finalizers: false, ..CONDITIONAL };
    const FLOW_CONTROL: Strategy = Strategy { generation: GenerationRule::Spec, ..STATUS_ONLY };

    match (group, kind) {
        ("rbac.authorization.k8s.io", _) => {
            &Strategy { name: path_segment_name, default: defaults::rbac_binding, ..UPSERT }
        }
        ("coordination.k8s.io", "Lease") => &Strategy { is_heartbeat: true, ..LEASE_LIKE },
        ("coordination.k8s.io" | "node.k8s.io", _) => &LEASE_LIKE,
        // Its labels say whose it is.
        ("discovery.k8s.io", _) => {
            &Strategy { default: defaults::endpoint_slice, counted_metadata: Some("labels"), ..CONTENT }
        }
        ("policy", "PodDisruptionBudget") => {
            &Strategy { name: path_segment_name, unconditional_update: false, qualifies_finalizers: false, ..SPEC }
        }
        ("policy", _) => &Strategy { qualifies_finalizers: false, ..D },
        ("scheduling.k8s.io", "PriorityClass") => {
            &Strategy { default: defaults::priority_class, forbids_deletion: system_priority, ..SPEC }
        }
        ("flowcontrol.apiserver.k8s.io", "FlowSchema") => &Strategy { default: defaults::flow_schema, ..FLOW_CONTROL },
        ("flowcontrol.apiserver.k8s.io", _) => &Strategy { default: defaults::priority_level, ..FLOW_CONTROL },
        ("apiextensions.k8s.io", _) => &Strategy {
            default: defaults::custom_resource_definition,
            prepare_update: defaults::custom_resource_definition_update,
            validate: validate::custom_resource_definition,
            validate_update: validate::custom_resource_definition_update,
            warnings: custom::warnings::of_definition,
            later_warnings: custom::warnings::of_definition_later,
            generation: GenerationRule::Spec,
            termination: Termination::Definition,
            ..LIKE_CUSTOM
        },
        ("apiregistration.k8s.io", _) => &super::api_service::API_SERVICE,
        // Both groups of Events are one resource, which is the core group's.
        ("events.k8s.io", "Event") => &Strategy { error_group: Some(""), ..EVENT },
        (_, "StorageVersion" | "StorageVersionMigration") => &STATUS_ONLY,
        _ => &D,
    }
}

/// An autoscaler is stored in v2.
fn autoscaler_round_trip(object: &mut Value) {
    Conversion::AutoscalerV1.store(object);
    Conversion::AutoscalerV1.serve(object);
}

/// In v1, its behavior and most of its metrics are annotations.
fn autoscaler_spec(object: &Value) -> Value {
    let mut stored = object.clone();
    Conversion::AutoscalerV1.store(&mut stored);
    meta::remove(&mut stored, &["spec"]).unwrap_or_default()
}

fn csr_status(name: &str, new: &mut Value, stored: &Value, ctx: &RequestContext) -> Result<(), Status> {
    let status_of = if name == "approval" { subresource::approve_csr } else { subresource::update_csr_status };
    new["status"] = status_of(stored, new, ctx)?["status"].take();
    Ok(())
}

fn system_priority(class: &Value) -> Option<&'static str> {
    let is_system = SYSTEM_PRIORITIES.iter().any(|(name, _)| *name == meta::name(class));
    is_system.then_some("this is a system priority class and cannot be deleted")
}
