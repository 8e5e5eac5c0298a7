//! Authorization: RBAC as upstream evaluates it, the node authorizer, escalation checks and the bootstrap policy.

mod attributes;
pub mod bootstrap;
mod election;
mod escalation;
mod index;
pub(crate) mod node;
mod rule;

pub use attributes::{Attributes, Decision, forbidden_message};
pub use election::holds_only_foreign_lock;
pub use escalation::{Escalation, covers, find_escalation};
pub use index::{RbacIndex, authorize};
pub(crate) use node::needs_of as pod_references;
pub use node::{NodeGraph, authorize_node_selecting};
pub use rule::Rule;
