//! The built-in metrics API (`metrics.k8s.io/v1beta1`): CPU and memory usage of nodes and pods, fetched from the kubelets when a
//! client asks. It has no APIService, so that a chart can install one, which then takes its place.

mod handler;
mod summaries;

pub use handler::{is_served, resources, serve, serves};
pub use summaries::Summaries;
