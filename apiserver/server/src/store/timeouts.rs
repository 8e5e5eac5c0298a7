//! The timeouts that follow the store's measured latencies (ADR 0115).
//!
//! Xebec's store reports its election timeout and a quorum's sync time with each lease renewal. Both are the same at every
//! member, so these grow on all masters together, and a master whose disk alone hangs is replaced as quickly as ever.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use xebec_proto::Latencies;

/// The bounds of [`Timeouts::silence`]. The upper one is upstream's default lease duration.
const SILENCE_MIN: Duration = Duration::from_secs(2);
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// What a failover of the store may take: election timeouts, and syncs in a row.
const FAILOVER_ELECTION_TIMEOUTS: u32 = 5;
const FAILOVER_SYNCS: u32 = 8;
/// etcd reports nothing, and this is its default.
const ETCDS_ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// What an attempt may take beyond that: the request's own work.
const ATTEMPT_MARGIN: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT_MIN: Duration = Duration::from_secs(10);
/// Attempts that fit in one request: one that is lost, the write that fences it, and its retry.
const REQUEST_ATTEMPTS: u32 = 3;

/// The timeouts of one store client.
#[derive(Debug)]
pub struct Timeouts {
    silence_millis: AtomicU64,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self { silence_millis: AtomicU64::new(millis(SILENCE_MIN)) }
    }
}

impl Timeouts {
    /// Adopts what a response reported; `None` if the store reports nothing.
    pub fn observe(&self, latencies: Option<&Latencies>) {
        let (election_timeout, sync) = latencies
            .map_or((ETCDS_ELECTION_TIMEOUT, Duration::ZERO), |found| (found.election_timeout, found.quorum_sync));
        let silence = failover_time(election_timeout, sync).min(SILENCE_MAX);
        self.silence_millis.store(millis(silence), Ordering::Relaxed);
    }

    /// For how long the store, or another master, may be silent and still be working.
    pub fn silence(&self) -> Duration {
        Duration::from_millis(self.silence_millis.load(Ordering::Relaxed))
    }

    /// The time for one attempt of a request.
    pub fn attempt(&self) -> Duration {
        self.silence() + ATTEMPT_MARGIN
    }

    /// The time for a request with all its attempts.
    pub fn request(&self) -> Duration {
        REQUEST_TIMEOUT_MIN.max(self.attempt() * REQUEST_ATTEMPTS)
    }
}

/// Whether one sync of the reporting member takes longer than a whole failover to the quicker members would.
pub(super) fn has_stalled_disk(member: &Latencies) -> bool {
    member.sync > failover_time(member.election_timeout, member.quorum_sync)
}

fn failover_time(election_timeout: Duration, sync: Duration) -> Duration {
    (election_timeout * FAILOVER_ELECTION_TIMEOUTS + sync * FAILOVER_SYNCS).max(SILENCE_MIN)
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_follow_the_stores_election_timeout_and_syncs_between_their_bounds() {
        let timeouts = Timeouts::default();
        let seconds = |reported: Option<(u64, u64)>| {
            let latencies = reported.map(|(election_millis, sync_millis)| Latencies {
                election_timeout: Duration::from_millis(election_millis),
                quorum_sync: Duration::from_millis(sync_millis),
                ..Latencies::default()
            });
            timeouts.observe(latencies.as_ref());
            [timeouts.silence(), timeouts.attempt(), timeouts.request()].map(|time| time.as_secs())
        };

        assert_eq!(seconds(Some((400, 500))), [6, 7, 21]);
        assert_eq!(seconds(Some((5_000, 1))), [15, 16, 48]);
        assert_eq!(seconds(None), [5, 6, 18]);
        assert_eq!(seconds(Some((100, 1))), [2, 3, 10]);
    }

    #[test]
    fn a_disk_has_stalled_only_if_a_quorums_are_much_quicker() {
        let has_stalled = |sync_millis, quorum_sync_millis| {
            has_stalled_disk(&Latencies {
                election_timeout: Duration::from_millis(400),
                sync: Duration::from_millis(sync_millis),
                quorum_sync: Duration::from_millis(quorum_sync_millis),
                ..Latencies::default()
            })
        };

        assert!(has_stalled(2_100, 1));
        assert!(!has_stalled(1_900, 1));
        assert!(!has_stalled(3_000, 500), "all disks are slow");
        assert!(!has_stalled(60_000, 60_000), "the quorum needs this member");
    }
}
