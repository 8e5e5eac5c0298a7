//! The chain of authorizers: its requests, verdicts and configuration. RBAC and the node authorizer are in [`crate::rbac`].

pub(crate) mod access;
mod config;
pub(crate) mod impersonation;
mod review;

pub use access::{AccessRequest, Effect, Verdict};
pub use config::{AuthorizerConfig, WebhookConfig, parse_config};
pub use review::{read_review, validate_review};
