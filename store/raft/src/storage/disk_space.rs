//! Makes keyspace writes wait while the disk is full.
//!
//! RocksDB rejects every write once a flush or manifest update did not fit (a hard error in its `error_handler.cc`),
//! and resumes a few seconds after space returns. A rejected write has no effect, so it is retried and Raft never sees
//! the error. Meanwhile reads are served from the applied state, the server rejects growth, and a leader transfers
//! leadership.

use std::{
    error::Error,
    fmt, io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use xebec_store_disk::DiskError;

use crate::blocking::blocking;

/// Pause between retries, and the interval of the log line.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const REMINDER: Duration = Duration::from_secs(10);
/// How long RocksDB may keep rejecting writes after space returned: two of its 5 s recovery polls. After that it
/// considers the error fatal or has missed the recovery (`sst_file_manager_impl.cc` can drop a database from its list
/// while the next error arrives), and only a restart helps.
const REJECTED_WITH_SPACE_MAX: Duration = Duration::from_secs(12);

/// How long a receiver waits for space before it rejects a snapshot. The sender creates and holds a new checkpoint for
/// each attempt.
pub(crate) const SNAPSHOT_WAIT_MAX: Duration = Duration::from_secs(30);

/// Frees space on the keyspace's disk when it is full.
pub trait SpaceReclaimer: fmt::Debug + Send + Sync {
    /// Whether writes must fail regardless of RocksDB. For the simulator only.
    fn is_full(&self) -> bool {
        false
    }

    /// Releases reserved space while a write is waiting, and returns whether there is free space now. May block.
    ///
    /// # Errors
    /// Any I/O error.
    fn make(&self) -> io::Result<bool>;
}

/// A reclaimer that has nothing to release and assumes free space.
#[derive(Debug)]
pub(crate) struct NoReclaimer;

impl SpaceReclaimer for NoReclaimer {
    fn make(&self) -> io::Result<bool> {
        Ok(true)
    }
}

/// Tracks the keyspace writes that wait for disk space.
#[derive(Debug)]
pub(crate) struct SpaceWaiters {
    room: Arc<dyn SpaceReclaimer>,
    /// Number of waiters, and since when there has been one.
    waiting: AtomicU32,
    since: Mutex<Option<Instant>>,
    /// Set when writes were rejected for too long despite free space.
    is_stuck: AtomicBool,
    stop: CancellationToken,
}

/// Guard that counts one waiter.
struct Waiter<'w>(&'w SpaceWaiters);

impl<'w> Waiter<'w> {
    fn new(waiting: &'w SpaceWaiters) -> Self {
        if waiting.waiting.fetch_add(1, Ordering::AcqRel) == 0 {
            *waiting.since.lock() = Some(Instant::now());
        }
        Self(waiting)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        if self.0.waiting.fetch_sub(1, Ordering::AcqRel) == 1 {
            *self.0.since.lock() = None;
        }
    }
}

impl SpaceWaiters {
    pub fn new(room: Arc<dyn SpaceReclaimer>, stop: CancellationToken) -> Self {
        Self { room, waiting: AtomicU32::new(0), since: Mutex::default(), is_stuck: AtomicBool::new(false), stop }
    }

    /// Whether the keyspace rejects writes until it is reopened.
    pub fn is_stuck(&self) -> bool {
        self.is_stuck.load(Ordering::Acquire)
    }

    /// How long writes have been waiting for space; `None` if none is.
    pub fn out_of_space_for(&self) -> Option<Duration> {
        self.since.lock().map(|since| since.elapsed())
    }

