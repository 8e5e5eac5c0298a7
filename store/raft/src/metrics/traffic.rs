//! Traffic counters and connection state per peer.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;
use xebec_store_log::Durations;

use crate::{metrics::transfers::Transfers, timing::Recent, types::MemberId};

/// Consecutive missed heartbeats after which a peer is inactive. One may be lost on a busy machine.
const MISSED_MAX: u32 = 3;

/// Since when a peer has been active, if it is.
#[derive(Debug)]
struct Contact {
    since: Option<Instant>,
    missed: u32,
    /// Number of times it became inactive.
    ended: u64,
}

/// Counters of one peer. Bytes are Raft message payloads, excluding gRPC framing and snapshot files.
#[derive(Debug)]
pub struct PeerCounts {
    sent_bytes: AtomicU64,
    received_bytes: AtomicU64,
    heartbeats_failed: AtomicU64,
    round_trips: Durations,
    recent_round_trips: Mutex<Recent>,
    /// How long its syncs take, by its last heartbeat response.
    sync_time: Mutex<Duration>,
    contact: Mutex<Contact>,
    /// Snapshots sent to it.
    pub snapshots_sent: Transfers,
    /// Snapshots received from it.
    pub snapshots_received: Transfers,
}

impl Contact {
    /// Resets the missed heartbeats; returns whether the peer became active.
    fn renew(&mut self) -> bool {
        self.missed = 0;
        let is_new = self.since.is_none();
        self.since.get_or_insert_with(Instant::now);
        is_new
    }
}

impl PeerCounts {
    /// A peer counts as active from `since` until it misses heartbeats. Only leaders send them, so a new leader has no
    /// evidence otherwise.
    fn new(since: Instant) -> Self {
        Self {
            sent_bytes: AtomicU64::new(0),
            received_bytes: AtomicU64::new(0),
            heartbeats_failed: AtomicU64::new(0),
            round_trips: Durations::of_round_trips(),
            recent_round_trips: Mutex::default(),
            sync_time: Mutex::default(),
            contact: Mutex::new(Contact { since: Some(since), missed: 0, ended: 0 }),
            snapshots_sent: Transfers::default(),
            snapshots_received: Transfers::default(),
        }
    }

    /// Resets the state left by an earlier term as leader.
    pub(crate) fn begin(&self) {
        self.contact.lock().renew();
    }

    pub(crate) fn sent(&self, bytes: usize) {
        self.sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn received(&self, bytes: usize) {
        self.received_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Records a heartbeat response; returns whether the peer became active.
    pub(crate) fn heartbeat_answered(&self, took: Duration) -> bool {
        self.round_trips.observe(took);
        self.recent_round_trips.lock().record(took);
        self.contact.lock().renew()
    }

    pub(crate) fn recent_round_trip(&self) -> Option<Duration> {
        self.recent_round_trips.lock().median()
    }

    pub(crate) fn sync_time(&self) -> Duration {
        *self.sync_time.lock()
    }

    pub(crate) fn set_sync_time(&self, time: Duration) {
        *self.sync_time.lock() = time;
    }

    /// Records a failed heartbeat; returns whether the peer became inactive.
    pub(crate) fn heartbeat_failed(&self) -> bool {
        self.heartbeats_failed.fetch_add(1, Ordering::Relaxed);
        let mut contact = self.contact.lock();
        contact.missed += 1;
        let has_ended = contact.missed >= MISSED_MAX && contact.since.take().is_some();
        contact.ended += u64::from(has_ended);
        has_ended
    }

    /// How long the peer has been continuously active.
    pub(crate) fn in_contact_for(&self) -> Duration {
        self.contact.lock().since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Whether it answers heartbeats, as far as this member knows: only leaders send them.
    #[must_use]
    pub fn is_in_contact(&self) -> bool {
        self.contact.lock().since.is_some()
    }

    /// How often it has stopped answering heartbeats.
    #[must_use]
    pub fn contacts_ended(&self) -> u64 {
        self.contact.lock().ended
    }

    /// Bytes sent to it.
    #[must_use]
    pub fn sent_bytes(&self) -> u64 {
        self.sent_bytes.load(Ordering::Relaxed)
    }

    /// Bytes received from it.
    #[must_use]
    pub fn received_bytes(&self) -> u64 {
        self.received_bytes.load(Ordering::Relaxed)
    }

    /// Heartbeats that it did not answer.
    #[must_use]
    pub fn heartbeats_failed(&self) -> u64 {
        self.heartbeats_failed.load(Ordering::Relaxed)
    }

    /// How long its answers to heartbeats took.
    #[must_use]
    pub fn round_trips(&self) -> &Durations {
        &self.round_trips
    }
}

/// Counts by member.
#[derive(Debug)]
pub(crate) struct Traffic {
    began: Instant,
    counts: Mutex<BTreeMap<MemberId, Arc<PeerCounts>>>,
}

impl Default for Traffic {
    fn default() -> Self {
        Self { began: Instant::now(), counts: Mutex::default() }
    }
}

impl Traffic {
    /// Another member's counts.
    pub fn with(&self, id: MemberId) -> Arc<PeerCounts> {
        self.counts.lock().entry(id).or_insert_with(|| Arc::new(PeerCounts::new(self.began))).clone()
    }

    /// The counters of all peers seen since the start.
    pub fn all(&self) -> Vec<(MemberId, Arc<PeerCounts>)> {
        self.counts.lock().iter().map(|(id, counts)| (*id, counts.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_contact_lasts_until_heartbeats_are_missed_in_a_row() {
        let traffic = Traffic::default();
        let second = Duration::from_secs(1);
        tokio::time::advance(second).await;
        let peer = traffic.with(7);
        assert_eq!(peer.in_contact_for(), second, "nothing is known against it");

        for _ in 0..MISSED_MAX {
            // One response resets the missed count.
            (1..MISSED_MAX).for_each(|_| assert!(!peer.heartbeat_failed()));
            assert!(!peer.heartbeat_answered(Duration::ZERO));
        }
        assert_eq!(peer.in_contact_for(), second);

        let ended: Vec<bool> = (0..=MISSED_MAX).map(|_| peer.heartbeat_failed()).collect();
        assert_eq!(ended, [false, false, true, false], "told once");
        assert_eq!((peer.is_in_contact(), peer.contacts_ended()), (false, 1));
        tokio::time::advance(second).await;
        assert_eq!(peer.in_contact_for(), Duration::ZERO);

        peer.heartbeat_answered(Duration::ZERO);
        tokio::time::advance(second).await;
        peer.heartbeat_answered(Duration::ZERO);
        assert_eq!(peer.in_contact_for(), second, "from the first answer on");

        assert_eq!((0..MISSED_MAX).filter(|_| peer.heartbeat_failed()).count(), 1);
        peer.begin();
        assert!(peer.is_in_contact() && !peer.heartbeat_failed(), "another leadership");
    }
}
