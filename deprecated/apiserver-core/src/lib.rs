//! What releases up to 0.4.0 exported as `xebec-apiserver-core`. The code is in `apiserver/core/`.

#![forbid(unsafe_code)]
#![allow(clippy::result_large_err, reason = "the released signatures")]
#![allow(deprecated, reason = "names the released items")]

mod wrappers;

pub use crate::wrappers::vigil;
pub use live::{Recorder, RequestContext, SYSTEM_MASTERS, User};
pub use xebec_cel as cel;

pub mod admission {
    pub use crate::wrappers::{Right, required_rights, validate};
    pub use live::admission::{
        Attributes, Operation, Options, Permission, Plugins, PodSecurity, Request, Snapshot, Target, connect_options,
        deny_service_external_ips, mutate, required_permissions, run_mutating, run_validating, unlisted_token_audience,
    };

    pub mod matching {
        pub use live::admission::matching::{Selectors, is_exempt, match_rules, rule_matches};
    }

    pub mod policy {
        pub use live::admission::policy::{
            Binding, Evaluated, Inputs, KindSchema, MatchConditions, MatchResources, Mutation, ParamQuery, Patch,
            Policy, Report, Validated, is_exempt, param_kind, type_checked_resources, type_checking,
        };
    }

    pub mod quota {
        pub use crate::wrappers::charge;
        pub use live::admission::quota::{changes_scope, is_charged, may_limit};
    }

    pub mod webhook {
        pub use live::admission::webhook::{Verdict, Webhook};
    }
}

pub mod aggregation {
    pub use crate::wrappers::string_errors::identity_headers;

    pub mod availability {
        pub use live::aggregation::availability::{Availability, check_service, is_available};
    }

    pub mod discovery {
        pub use crate::wrappers::string_errors::resources;
    }

    pub mod openapi {
        pub use crate::wrappers::string_errors::v2_share;
        pub use live::aggregation::openapi::{merge_v2, v3_hash};
    }

    pub mod registration {
        pub use live::aggregation::registration::{Change, Priority, may_be_remote, plan};
    }
}

pub mod audit {
    pub use live::audit::{Event, Level, Policy, RequestPolicy, Stage};
}

pub mod authn {

    pub mod config {
        pub use live::authn::config::{Anonymous, AuthenticationConfig, Issuer};
    }

    pub mod jwt {
        pub use live::authn::jwt::JwtRules;
    }

    pub mod token_file {
        pub use live::authn::token_file::TokenFile;
    }

    pub mod trust {
        pub use live::authn::trust::{merge_ca_bundles, merge_lists};
    }
}

pub mod authz {
    pub use crate::wrappers::string_errors::parse_config;
    pub use live::authz::{
        AccessRequest, AuthorizerConfig, Effect, Verdict, WebhookConfig, read_review, validate_review,
    };
}

pub mod components {
    pub use live::components::{ELECTED, of_lease, of_store};
}

pub mod config_file {
    pub use crate::wrappers::string_errors::{decode, parse_duration};
}

pub mod conversion {
    pub use live::conversion::Conversion;
}

pub mod custom {
    pub use live::custom::{
        Additional, CLEANUP, Column, ConversionReview, ConversionWebhook, Definition, Kind, ListType, ScalePaths,
        Schema, condition, is_true, storage_version,
    };

    pub mod naming {
        pub use live::custom::naming::{approval, is_protected, settle};
    }
}

pub mod defaults {
    pub use live::defaults::{
        api_service, certificate_signing_request, claim_template_types, cron_job, csi_driver,
        custom_resource_definition, custom_resource_definition_update, daemon_set, deployment, endpoint_slice,
        endpoints, event, flow_schema, horizontal_pod_autoscaler, ingress_class, job, job_selector, limit_range,
        namespace, network_policy, node, persistent_volume, persistent_volume_claim, pod, pod_disruption_budget,
        pod_spec, pod_template, priority_class, priority_level, rbac_binding, replica_set, replication_controller,
        resource_claim, secret, service, share_job_labels, stateful_set, storage_class, webhooks,
    };
}

pub mod egress {
    pub use live::egress::{
        Endpoint, ServiceEndpoint, kubelet_endpoint, pod_endpoint, pod_has_address, service_endpoints,
    };
}

