//! The built-in metrics API (`metrics.k8s.io`): CPU and memory usage of nodes and pods, fetched from the kubelets when a
//! client asks. It has no APIService, so that a chart can install one, which then takes its place.

mod handler;
mod summaries;
mod versions;

pub use handler::serve;
pub use summaries::Summaries;
pub use versions::{served_resources, serves};
