//! ClusterIPs and node ports: claimed in the store, in the same transaction as the Service that holds them.
//!
//! Claims have upstream's form: an IPAddress object for each address, one RangeAllocation for all node ports. The
//! transaction that stores the Service checks that the address is free and the allocation unchanged. Two API servers, a
//! stock one among them, therefore cannot allocate the same address or port, and each is free again exactly when its Service
//! no longer holds it. The allocation logic is in `xebec_apiserver_core::service`.

mod allocations;
mod allocator;
mod node_ports;
mod taken;

pub use allocations::Allocations;
pub use allocator::Allocator;
pub use taken::give_up_taken;
