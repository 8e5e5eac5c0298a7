//! What releases up to 0.4.0 exported as `xebec-api`. The code is in `api/`.

#![forbid(unsafe_code)]
#![allow(deprecated, reason = "names the released items")]

mod wrappers;

pub use crate::wrappers::facts;
pub use live::{
    GroupKind, GroupResource, GroupVersion, GroupVersionKind, GroupVersionResource, IntOrString,
    ParseGroupVersionError, Quantity, Status,
};

pub mod codec {
    pub use crate::wrappers::sign;
    pub use live::codec::{
        Budget, CONTENT_TYPE_PROTOBUF, Census, DEPTH_MAX, Decoded, Error, FieldMask, MAGIC, MESSAGE_BYTES_MAX,
        StrictError, Unknown, append_write_nonce, canonicalize, check_readable, decode_any, decode_at, decode_envelope,
        decode_json, decode_json_within, decode_outline, decode_owned, decode_owned_within, decode_protobuf,
        decode_protobuf_within, decode_stored_json, decode_untyped, decode_untyped_within, decode_value,
        decode_value_within, decode_watch_event, decode_without, encode_envelope, encode_list, encode_protobuf,
        encode_watch_event, is_same_at, peek_type, protobuf_to_json, replace_at, set_resource_version,
        strict_decoding_message, validate_fields, wrap,
    };
}

pub mod cron {
    pub use live::cron::{Calendar, Error, Schedule, zone};
}

pub mod feature_gates {
    pub use live::feature_gates::{Error, check, check_flag};
}

pub mod field {
    pub use live::field::{Error, ErrorType, Path, aggregate};
}

pub mod known_masters {
    pub use live::known_masters::{ANNOTATION, extended, parse};
}

pub mod meta {
    pub use live::meta::{
        OwnerReference, annotation, annotations, api_version, bool_at, controller_of, creation_timestamp,
        deletion_grace_period_seconds, deletion_timestamp, finalizers, generate_name, generation, get, get_mut, gvk,
        i64_at, kind, label, labels, list_at, metadata_mut, name, namespace, owner_references, push, remove,
        resource_version, set, set_annotation, set_finalizers, set_generation, set_gvk, set_label, set_name,
        set_namespace, set_resource_version, set_str, set_uid, str_at, uid,
    };
}

pub mod name_rules {
    pub use live::name_rules::{
        DNS_LABEL_BYTES_MAX, DNS_SUBDOMAIN_BYTES_MAX, LABEL_VALUE_BYTES_MAX, dns_1035_label, dns_label, dns_subdomain,
        label_value, qualified_name,
    };
}

pub mod pod_resources {
    pub use live::pod_resources::{Amounts, add, amounts, of_pod, qos_class};
}

pub mod quantity {
    pub use live::quantity::{Format, ParseError, Quantity};
}

pub mod quota {
    pub use live::quota::{count_name, ends_using, in_scope, limits, sum, usage};
}

pub mod resource {
    pub use live::resource::{
        REGISTRY, Resource, Storage, Subresource, Verb, find, find_any_version, find_kind, group_versions, preference,
        resources,
    };
}

pub mod schema {
    pub use live::schema::{
        Container, Element, Field, ListType, Package, Presence, Scalar, Schema, Special, Type, TypeId, built_in_schema,
    };
}

pub mod selector {
    pub use live::selector::{Error, FieldRequirement, FieldSelector, LabelSelector, Operator, Requirement};
}

pub mod status {
    pub use live::status::{Cause, Details, Status};
}

pub mod time {
    pub use live::time::{
        Error, format_duration, format_micro_time, format_time, is_zero, parse_duration, parse_micro_time, parse_time,
    };
}

pub mod typed {

    pub mod csi {
        pub use live::typed::csi::{
            DELETE_LOCAL_PREFIX, LOCAL_DRIVER, attachment_name, digest, is_attachment_name, unique_name,
        };
    }

    pub mod enums {
        pub use live::typed::enums::{
            ClaimConditionType, ClaimPhase, ConditionStatus, CsrConditionType, DeploymentConditionType,
            HpaConditionType, JobConditionType, NamespaceConditionType, NodeConditionType, PdbConditionType,
            PodConditionType, PodPhase, PullPolicy, QosClass, ReclaimPolicy, ReplicaSetConditionType, RestartPolicy,
            ServiceCidrConditionType, TaintEffect, VolumePhase, is_sidecar,
        };
    }

    pub mod network_policy {
        pub use live::typed::network_policy::{
            KEY, NAMESPACE, Numbers, Policy, Port, Rule, addresses, merged, named_port, named_ports,
        };
    }

    pub mod node_network {
        pub use live::typed::node_network::{HEADER, NAME, project};
    }

    pub mod pod_cidr {
        pub use live::typed::pod_cidr::{claimed, is_oversized, routable};
    }

    pub mod selector {
        pub use live::typed::selector::{contains, is_empty, matches, node_matches, term_matches};
    }

    pub mod taint {
        pub use live::typed::taint::{is_tolerated, tolerates};
    }

    pub mod volume {
        pub use live::typed::volume::{
            BOUND_BY_CONTROLLER, CLASS_BETA, SELECTED_NODE, class_of, fits, held_by, is_ephemeral_of, is_for, mismatch,
            provisioner, reserve, smallest, waits_for_consumer,
        };
    }
}

pub mod version {
    pub use live::version::{GIT_VERSION, MINOR, RELEASE, VERSION, minor, validation_rules};
}
