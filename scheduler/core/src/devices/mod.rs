//! Dynamic resource allocation (upstream's `DynamicResources` plugin): which devices a pod's ResourceClaims get on a node.

mod allocation;
mod inventory;
mod plugin;
mod pools;
mod requests;
mod search;
#[cfg(test)]
mod tests;

pub use inventory::DeviceInventory;
pub use plugin::{ClaimProblem, ClaimStep};
pub(crate) use plugin::{PodClaims, is_device_error, is_device_reason};
