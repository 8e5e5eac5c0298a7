//! What this server last read of the key by which changes of admission's configuration are announced (ADR 43).

use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// Time without an announcement after which writes assume that none comes. A wrong assumption wastes a Raft entry.
const QUIET_MIN: Duration = Duration::from_secs(1);

/// The key's revision at its last read, and since when this server has seen that one.
#[derive(Default)]
pub struct LastAnnouncement(Mutex<Option<(i64, Instant)>>);

impl LastAnnouncement {
    /// Takes a lower revision too: the store may have been restored.
    pub fn record(&self, revision: Option<i64>) {
        let mut last = self.0.lock();
        if last.map(|(known, _)| known) != revision {
            *last = revision.map(|revision| (revision, Instant::now()));
        }
    }

    /// The revision, if it has not changed for a while.
    pub fn if_quiet(&self) -> Option<i64> {
        let (revision, since) = (*self.0.lock())?;
        (since.elapsed() >= QUIET_MIN).then_some(revision)
    }
}
