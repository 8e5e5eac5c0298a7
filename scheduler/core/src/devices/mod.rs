//! Dynamic resource allocation (upstream's `DynamicResources` plugin): which devices a pod's ResourceClaims get on a node.

mod allocation;
mod binding;
#[cfg(test)]
mod binding_tests;
mod capacity;
mod extended;
#[cfg(test)]
mod extended_tests;
mod inventory;
mod ledger;
mod plugin;
mod pools;
mod requests;
mod search;
#[cfg(test)]
mod search_tests;
mod steps;
mod taints;
#[cfg(test)]
mod tests;
mod usage;

pub use binding::{DeviceBinding, unreserve};
pub use extended::Preparation;
pub use inventory::DeviceInventory;
pub(crate) use plugin::PodClaims;
pub use plugin::{ClaimPlan, ClaimProblem, ClaimStep, OwnClaim};
