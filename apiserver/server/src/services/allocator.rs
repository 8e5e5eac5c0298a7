//! The ranges from which this server allocates.

use ipnet::IpNet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use tokio::sync::{Mutex, OwnedMutexGuard};

/// The ranges of ClusterIPs and node ports. What is taken of them is in the store.
pub struct Allocator {
    /// The ranges of ClusterIPs: the primary one, and in a dual-stack cluster one of the other family.
    pub ranges: Vec<IpNet>,
    pub(super) node_ports: RangeInclusive<u16>,
    node_ports_lock: Arc<Mutex<()>>,
}

impl Allocator {
    pub fn new(ranges: Vec<IpNet>, node_ports: RangeInclusive<u16>) -> Self {
        Self { ranges, node_ports, node_ports_lock: Arc::default() }
    }

    /// Serializes this server's writes to the node port allocation.
    pub(super) async fn lock_node_ports(&self) -> OwnedMutexGuard<()> {
        Arc::clone(&self.node_ports_lock).lock_owned().await
    }
}
