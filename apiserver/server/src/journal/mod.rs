//! This server's copy of the journal of changes (ADR 0201), as requests see it.
//!
//! The recorder publishes a reader after each write to the disk. A request first lets it catch up, so that a client finds its
//! own last write, and then reads on a thread of its own. No task waits for the disk without a limit, and neither does shutdown.

mod access;
mod changes;
mod condition;
mod disk;
mod filler;
mod peer;
mod purge;
mod recorder;
mod resources;
mod routes;
mod undo;
mod versions;

pub use access::{check_administrator, check_reader, may_list};
pub use recorder::Recorder;
pub use resources::Resources;
pub use routes::{Context, Route};

use crate::objects::Objects;
use condition::Condition;
use jiff::Timestamp;
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, Semaphore, oneshot, watch};
use xebec_api::Status;
use xebec_journal_core::documents::REASON_NO_JOURNAL;
use xebec_journal_core::{Bounds, Coverage, Gap};
use xebec_journal_disk::Reader;

/// Longest wait of a request for the recorder. What is not recorded by then is reported as a gap.
const CATCH_UP_WAIT: Duration = Duration::from_secs(5);
/// Threads that read the journal at once. On a hung disk they never end.
const READERS_MAX: usize = 4;

/// The handle that requests and the recorder share.
pub struct Journal {
    objects: Arc<Objects>,
    /// `None` until the directory is open.
    published: watch::Sender<Option<Reader>>,
    wanted: Notify,
    readers: Arc<Semaphore>,
    condition: Mutex<Condition>,
    /// The other API servers that keep a journal.
    peers: watch::Sender<Vec<SocketAddr>>,
}

impl Journal {
    /// It has nothing to read until the recorder publishes.
    pub fn new(objects: Arc<Objects>) -> Self {
        Self {
            objects,
            published: watch::Sender::new(None),
            wanted: Notify::new(),
            readers: Arc::new(Semaphore::new(READERS_MAX)),
            condition: Mutex::default(),
            peers: watch::Sender::new(Vec::new()),
        }
    }

    /// The server's journal.
    ///
    /// # Errors
    /// 404 if it keeps none.
    pub fn required(journal: Option<&Arc<Self>>) -> Result<&Arc<Self>, Status> {
        let message = "this API server keeps no journal: it has no --journal-dir, or --journal-retention is 0";
        journal.ok_or_else(|| Status::failure(404, REASON_NO_JOURNAL, message))
    }

    /// Names the other API servers that run and keep a journal. Gaps are filled from them.
    pub fn set_peers(&self, peers: &[SocketAddr]) {
        let is_changed = *self.peers.borrow() != peers;
        if is_changed {
            self.peers.send_replace(peers.to_vec());
        }
    }

    /// For the recorder: what requests read from now on.
    pub fn publish(&self, reader: Reader) {
        self.published.send_replace(Some(reader));
    }

    /// For the recorder: returns when a request waits for it. It must then write all revisions up to the store's current
    /// one, even if none has a record.
    pub async fn until_wanted(&self) {
        self.wanted.notified().await;
    }

    /// The journal with every write that was acknowledged before this call, or with a gap at its end.
    ///
    /// # Errors
    /// 503 if the store does not respond, or the journal is not open.
    pub async fn catch_up(&self) -> Result<View, Status> {
        let revision = self.objects.store.current_revision().await?;
        self.until_recorded(revision).await;

        let mut view = self.view()?;
        view.behind = view.reader.coverage().behind(revision, Timestamp::now());
        Ok(view)
    }

    /// Returns when the journal has reached a revision that the store has, or after [`CATCH_UP_WAIT`].
    pub async fn until_recorded(&self, revision: i64) {
        let has_reached = |reader: &Option<Reader>| reader.as_ref().is_some_and(|it| it.last_revision() >= revision);

        let mut published = self.published.subscribe();
        if !has_reached(&published.borrow()) {
            self.wanted.notify_one();
        }
        if tokio::time::timeout(CATCH_UP_WAIT, published.wait_for(has_reached)).await.is_err() {
            tracing::debug!(revision, "the journal has not caught up");
        }
    }

    /// The journal as far as it is recorded now. It needs neither the store nor the disk.
    ///
    /// # Errors
    /// 503 if the journal is not open.
    pub fn view(&self) -> Result<View, Status> {
        let Some(reader) = self.published.borrow().clone() else {
            let message = "this API server has not opened its journal yet; if that lasts, its log says why";
            return Err(Status::service_unavailable(message).with_retry_after_seconds(1));
        };
        Ok(View { reader: Arc::new(reader), behind: None, readers: Arc::clone(&self.readers) })
    }
}

/// The journal at one moment, for one request.
pub struct View {
    reader: Arc<Reader>,
    behind: Option<Gap>,
    readers: Arc<Semaphore>,
}

impl View {
    /// The last revision that it has.
    pub fn last_revision(&self) -> i64 {
        self.reader.last_revision()
    }

    /// Runs `read`, which may block. It runs to its end even if the request is dropped.
    ///
    /// # Errors
    /// 500 if no thread can be started, or `read` panics.
    pub async fn read<T: Send + 'static>(&self, read: impl FnOnce(&Reader) -> T + Send + 'static) -> Result<T, Status> {
        let permit = Arc::clone(&self.readers).acquire_owned().await.expect("the semaphore is never closed");
        let reader = Arc::clone(&self.reader);
        let (sender, result) = oneshot::channel();

        // Not `spawn_blocking`: the runtime waits for those threads at shutdown.
        let thread = std::thread::Builder::new().name("journal-reader".to_owned()).spawn(move || {
            let _permit = permit;
            if sender.send(read(&reader)).is_err() {
                tracing::debug!("a request ended before the journal was read");
            }
        });
        thread.map_err(|error| Status::internal_error(&format!("failed to start a reader of the journal: {error}")))?;
        result.await.map_err(|_| Status::internal_error("failed to read the journal"))
    }

    /// Its revisions and all its gaps. Reads find damage, so ask after them.
    pub fn coverage(&self) -> Coverage {
        let mut coverage = self.reader.coverage();
        coverage.gaps.extend(self.behind.clone());
        coverage
    }

    /// The gaps that an answer about `bounds` must name. Reads find damage, so ask after them.
    pub fn gaps(&self, bounds: &Bounds) -> Vec<Gap> {
        self.coverage().touching(bounds)
    }
}
