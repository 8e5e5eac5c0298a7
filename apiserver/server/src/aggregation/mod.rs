//! API aggregation: requests for the group version of an APIService with a Service are proxied to that Service.
//!
//! Each such APIService has a [`Backend`] and a task that monitors it. Discovery and OpenAPI use what the monitor last saw, so they
//! never wait for an aggregated server. Without such an APIService nothing polls.

mod aggregator;
mod backend;
mod flags;
mod monitor;

pub use aggregator::{Aggregator, Backends, follow_api_services};
pub use backend::Backend;
pub use flags::AggregationFlags;

/// Group and resource of APIServices.
pub const API_SERVICES: (&str, &str) = ("apiregistration.k8s.io", "apiservices");
