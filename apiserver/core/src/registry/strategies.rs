//! Which kind has which defaults and preparations. Validation is found by the kind's type in `validate`.

use xebec_api::name_rules;

use super::prepare;
use super::strategy::{GenerationRule, Strategy};
use crate::admission::policy::expression_errors;
use crate::metadata::path_segment_name;
use crate::{custom, defaults, service, validate};

const D: Strategy = Strategy::DEFAULT;
const SPEC: Strategy = Strategy { generation: GenerationRule::Spec, ..D };
const CONTENT: Strategy = Strategy { generation: GenerationRule::Content, ..D };
/// A PUT of a name that does not exist creates the object.
const UPSERT: Strategy = Strategy { create_on_update: true, ..D };
/// A PUT needs a resourceVersion.
const CONDITIONAL: Strategy = Strategy { unconditional_update: false, ..D };

/// The rules of a built-in kind.
pub fn strategy_of(group: &str, kind: &str) -> &'static Strategy {
    match group {
        "" => core_strategy(kind),
        "apps" | "batch" | "autoscaling" => workload_strategy(kind),
        "networking.k8s.io" | "storage.k8s.io" | "resource.k8s.io" => infrastructure_strategy(kind),
        _ => other_strategy(group, kind),
    }
}

fn core_strategy(kind: &str) -> &'static Strategy {
    match kind {
        "Pod" => &Strategy { default: defaults::pod, prepare_create: prepare::pod, ..SPEC },
        "Service" => &Strategy {
            default: defaults::service,
            prepare_create: |service, _| service::prepare_create(service),
            prepare_update: service::prepare_update,
            name: name_rules::dns_1035_label,
            ..UPSERT
        },
        "Namespace" => &Strategy {
            default: defaults::namespace,
            prepare_create: prepare::namespace,
            prepare_update: prepare::namespace_update,
            name: name_rules::dns_label,
            ..D
        },
        "Node" => &Strategy { default: defaults::node, ..D },
        "Secret" => &Strategy { default: defaults::secret, ..D },
        "Endpoints" => &Strategy { default: defaults::endpoints, ..UPSERT },
        "PersistentVolume" => &Strategy { default: defaults::persistent_volume, prepare_create: prepare::volume, ..D },
        "PersistentVolumeClaim" => &Strategy {
            default: defaults::persistent_volume_claim,
            prepare_create: prepare::claim,
            prepare_update: prepare::claim_update,
            ..D
        },
        "Event" => &Strategy { default: defaults::event, name: path_segment_name, ..UPSERT },
        "ReplicationController" => &Strategy { default: defaults::replication_controller, ..SPEC },
        "PodTemplate" => &Strategy { default: defaults::pod_template, ..CONTENT },
        "LimitRange" => &Strategy { default: defaults::limit_range, prepare_create: prepare::limit_range, ..UPSERT },
        "ServiceAccount" => &Strategy {
            prepare_create: |account, _| prepare::service_account(account),
            prepare_update: |account, _| prepare::service_account(account),
            ..D
        },
        _ => &D,
    }
}

fn workload_strategy(kind: &str) -> &'static Strategy {
    match kind {
        "Deployment" => &Strategy { default: defaults::deployment, ..SPEC },
        "ReplicaSet" => &Strategy { default: defaults::replica_set, ..SPEC },
        "StatefulSet" => &Strategy { default: defaults::stateful_set, name: name_rules::dns_label, ..SPEC },
        "DaemonSet" => &Strategy {
            default: defaults::daemon_set,
            prepare_create: prepare::daemon_set,
            prepare_update: prepare::daemon_set_update,
            ..SPEC
        },
        "Job" => &Strategy { default: defaults::job, prepare_create: defaults::job_selector, ..SPEC },
        "CronJob" => &Strategy { default: defaults::cron_job, name: validate::cron_job_name, ..SPEC },
        "HorizontalPodAutoscaler" => &Strategy { default: defaults::horizontal_pod_autoscaler, ..D },
        _ => &D,
    }
}

fn infrastructure_strategy(kind: &str) -> &'static Strategy {
    match kind {
        "Ingress" | "ResourceSlice" | "DeviceClass" | "DeviceTaintRule" => &SPEC,
        "IngressClass" => &Strategy { default: defaults::ingress_class, ..SPEC },
        "NetworkPolicy" => &Strategy { default: defaults::network_policy, ..SPEC },
        "IPAddress" => &Strategy { name: validate::ip_address_name, ..D },
        "StorageClass" => &Strategy { default: defaults::storage_class, ..D },
        "CSIDriver" => &Strategy { default: defaults::csi_driver, unconditional_update: false, ..CONTENT },
        "CSINode" | "CSIStorageCapacity" | "VolumeAttachment" => &CONDITIONAL,
        "ResourceClaim" | "ResourceClaimTemplate" => &Strategy { default: defaults::resource_claim, ..D },
        _ => &D,
    }
}

fn other_strategy(group: &str, kind: &str) -> &'static Strategy {
    match (group, kind) {
        ("rbac.authorization.k8s.io", _) => {
            &Strategy { name: path_segment_name, default: defaults::rbac_binding, ..UPSERT }
        }
        ("coordination.k8s.io", _) | ("node.k8s.io", _) => &Strategy { create_on_update: true, ..CONDITIONAL },
        ("discovery.k8s.io", _) => &Strategy { default: defaults::endpoint_slice, ..CONTENT },
        ("certificates.k8s.io", "CertificateSigningRequest") => &Strategy {
            prepare_create: prepare::csr,
            prepare_update: prepare::csr_update,
            name: path_segment_name,
            ..D
        },
        // `kubernetes.io:signer:name`: a colon for every slash of the signer's name.
        ("certificates.k8s.io", "ClusterTrustBundle") => &Strategy { name: path_segment_name, ..CONDITIONAL },
        ("certificates.k8s.io", "PodCertificateRequest") => &Strategy { default: prepare::certificate_lifetime, ..D },
        ("policy", "PodDisruptionBudget") => &Strategy { name: path_segment_name, unconditional_update: false, ..SPEC },
        ("scheduling.k8s.io", "PriorityClass") => &Strategy { default: defaults::priority_class, ..SPEC },
        ("admissionregistration.k8s.io", _) => &Strategy {
            default: defaults::webhooks,
            validate: |object| [validate::object(object), expression_errors(object)].concat(),
            unconditional_update: false,
            ..CONTENT
        },
        ("flowcontrol.apiserver.k8s.io", "FlowSchema") => &Strategy { default: defaults::flow_schema, ..SPEC },
        ("flowcontrol.apiserver.k8s.io", _) => &Strategy { default: defaults::priority_level, ..SPEC },
        ("apiextensions.k8s.io", _) => &Strategy {
            default: defaults::custom_resource_definition,
            prepare_update: defaults::custom_resource_definition_update,
            validate: validate::custom_resource_definition,
            validate_update: validate::custom_resource_definition_update,
            warnings: custom::warnings::of_definition,
            unconditional_update: false,
            ..SPEC
        },
        ("apiregistration.k8s.io", _) => &super::api_service::API_SERVICE,
        ("events.k8s.io", "Event") => &Strategy { default: defaults::event, ..UPSERT },
        _ => &D,
    }
}
