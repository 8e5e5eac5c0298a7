//! API aggregation (kube-aggregator): what an APIService says, which ones register themselves, when one is available, and
//! what is accepted of an aggregated server's discovery and OpenAPI documents.

pub mod availability;
pub mod discovery;
pub mod error;
pub mod identity;
pub mod openapi;
pub mod registration;
