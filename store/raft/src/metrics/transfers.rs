//! Counters of snapshot transfers between members (etcd `server/etcdserver/api/rafthttp/metrics.go`).

use tokio::time::Instant;
use xebec_store_log::{DurationCounts, Durations};

use crate::metrics::counter::Counter;

/// Snapshot transfer counts for one direction.
#[derive(Debug, Clone, PartialEq)]
pub struct TransferCounts {
    /// Started transfers, including those in flight.
    pub begun: u64,
    /// Failed transfers.
    pub failed: u64,
    /// Durations of the successful transfers.
    pub took: DurationCounts,
}

impl Default for TransferCounts {
    fn default() -> Self {
        Transfers::default().counts()
    }
}

impl TransferCounts {
    /// Number of transfers in flight.
    #[must_use]
    pub fn in_flight(&self) -> u64 {
        self.begun.saturating_sub(self.failed + self.took.count)
    }
}

/// Snapshot transfers in one direction.
#[derive(Debug)]
pub struct Transfers {
    begun: Counter,
    failed: Counter,
    took: Durations,
}

impl Default for Transfers {
    fn default() -> Self {
        Self { begun: Counter::default(), failed: Counter::default(), took: Durations::of_snapshots() }
    }
}

impl Transfers {
    /// The current counts.
    #[must_use]
    pub fn counts(&self) -> TransferCounts {
        TransferCounts { begun: self.begun.get(), failed: self.failed.get(), took: self.took.counts() }
    }

    /// Starts a transfer, which counts as failed if it is dropped unfinished.
    pub(crate) fn begin(&self) -> Transfer<'_> {
        self.begun.add(1);
        Transfer { transfers: self, since: Instant::now(), has_arrived: false }
    }
}

/// An in-flight transfer.
pub(crate) struct Transfer<'t> {
    transfers: &'t Transfers,
    since: Instant,
    has_arrived: bool,
}

impl Transfer<'_> {
    /// Records the result.
    pub fn end(mut self, has_arrived: bool) {
        self.has_arrived = has_arrived;
    }
}

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        if self.has_arrived {
            self.transfers.took.observe(self.since.elapsed());
        } else {
            self.transfers.failed.add(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_transfer_is_in_flight_until_it_ends_or_is_dropped() {
        let transfers = Transfers::default();
        let [arriving, refused, given_up, _under_way] = std::array::from_fn(|_| transfers.begin());
        assert_eq!(transfers.counts().in_flight(), 4);
        tokio::time::advance(Duration::from_millis(1_500)).await;
        arriving.end(true);
        refused.end(false);
        drop(given_up);
        let counts = transfers.counts();
        assert_eq!((counts.begun, counts.failed, counts.in_flight()), (4, 2, 1));
        assert_eq!((counts.took.count, counts.took.sum_seconds), (1, 1.5));
        assert_eq!(counts.took.buckets[3..6], [(0.8, 0), (1.6, 1), (3.2, 0)]);
        assert_eq!(counts.took.buckets.last(), Some(&(51.2, 0)));
    }
}
