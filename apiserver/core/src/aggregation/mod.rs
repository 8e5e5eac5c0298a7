//! API aggregation (kube-aggregator): what an APIService says, which ones register themselves, when one is available, and
//! what is accepted of an aggregated server's discovery and OpenAPI documents.

pub mod availability;
pub mod discovery;
mod identity;
pub mod openapi;
pub mod registration;

pub use identity::identity_headers;
