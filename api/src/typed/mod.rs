//! Rules on `k8s-openapi` types that the scheduler, the controllers and the node agent must agree on (upstream's
//! `k8s.io/component-helpers`).

pub mod csi;
pub mod enums;
pub mod local_volume;
pub mod network_policy;
pub mod node_labels;
pub mod node_network;
pub mod pod_cidr;
pub mod pod_network;
pub mod selector;
pub mod taint;
pub mod volume;
