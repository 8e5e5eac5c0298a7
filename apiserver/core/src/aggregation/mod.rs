//! API aggregation (kube-aggregator): what an APIService says, which ones register themselves, when one is available, and
//! what is accepted of an aggregated server's discovery and OpenAPI documents.

pub mod availability;
pub mod discovery;
pub(crate) mod error;
pub(crate) mod identity;
pub mod openapi;
pub mod registration;

#[allow(deprecated)]
pub use crate::deprecated::string_errors::identity_headers;
