//! The API server's decisions, pure: what a request asks for, what becomes of an object, who may do it, how it prints.
//!
//! Nothing here knows time, randomness or the network: a [`RequestContext`] brings what a decision needs. Objects are
//! `serde_json::Value`s; what is known about their shape comes from `xebec-api`.

// A rejection is a whole `Status`, built at most once a request: boxing it would cost every caller words, not time.
#![allow(clippy::result_large_err)]
#![forbid(unsafe_code)]

pub mod admission;
mod age;
pub mod aggregation;
pub mod audit;
pub mod authn;
pub mod authz;
mod cluster_version;
pub mod components;
pub mod config_file;
mod context;
pub mod conversion;
pub mod custom;
mod default_changes;
pub mod defaults;
mod deprecated;
pub mod egress;
pub mod encryption;
pub mod eviction;
pub mod failure_detector;
pub mod fields;
pub mod flow_control;
pub mod kubeconfig;
pub mod limits;
mod metadata;
pub mod openapi;
pub mod patch;
pub mod proxy_links;
pub mod rbac;
mod recorder;
pub mod registry;
pub mod request;
pub mod resource_metrics;
pub mod service;
mod storage_class;
pub mod subresource;
pub mod table;
pub mod validate;
pub mod warnings;

pub use context::{RequestContext, SYSTEM_MASTERS, User};
#[allow(deprecated)]
pub use deprecated::vigil;
pub use recorder::Recorder;
pub use xebec_cel as cel;

#[doc(hidden)]
pub mod internal {
    pub use crate::admission::claim_status::{StatusPermission, claim_status_permissions};
    pub use crate::admission::pod_certificates::{check_certificate_start, unmounted_signer};
    pub use crate::admission::policy::binding::ParamError;
    pub use crate::aggregation::error::DocumentError;
    pub use crate::aggregation::identity::{HeaderError, auth_proxy_headers};
    pub use crate::authn::external_signer::{SignerViolation, check_key_id, signing_key_id, token_seconds_max};
    pub use crate::authz::access::forbidden;
    pub use crate::authz::config::{ConditionError, authorizer_chain};
    pub use crate::authz::impersonation::{Attempt as ImpersonationAttempt, Mode as ImpersonationMode, Requirement};
    pub use crate::cluster_version::{Master, feature_changes, master_blocker, node_blocker, rehearse_object};
    pub use crate::conversion::stored_versions::to_storage_version;
    pub use crate::custom::conversion_error::ConversionError;
    pub use crate::custom::kind::{DecodeError, decode_applied, serve_stored};
    pub use crate::custom::pruning::normalize_numbers;
    pub use crate::openapi::document::{v2_document, v3_document, v3_paths};
    pub use crate::patch::apply::as_sent;
    pub use crate::patch::apply::versions::{Version, Versions, across_versions};
    pub use crate::rbac::bootstrap::{SwitchedRule, objects_of as bootstrap_policy, switched_rules};
    pub use crate::registry::descriptor::default_status;
    pub use crate::registry::hooks::{Hooks, Termination, hooks};
    pub use crate::registry::write::WriteRules;
    pub use crate::request::accept::{PageForm, negotiate_page};
    pub use crate::request::unsafe_deletion::is_unsafe_deletion;
    pub use crate::validate::gated::later_fields;
}
