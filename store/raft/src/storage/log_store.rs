//! openraft's log storage on top of `xebec-store-log`.
//!
//! An append returns once it is queued, and its callback tells openraft when it is durable. It waits while the queue is
//! full. Saving a vote and truncating return only when they are on disk. Purging and saving the commit index do not
//! wait for the disk. Ranges of entries are read inline if they are cached, and otherwise on a blocking thread.

use std::{
    fmt::Debug,
    io,
    ops::{Bound, RangeBounds},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use openraft::{
    OptionalSend,
    storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage},
};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};
use xebec_store_log::{Log, LogEntry, LogError};

use crate::{
    blocking::blocking,
    timing::ElectionTimer,
    types::{Entry, LogId, MemberId, TypeConfig, Vote, position},
    wire,
};

/// Bytes of entries read from the log at once.
const READ_BYTES_MAX: usize = 1 << 20;
/// Poll interval while the log's queue is full, as it is on a full or stalled disk.
const QUEUE_FULL_PAUSE: Duration = Duration::from_millis(20);

/// No member has this ID.
const NOBODY: MemberId = 0;

/// A Raft entry as the log keeps it.
#[derive(Debug, Clone)]
pub(crate) struct StoredEntry(pub Entry);

/// Trailing byte of every entry, ignored by readers. Most entries would otherwise end in zeros, and if those began a
/// disk sector the log would mistake a bit flip for a torn write.
const CLOSING: u8 = 0xff;

impl LogEntry for StoredEntry {
    fn index(&self) -> u64 {
        self.0.log_id.index
    }

    fn encode(&self, out: &mut Vec<u8>) -> Result<(), String> {
        wire::encode_into(&self.0, out).map_err(|error| error.to_string())?;
        out.push(CLOSING);
        Ok(())
    }

    fn decode(bytes: Bytes) -> Result<Self, String> {
        wire::decode(&bytes).map(Self).map_err(|error| error.to_string())
    }

    fn weight_bytes(&self) -> usize {
        wire::entry_weight_bytes(&self.0)
    }
}

/// The log as openraft sees it.
#[derive(Debug, Clone)]
pub(crate) struct LogStore {
    log: Log<StoredEntry>,
    timer: Arc<ElectionTimer>,
}

impl LogStore {
    pub fn new(log: Log<StoredEntry>, timer: Arc<ElectionTimer>) -> Self {
        Self { log, timer }
    }

    fn id_at(&self, index: u64) -> Result<Option<LogId>, io::Error> {
        let entries = self.log.read(index..index + 1, 1)?;
        Ok(entries.first().map(|entry| entry.0.log_id))
    }

    /// Reads from memory at once, from disk on a thread that may block.
    async fn read(&self, start: u64, end: u64, bytes_max: usize) -> Result<Vec<Entry>, io::Error> {
        let range = start..end;
        let entries = if self.log.is_cached(&range) {
            self.log.read(range, bytes_max)?
        } else {
            let log = self.log.clone();
            blocking(move || log.read(range, bytes_max)).await??
        };
        Ok(entries.into_iter().map(|entry| entry.0).collect())
    }
}

/// Waits while the log's write queue is full.
pub(crate) async fn wait_for_space(log: &Log<StoredEntry>) {
    while !log.has_room() {
        sleep(QUEUE_FULL_PAUSE).await;
    }
}

fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(end) => end + 1,
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

/// A completion callback for the log's writer, and a future for its result.
pub(crate) fn flushed()
-> (impl FnOnce(Result<(), LogError>) + Send + 'static, impl Future<Output = Result<(), io::Error>>) {
    let (tx, rx) = oneshot::channel();
    let done = move |result| {
        if tx.send(result).is_err() {
            tracing::debug!("log write completed with no waiter");
        }
    };
    let wait = async { Ok(rx.await.map_err(io::Error::other)??) };
    (done, wait)
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let (start, end) = bounds(&range);
        let mut start = start.max(self.log.first_index());
        let mut entries = Vec::new();
        while start < end {
            let read = self.read(start, end, READ_BYTES_MAX).await?;
            if read.is_empty() {
                break;
            }
            start += read.len() as u64;
            entries.extend(read);
        }
        Ok(entries)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        self.read(start, end, READ_BYTES_MAX).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        if let Some(bytes) = self.log.vote() {
            return wire::decode(&bytes).map(Some).map_err(io::Error::other);
        }

        // A restored member has a log position and no vote. Its first leader must not reuse that position's term.
        let last = self.get_log_state().await?.last_log_id;
        Ok(last.map(|last| position(&last).term).filter(|term| *term > 0).map(|term| Vote::new(term, NOBODY)))
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let last_purged_log_id: Option<LogId> =
            self.log.purged().map(|(_, marker)| wire::decode(&marker).map_err(io::Error::other)).transpose()?;
        let last_log_id = match self.log.last_index() {
            Some(index) => self.id_at(index)?.or(last_purged_log_id),
            None => None,
        };
        Ok(LogState { last_purged_log_id, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let begun = Instant::now();
        let (done, wait) = flushed();
        self.log.save_vote(wire::encode(vote).map_err(io::Error::other)?, done)?;
        wait.await?;

        self.timer.record_vote_saved(begun.elapsed());
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        if let Some(id) = committed {
            self.log.note_committed(id.index, wire::encode(&id).map_err(io::Error::other)?);
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        self.log.committed().map(|(_, marker)| wire::decode(&marker).map_err(io::Error::other)).transpose()
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<StoredEntry> = entries.into_iter().map(StoredEntry).collect();
        // Only a leader waits here; a follower applies backpressure earlier. Raft is blocked meanwhile, so another
        // member will be elected.
        wait_for_space(&self.log).await;
        let done = move |result: Result<(), LogError>| callback.io_completed(result.map_err(io::Error::from));
        Ok(self.log.append(entries, done)?)
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        let from = last_log_id.map_or(0, |id| id.index + 1);
        let (done, wait) = flushed();
        self.log.truncate_from(from, done)?;
        wait.await
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        let marker = wire::encode(&log_id).map_err(io::Error::other)?;
        Ok(self.log.purge(log_id.index, marker)?)
    }
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;
    use xebec_store_core::{Command, LogPosition, Put};

    use super::*;
    use crate::types::{Batch, log_id};

    #[test]
    fn an_entry_does_not_end_in_zeros_and_reads_back() {
        let put = Command::Put(Put { key: "key".into(), value: "value".into(), ..Put::default() });
        let log_id = log_id(&LogPosition { term: 3, node: 0, index: 7 });
        let entry = Entry { log_id, payload: EntryPayload::Normal(Batch([put].into())) };
        let mut encoded = Vec::new();
        StoredEntry(entry.clone()).encode(&mut encoded).unwrap();
        assert_ne!(encoded.last(), Some(&0));
        assert_eq!(StoredEntry::decode(encoded.into()).unwrap().0, entry);
    }
}
