//! The thread that owns the journal's directory.
//!
//! Tasks hand it one job each and wait for the result, so at most a few responses of the store or of a peer are in memory. On a
//! hung disk only this thread hangs: the tasks give up, and nothing waits for it at shutdown.

use super::Journal;
use crate::egress::EgressError;
use crate::store::{Head, StoreError};
use jiff::Timestamp;
use std::fs::DirBuilder;
use std::io::ErrorKind;
use std::ops::RangeInclusive;
use std::os::unix::fs::DirBuilderExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use xebec_journal_core::{Block, Record};
use xebec_journal_disk::{Error as DiskError, Limits, Writer};

/// Time for one job. The job itself goes on, and counts when it ends.
const JOB_TIMEOUT: Duration = Duration::from_secs(30);
const JOBS_QUEUED_MAX: usize = 1;
/// The values may be Secrets.
const DIRECTORY_MODE: u32 = 0o700;

/// Why the journal is not written. Each is tried again.
#[derive(Debug, thiserror::Error)]
pub(super) enum RecordError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Peer(#[from] EgressError),
    #[error("the journal's disk has not responded for {JOB_TIMEOUT:?}")]
    Hung,
    #[error("the journal's directory is not open")]
    Closed,
}

/// Where the journal is, and how much it keeps.
#[derive(Clone)]
pub(super) struct Settings {
    pub dir: PathBuf,
    pub retention: Duration,
    pub disk_percent: u8,
}

type Job = Box<dyn FnOnce(&mut Directory) + Send>;

/// The way to the thread, which ends when this is dropped.
pub(super) struct Disk(mpsc::Sender<Job>);

impl Disk {
    pub fn start(journal: Arc<Journal>, settings: Settings) -> Self {
        let (jobs, mut queue) = mpsc::channel::<Job>(JOBS_QUEUED_MAX);
        let mut directory = Directory { journal, settings, writer: None };

        // Not `spawn_blocking`: the runtime waits for those threads at shutdown.
        let thread = std::thread::Builder::new().name("journal-writer".to_owned()).spawn(move || {
            while let Some(job) = queue.blocking_recv() {
                if catch_unwind(AssertUnwindSafe(|| job(&mut directory))).is_err() {
                    directory.writer = None;
                }
            }
        });
        if let Err(error) = thread {
            tracing::error!(%error, "failed to start the writer of the journal");
        }
        Self(jobs)
    }

    /// Opens the history of this store, unless it is open, and returns its last revision. `head` was read after every append.
    pub async fn open(&self, head: Head) -> Result<i64, RecordError> {
        self.run(move |directory| directory.open(head)).await
    }

    /// Appends all `records` of `revisions`, the last of which was the store's newest at `observed`.
    pub async fn append(
        &self,
        cluster_id: u64,
        revisions: RangeInclusive<i64>,
        observed: Timestamp,
        records: Vec<Record>,
    ) -> Result<(), RecordError> {
        self.run(move |directory| {
            for block in Block::encode_all(cluster_id, revisions, observed, &records) {
                match block {
                    Ok(block) => directory.append(&block)?,
                    Err(error) => tracing::error!(%error, "failed to record a transaction; the journal has a gap"),
                }
            }
            Ok(())
        })
        .await
    }

    /// Adds what the journal lacks of a peer's blocks.
    pub async fn insert(&self, blocks: Vec<Block>) -> Result<(), RecordError> {
        self.run(move |directory| Ok(directory.writer()?.insert(&blocks)?)).await
    }

    /// Expires, verifies and syncs, if the directory is open.
    pub async fn maintain(&self) -> Result<(), RecordError> {
        self.run(|directory| match &mut directory.writer {
            Some(writer) => Ok(writer.maintain(Timestamp::now())?),
            None => Ok(()),
        })
        .await
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Directory) -> Result<T, RecordError> + Send + 'static,
    ) -> Result<T, RecordError> {
        let (sender, received) = oneshot::channel();
        let job: Job = Box::new(move |directory: &mut Directory| {
            let result = work(directory);
            directory.publish();

            // If the directory was deleted, the next `open` creates it again.
            if let Err(RecordError::Disk(DiskError::Io { source, .. })) = &result
                && source.kind() == ErrorKind::NotFound
            {
                directory.writer = None;
            }
            drop(sender.send(result));
        });

        let done = async {
            self.0.send(job).await.ok()?;
            received.await.ok()
        };
        let result = tokio::time::timeout(JOB_TIMEOUT, done).await.map_err(|_| RecordError::Hung)?;
        result.unwrap_or(Err(RecordError::Closed))
    }
}

/// What only the thread touches.
struct Directory {
    journal: Arc<Journal>,
    settings: Settings,
    writer: Option<Writer>,
}

impl Directory {
    fn writer(&mut self) -> Result<&mut Writer, RecordError> {
        self.writer.as_mut().ok_or(RecordError::Closed)
    }

    fn open(&mut self, head: Head) -> Result<i64, RecordError> {
        if self.writer.as_ref().is_none_or(|writer| writer.reader().cluster_id() != head.cluster_id) {
            // First, since it holds the directory's lock.
            self.writer = None;
            self.writer = Some(self.new_writer(head.cluster_id)?);
        }

        let writer = self.writer()?;
        if writer.last_revision() > head.revision {
            tracing::warn!(
                revision = head.revision,
                recorded = writer.last_revision(),
                "the store was restored to an earlier revision; starting a new journal"
            );
            writer.start_over()?;
        }
        Ok(writer.last_revision())
    }

    fn new_writer(&self, cluster_id: u64) -> Result<Writer, DiskError> {
        let Settings { dir, retention, disk_percent } = &self.settings;
        let created = DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(dir);
        created.map_err(|source| DiskError::Io { path: dir.clone(), source })?;

        let limits = Limits::of_disk(dir, *retention, *disk_percent)?;
        self.journal.condition.lock().bytes_max = limits.bytes_max;
        Writer::open(dir, cluster_id, limits)
    }

    fn append(&mut self, block: &Block) -> Result<(), RecordError> {
        self.writer()?.append(block)?;
        if block.header().has_purge {
            // Readers hide the values from now on, and erasing them reads every index.
            self.publish();
            self.writer()?.erase_purged()?;
        }
        Ok(())
    }

    fn publish(&self) {
        if let Some(writer) = &self.writer {
            self.journal.condition.lock().bytes = writer.bytes();
            self.journal.publish(writer.reader());
        }
    }
}
