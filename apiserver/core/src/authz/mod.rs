//! The chain of authorizers: its requests, verdicts and configuration. RBAC and the node authorizer are in [`crate::rbac`].

pub mod access;
pub mod config;
pub mod impersonation;
mod review;

pub use access::{AccessRequest, Effect, Verdict};
pub use config::{AuthorizerConfig, WebhookConfig};
pub use review::{read_review, validate_review};