    /// Fails if the simulated disk is full.
    pub fn check_simulated_full(&self) -> io::Result<()> {
        if self.room.is_full() { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    /// Retries `attempt` while it fails for lack of space, until the member stops. Such a failure must have no effect.
    ///
    /// # Errors
    /// The attempt's error.
    pub async fn wait_for_space<T, F>(&self, mut attempt: impl FnMut() -> F) -> io::Result<T>
    where
        F: Future<Output = io::Result<T>>,
    {
        let mut waiter: Option<Waiter<'_>> = None;
        let mut reminded: Option<Instant> = None;
        let mut space_since: Option<Instant> = None;

        loop {
            let error = match attempt().await {
                Err(error) if error.kind() == io::ErrorKind::StorageFull => error,
                outcome => {
                    if waiter.is_some() {
                        tracing::info!(is_done = outcome.is_ok(), "keyspace writes no longer wait for disk space");
                    }
                    return outcome;
                }
            };

            waiter.get_or_insert_with(|| Waiter::new(self));
            if reminded.is_none_or(|at| at.elapsed() > REMINDER) {
                tracing::error!(error = &error as &dyn Error, "disk full; keyspace writes are waiting for free space");
                reminded = Some(Instant::now());
            }

            let has_room = self.room.make().unwrap_or_else(|error| {
                tracing::error!(%error, "failed to release reserved disk space");
                false
            });
            space_since = if has_room { space_since.or_else(|| Some(Instant::now())) } else { None };
            if space_since.is_some_and(|since| since.elapsed() > REJECTED_WITH_SPACE_MAX) {
                self.is_stuck.store(true, Ordering::Release);
                return Err(io::Error::other(error));
            }

            tokio::select! {
                () = sleep(RETRY_PAUSE) => {}
                () = self.stop.cancelled() => return Err(error),
            }
        }
    }
}

/// Waits at most `wait_max` until `bytes` are free on the disk of `path`, which need not exist yet.
///
/// # Errors
/// [`io::ErrorKind::StorageFull`] on timeout, or any I/O error.
pub(crate) async fn await_free_space(path: &Path, bytes: u64, wait_max: Duration) -> io::Result<()> {
    let deadline = Instant::now() + wait_max;
    loop {
        let path = path.to_path_buf();
        let free_bytes = blocking(move || free_bytes(path)).await??;
        if free_bytes >= bytes {
            return Ok(());
        }
        if Instant::now() >= deadline {
            let reason = format!("not enough disk space: {bytes} bytes needed, {free_bytes} free");
            return Err(io::Error::new(io::ErrorKind::StorageFull, reason));
        }
        sleep(RETRY_PAUSE).await;
    }
}

fn free_bytes(mut path: PathBuf) -> io::Result<u64> {
    while !path.exists() && path.pop() {}
    let stat = nix::sys::statvfs::statvfs(&path)?;
    Ok(stat.blocks_available() * stat.fragment_size())
}

/// Converts a keyspace error for Raft, which distinguishes only a full disk.
pub(crate) fn disk_error(error: DiskError) -> io::Error {
    let kind = if error.is_full() { io::ErrorKind::StorageFull } else { io::ErrorKind::Other };
    io::Error::new(kind, error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Default)]
    struct FreesOnSecondCall(AtomicBool);

    impl SpaceReclaimer for FreesOnSecondCall {
        fn make(&self) -> io::Result<bool> {
            Ok(self.0.swap(true, Ordering::Relaxed))
        }
    }

    fn waiting() -> (SpaceWaiters, CancellationToken) {
        let stop = CancellationToken::new();
        (SpaceWaiters::new(Arc::new(FreesOnSecondCall::default()), stop.clone()), stop)
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_is_retried_until_there_is_space() {
        let (waiting, _stop) = waiting();
        let mut attempts = 0;
        let outcome = waiting
            .wait_for_space(|| {
                attempts += 1;
                let waits = waiting.out_of_space_for().is_some();
                std::future::ready(if attempts < 4 { Err(io::ErrorKind::StorageFull.into()) } else { Ok(waits) })
            })
            .await;
        assert_eq!((outcome.unwrap(), attempts), (true, 4));
        assert_eq!(waiting.out_of_space_for(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_for_space_times_out() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("not/there/yet");
        await_free_space(&path, 1, Duration::ZERO).await.unwrap();
        let begun = Instant::now();
        let refused = await_free_space(&path, u64::MAX, SNAPSHOT_WAIT_MAX).await.unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::StorageFull);
        assert!(begun.elapsed() >= SNAPSHOT_WAIT_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn other_errors_rejections_despite_free_space_and_a_stop_end_the_wait() {
        let (waiting, stop) = waiting();
        let full = || std::future::ready(Err::<(), _>(io::ErrorKind::StorageFull.into()));
        let failed = waiting.wait_for_space(|| std::future::ready(Err::<(), _>(io::ErrorKind::NotFound.into()))).await;
        assert_eq!(failed.unwrap_err().kind(), io::ErrorKind::NotFound);
        assert!(!waiting.is_stuck());
        let begun = Instant::now();
        assert_eq!(waiting.wait_for_space(full).await.unwrap_err().kind(), io::ErrorKind::Other);
        assert!(begun.elapsed() >= REJECTED_WITH_SPACE_MAX && waiting.is_stuck());
        stop.cancel();
        assert_eq!(waiting.wait_for_space(full).await.unwrap_err().kind(), io::ErrorKind::StorageFull);
    }
}
