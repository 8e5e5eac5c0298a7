//! The node's [`ClusterView`], from the loop that renews its Lease to those that act on cached objects.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;
use xebec_node_core::cluster_view::{ClusterView, Renewals};

/// Clones share it.
#[derive(Clone)]
pub(crate) struct ViewTracker {
    origin: Instant,
    renewals: Arc<Mutex<Renewals>>,
}

impl ViewTracker {
    pub(crate) fn new(lease_seconds: u32) -> Self {
        let renewals = Renewals::new(Duration::from_secs(lease_seconds.into()));
        Self { origin: Instant::now(), renewals: Arc::new(Mutex::new(renewals)) }
    }

    pub(super) fn record_renewal(&self) {
        self.renewals.lock().record(self.origin.elapsed());
    }

    pub(crate) fn get(&self) -> ClusterView {
        self.renewals.lock().view(self.origin.elapsed())
    }
}
