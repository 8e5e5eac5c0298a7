//! The Kubernetes API server's shell: HTTP, authentication, the store client, the watch cache, discovery and proxying.
//! What is decided without input or output is in `xebec-apiserver-core`.
//!
//! The modules import each other in one direction only; docs/internals/api-server.md lists their layers.

// A rejection is a whole `Status`, which is what the client gets; failures are rare, and boxing would buy nothing.
#![allow(clippy::result_large_err)]
#![forbid(unsafe_code)]

mod admission;
mod aggregation;
mod api_resource;
mod app;
mod audit;
mod authn;
mod authz;
mod backlog;
mod bootstrapped;
mod bulk;
mod cache;
mod cluster_version;
mod config_file;
mod constant_time;
mod conversion;
mod crd_registry;
mod egress;
mod encryption;
mod error;
mod filters;
pub mod flags;
mod freshness;
mod handlers;
mod http;
mod journal;
mod json;
mod kubeconfig_webhook;
mod leadership;
mod metrics_api;
mod nonresource;
mod objects;
mod post_start;
mod proxy;
mod registry;
mod request;
mod router;
mod runtime_config;
mod server;
mod services;
mod serving;
mod storage;
mod store;
mod store_health;
#[cfg(test)]
mod testing;
mod ticks;
mod watch;

pub use aggregation::AggregationFlags;
pub use audit::AuditFlags;
pub use authn::AuthenticationFlags;
pub use authz::AuthorizationFlags;
pub use bulk::wire as bulk_wire;
pub use cluster_version::VersionFlags;
pub use encryption::EncryptionFlags;
pub use error::Error;
pub use flags::{Flags, JournalFlags};
pub use runtime_config::Setting;
pub use server::{run, run_on};
pub use serving::ServingFlags;
