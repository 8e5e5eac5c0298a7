//! The recorder copies the store's changes into the journal.
//!
//! It works in rounds. A round opens a watch behind the last revision that was read, reads up to the store's revision, and drops
//! the watch. So the changes of two seconds cost one response, where a lasting watch would cost one for each write, and a store
//! without new revisions costs nothing. The store's history is the only queue: no write waits for the recorder.
//!
//! After any failure it forgets its position, and the next round continues behind what the directory has, as after a start. What
//! the store has compacted by then is a gap, for the [filler](super::filler).

use super::Journal;
use super::condition::Operation;
use super::disk::{Disk, RecordError, Settings};
use super::filler::Filler;
use super::peer::PeerClient;
use crate::Error;
use crate::egress::Egress;
use crate::flags::Flags;
use crate::store::{Changes, Head, Store};
use crate::ticks::{interval, until_tick};
use jiff::Timestamp;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use xebec_journal_core::{Keys, Record, StoreChange};

/// The bounds of the pause between two rounds.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// The pause is chosen for a round to read this many bytes: a quarter of the changes that a member keeps in memory. Older ones
/// come from its disk, which costs far more.
const ROUND_BYTES: usize = 4 << 20;
/// A member also keeps a limited number of revisions, so each counts as at least this many bytes.
const REVISION_BYTES_MIN: usize = 2 << 10;
/// Pause after a failure, which no request shortens.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Revisions without a record, such as Lease renewals, are written in every second round, unless a request waits for them. The
/// backups' recovery point moves only with a block.
const EMPTY_BLOCK_INTERVAL: Duration = Duration::from_secs(3);
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(30);
/// The revision of an empty store.
const EMPTY_REVISION: i64 = 1;

/// The tasks that write one server's journal.
pub struct Recorder {
    journal: Arc<Journal>,
    settings: Settings,
    peer_client: Option<PeerClient>,
}

/// How far the recorder has come in one store's history.
#[derive(Clone, Copy)]
struct Position {
    /// The last revision that was read.
    read: Head,
    read_at: Timestamp,
    /// The revisions behind this one, up to `read`, have no record and are not written yet.
    written: i64,
    written_at: Instant,
}

impl Recorder {
    /// `None` if the server keeps no journal. It touches neither the directory nor the store yet.
    ///
    /// # Errors
    /// The certificates for the other API servers cannot be read.
    pub fn new(
        journal: Option<&Arc<Journal>>,
        flags: &Flags,
        address: SocketAddr,
        egress: &Egress,
    ) -> Result<Option<Self>, Error> {
        let (Some(journal), Some(dir)) = (journal, flags.journal.dir()) else { return Ok(None) };
        let retention = flags.journal.journal_retention;
        let settings = Settings { dir: dir.to_owned(), retention, disk_percent: flags.journal.journal_disk_percent };

        let mut condition = journal.condition.lock();
        condition.server = address.to_string();
        condition.retention = retention;
        drop(condition);

        Ok(Some(Self { journal: Arc::clone(journal), settings, peer_client: PeerClient::new(flags, egress)? }))
    }

    /// Records, fills gaps and maintains the directory, for ever.
    pub async fn run(self) {
        let journal = &*self.journal;
        let disk = &Disk::start(Arc::clone(&self.journal), self.settings.clone());
        let rounds = Rounds { journal, disk, keys: Keys::new(&journal.objects.path("")) };

        let fill = async {
            match &self.peer_client {
                Some(client) => Filler::new(journal, disk, client).run().await,
                None => tracing::warn!(
                    "the journal fills no gap from other API servers: that needs --proxy-client-cert-file, \
                     --requestheader-username-headers and --requestheader-group-headers"
                ),
            }
        };
        tokio::join!(rounds.run(), fill, maintain(journal, disk));
    }
}

async fn maintain(journal: &Journal, disk: &Disk) {
    let mut ticks = interval(MAINTENANCE_INTERVAL);
    loop {
        ticks.tick().await;
        let result = disk.maintain().await;
        journal.note(Operation::Maintain, result.as_ref().err());
    }
}

struct Rounds<'a> {
    journal: &'a Journal,
    disk: &'a Disk,
    keys: Keys,
}

