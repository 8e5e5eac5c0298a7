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
pub mod cluster_version;
pub mod components;
pub mod config_file;
mod context;
pub mod conversion;
pub mod custom;
mod default_changes;
pub mod defaults;
mod deprecated_methods;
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
pub mod space;
mod storage_class;
pub mod subresource;
pub mod table;
pub mod validate;
pub mod warnings;

pub use context::{RequestContext, SYSTEM_MASTERS, User};
pub use deprecated_methods::ReleasedDescriptor;
pub use recorder::Recorder;
pub use xebec_cel as cel;