pub mod encryption {
    pub use live::encryption::{Algorithm, EncryptionConfig, Provider};
}

pub mod eviction {
    pub use live::eviction::{Permit, mark, permit};
}

pub mod failure_detector {
    pub use live::failure_detector::{FailureDetector, ProbeResult, Step};
}

pub mod fields {
    pub use live::fields::{check, matches, of_stored, selectable, value};
}

pub mod flow_control {
    pub use live::flow_control::{
        Admitted, Classification, Configuration, Dispatcher, Seat, dangling_condition, default_configuration,
    };
}

pub mod kubeconfig {
    pub use crate::wrappers::string_errors::{parse, parse_for_audit};
    pub use live::kubeconfig::{Cluster, Credentials};
}

pub mod limits {
    pub use crate::wrappers::limits::check_body;
    pub use live::limits::{
        BODY_BYTES_MAX, BODY_MAPS_MAX, BODY_VALUES_MAX, Extent, OBJECT_DEPTH_MAX, STORED_DEPTH_MAX, check_object,
    };
}

pub mod openapi {
    pub use crate::wrappers::{v2_document, v3_document, v3_paths};
    pub use live::openapi::{Dialect, Entry, SubEntry, v2_protobuf, v3_index};
}

pub mod patch {
    pub use live::patch::{
        FieldSet, JSON_PATCH_OPERATIONS_MAX, PatchError, PatchType, json_patch, merge_patch, merge_patch_owned,
        strategic_merge_patch, strategic_merge_patch_owned, without_managed_fields,
    };

    pub mod apply {
        pub use live::patch::apply::{Target, Writer, apply, as_sent, schema_errors, track_update};
    }
}

pub mod proxy_links {
    pub use live::proxy_links::LinkRewriter;
}

pub mod rbac {
    pub use crate::wrappers::{authorize_node, escalation_check};
    pub use live::rbac::{
        Attributes, Decision, Escalation, NodeGraph, RbacIndex, Rule, authorize, authorize_node_selecting, covers,
        find_escalation, forbidden_message, holds_only_foreign_lock,
    };

    pub mod bootstrap {
        pub use crate::wrappers::objects;
        pub use live::rbac::bootstrap::{aggregate, node_rules};
    }
}

pub mod registry {
    pub use crate::wrappers::Row;
    pub use crate::wrappers::registry::{
        ResourceDescriptor, Strategy, check_resource_version, check_update_preconditions, strategy_of,
    };
    pub use live::registry::{
        GenerationRule, StatusRule, stamp_volume_phase, validate_metadata, validate_metadata_update,
    };

    pub mod deletion {
        pub use crate::wrappers::registry::{completes_deletion, decide, returned, warning};
        pub use live::registry::deletion::{Deletion, FOREGROUND, ORPHAN};
    }
}

pub mod request {
    pub use live::request::{
        DeleteOptions, FieldValidation, ListOptions, MediaType, NegotiationError, OptionsError, Propagation, Query,
        RequestInfo, ResourceVersionMatch, Transform, Verb, Wanted, WriteOptions, check_log_options,
        negotiate_discovery, negotiate_input, negotiate_output,
    };
}

pub mod resource_metrics {
    pub use live::resource_metrics::{GROUP, Metrics, Summary, VERSION, column_definitions};
}

pub mod service {
    pub use live::service::{
        PortBitmap, PortError, Refusal, Want, allocatable_ranges, assign, family_error, held_addresses, held_ports,
        ip_address, is_settled, keep_allocated, pick, settle_families, want, wants_health_check, wants_node_ports,
    };
}

pub mod subresource {
    pub use live::subresource::{
        apply_scale, approve_csr, bind, finalize_namespace, scale_of, scale_statement, set_condition, update_csr_status,
    };
}

pub mod table {
    pub use live::table::{
        Column, IncludeObject, Printer, cells, columns, human_duration, partial_metadata, render, render_one, row,
        since,
    };
}

pub mod validate {
    pub use crate::wrappers::validate::*;
    pub use live::validate::{
        cron_job_name, custom_resource_definition, custom_resource_definition_update, object, status_update, update,
    };
}

pub mod warnings {
    pub use live::warnings::{of_object, of_resource, remove_duplicate_owners};
}
