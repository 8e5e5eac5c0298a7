//! Authorization: RBAC as upstream evaluates it, the node authorizer, escalation checks and the bootstrap policy.

mod attributes;
pub mod bootstrap;
mod election;
mod escalation;
mod index;
mod node;
mod node_graph;
mod rule;

pub use attributes::{Attributes, Decision, forbidden_message};
pub use election::holds_only_foreign_lock;
pub use escalation::{Escalation, covers, find_escalation};
pub use index::{RbacIndex, authorize};
pub use node::authorize_node_selecting;
pub use node_graph::NodeGraph;
pub(crate) use node_graph::{needs_of as pod_references, node_of_local_volume};
pub use rule::Rule;