impl Rounds<'_> {
    fn store(&self) -> &Store {
        &self.journal.objects.store
    }

    async fn run(&self) {
        let mut position = None;
        let mut is_wanted = false;
        let mut started = Instant::now();

        loop {
            let period = std::mem::replace(&mut started, Instant::now()).elapsed();
            let result = self.round(position.take(), is_wanted).await;
            self.journal.note(Operation::Record, result.as_ref().err());

            let Ok((reached, bytes)) = result else {
                sleep(RETRY_PAUSE).await;
                continue;
            };
            position = Some(reached);

            // On the tick, the server and the store are awake anyway.
            let pause = pause_under_load(bytes, period).unwrap_or_else(|| until_tick(PAUSE_MAX));
            is_wanted = tokio::time::timeout(pause, self.journal.until_wanted()).await.is_ok();
        }
    }

    /// Returns the new position, and the weight of what was read.
    async fn round(&self, known: Option<Position>, is_wanted: bool) -> Result<(Position, usize), RecordError> {
        // A request may have come during a round that failed.
        let is_wanted = is_wanted || known.is_none();
        let (mut position, target) = self.begin(known, is_wanted).await?;

        let mut bytes = 0;
        while position.read.revision < target {
            bytes += self.read(&mut position, target).await?;
        }

        if is_wanted || position.written_at.elapsed() >= EMPTY_BLOCK_INTERVAL {
            self.write(&mut position, Vec::new()).await?;
        }
        Ok((position, bytes))
    }

    /// Where the round begins, and the revision up to which it reads.
    async fn begin(&self, known: Option<Position>, is_wanted: bool) -> Result<(Position, i64), RecordError> {
        // The server probes the store every second, so this costs no request and is recent.
        let seen = self.store().seen();
        if let Some(position) = known
            && !is_wanted
            && position.read.revision <= seen
        {
            return Ok((position, seen));
        }

        let head = self.store().head().await?;
        if let Some(position) = known
            && position.read.cluster_id == head.cluster_id
            && position.read.revision <= head.revision
        {
            return Ok((position, head.revision));
        }

        // An empty journal begins with the oldest change that the store has.
        let written = self.disk.open(head).await?.max(EMPTY_REVISION);
        let read = Head { revision: written, ..head };
        Ok((Position { read, read_at: Timestamp::now(), written, written_at: Instant::now() }, head.revision))
    }

    /// Follows one watch up to `target` or to a compaction. Returns the weight of what it has read.
    async fn read(&self, position: &mut Position, target: i64) -> Result<usize, RecordError> {
        let mut stream = self.store().changes(position.read).await?;
        let mut bytes = 0;

        while position.read.revision < target {
            let changes = match stream.next().await? {
                Changes::Next(changes) => changes,
                Changes::Compacted(revision) => {
                    self.skip_to(position, revision).await?;
                    break;
                }
            };
            bytes += weight_bytes(&changes);
            position.read.revision = changes.last().map_or(position.read.revision, |last| last.revision);
            position.read_at = Timestamp::now();

            let mut records = self.keys.records(&changes, position.read_at);
            records.retain(|record| !xebec_failpoints::journal::drops_change(record.entry.revision));
            if !records.is_empty() {
                self.write(position, records).await?;
            }
        }
        Ok(bytes)
    }

    async fn skip_to(&self, position: &mut Position, compacted: i64) -> Result<(), RecordError> {
        self.write(position, Vec::new()).await?;
        if position.written > EMPTY_REVISION {
            tracing::warn!(
                recorded = position.written,
                compacted,
                "the store has compacted changes that this server's journal lacks"
            );
        }

        position.read.revision = compacted;
        position.written = compacted;
        Ok(())
    }

    /// Writes all revisions that were read and not written yet. `records` are all that they have.
    async fn write(&self, position: &mut Position, records: Vec<Record>) -> Result<(), RecordError> {
        let revisions = position.written + 1..=position.read.revision;
        if revisions.is_empty() {
            return Ok(());
        }

        self.disk.append(position.read.cluster_id, revisions, position.read_at, records).await?;
        position.written = position.read.revision;
        position.written_at = Instant::now();
        Ok(())
    }
}

fn weight_bytes(changes: &[StoreChange]) -> usize {
    let of_revision = |revision: &[StoreChange]| {
        revision.iter().map(|change| change.values.size_bytes()).sum::<usize>().max(REVISION_BYTES_MIN)
    };
    changes.chunk_by(|one, next| one.revision == next.revision).map(of_revision).sum()
}

/// The pause after `bytes` were written in `period`, if it must be shorter than usual.
fn pause_under_load(bytes: usize, period: Duration) -> Option<Duration> {
    let seconds = period.as_secs_f64() * ROUND_BYTES as f64 / bytes as f64;
    let pause = Duration::try_from_secs_f64(seconds).ok()?;
    (pause < PAUSE_MAX).then(|| pause.max(PAUSE_MIN))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_come_sooner_only_while_much_is_written() {
        let pause_millis = |bytes, period_millis| {
            pause_under_load(bytes, Duration::from_millis(period_millis)).map(|it| it.as_millis())
        };

        assert_eq!(pause_millis(0, 2000), None);
        assert_eq!(pause_millis(0, 0), None);
        assert_eq!(pause_millis(ROUND_BYTES / 2, 2000), None);
        assert_eq!(pause_millis(ROUND_BYTES * 4, 2000), Some(500));
        assert_eq!(pause_millis(ROUND_BYTES, 500), Some(500));
        assert_eq!(pause_millis(ROUND_BYTES * 1000, 2000), Some(100));
    }
}
