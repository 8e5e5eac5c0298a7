//! The chain of authorizers: its requests, verdicts and configuration. RBAC and the node authorizer are in [`crate::rbac`].

pub(crate) mod access;
pub(crate) mod config;
pub(crate) mod impersonation;
mod review;

pub use access::{AccessRequest, Effect, Verdict};
pub use config::{AuthorizerConfig, WebhookConfig};
pub use review::{read_review, validate_review};

#[allow(deprecated)]
pub use crate::deprecated::string_errors::parse_config;
