//! Whether a node's Services and endpoints are up to date, judged by the renewals of its Lease (ADR 0191).
//!
//! A node with a current view takes a load balancer's address from a holder with a stale one. When all masters fail or return, the
//! nodes notice that at different times, and no address must move for it. So there is a wide gap between the two: a view is
//! stale after a whole Lease without a renewal, and current only after a whole Lease of them.

use std::time::Duration;

/// What a holder with a stale view appends to its announcements. Like a [restart notice](crate::restart_notice), it is padding in ARP
/// and an experimental option in NDP, and long enough that no network card pads the frame further.
pub const STALE_NOTICE: &[u8; 24] = b"\xfd\x03xebec\x01stale view\0\0\0\0\0\0";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterView {
    Current,
    /// Renewals have only begun to fail, or to succeed.
    Uncertain,
    Stale,
}

/// The renewals of a node's Lease. Times are those of a monotonic clock that starts with the agent.
#[derive(Clone, Copy, Debug)]
pub struct Renewals {
    lease: Duration,
    /// The first of those that have followed each other without a gap.
    first: Duration,
    last: Duration,
}

impl Renewals {
    pub fn new(lease: Duration) -> Self {
        Self { lease, first: Duration::ZERO, last: Duration::ZERO }
    }

    pub fn record(&mut self, now: Duration) {
        if self.has_gap(now) {
            self.first = now;
        }
        self.last = now;
    }

    pub fn view(&self, now: Duration) -> ClusterView {
        if now > self.last + self.lease {
            ClusterView::Stale
        } else if self.last >= self.first + self.lease && !self.has_gap(now) {
            ClusterView::Current
        } else {
            ClusterView::Uncertain
        }
    }

    /// A Lease is renewed four times in its duration, so this is a renewal that was missed.
    fn has_gap(&self, now: Duration) -> bool {
        now > self.last + self.lease / 2
    }
}

#[cfg(test)]
mod tests {
    use super::{ClusterView::*, *};

    #[test]
    fn a_whole_lease_lies_between_a_stale_view_and_a_current_one() {
        let mut renewals = Renewals::new(Duration::from_secs(40));
        let mut view_at = |renewed: &[u64], second| {
            renewed.iter().for_each(|second| renewals.record(Duration::from_secs(*second)));
            renewals.view(Duration::from_secs(second))
        };

        assert_eq!(view_at(&[10, 20, 30], 35), Uncertain);
        assert_eq!(view_at(&[40], 55), Current);
        assert_eq!(view_at(&[], 61), Uncertain);
        assert_eq!(view_at(&[], 81), Stale);
        assert_eq!(view_at(&[100, 110, 120, 130], 135), Uncertain);
        assert_eq!(view_at(&[140], 145), Current);
    }

    #[test]
    fn a_stale_notice_is_no_restart_notice_and_hides_no_announcement() {
        use crate::announcement::{advertisement, arp, parse_arp, parse_ndp};

        for plain in
            [arp([1; 6], [192, 0, 2, 200].into(), None), advertisement([1; 6], "fd00::200".parse().unwrap(), false)]
        {
            let stale = [&plain[..], STALE_NOTICE].concat();
            assert_eq!((parse_arp(&stale), parse_ndp(&stale)), (parse_arp(&plain), parse_ndp(&plain)));
            assert_eq!(crate::restart_notice::decode(&stale), None);
        }
    }
}
