//! A keyspace without room: what is committed waits to be applied until there is space again.
//!
//! RocksDB refuses every write once a flush or a manifest did not fit (a hard error in its `error_handler.cc`), and goes on
//! by itself a few seconds after there is room again. A write it refuses has changed nothing, so it is tried again, and Raft
//! never hears of it. Meanwhile reads are served from what was applied, the server refuses what would grow, and a leader lets
//! another one lead.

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

/// How long is waited before the same is tried again, and how often a log line says so.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const REMINDER: Duration = Duration::from_secs(10);
/// With room on the disk for so long RocksDB should have gone on: it looks every 5 s, and this is two looks. If it has not, it holds
/// its error to be fatal, or has overlooked that it is over (its `sst_file_manager_impl.cc` may drop a database from the list
/// of those to be looked after while the next error comes), and only a start gets it out of that.
const REJECTED_WITH_SPACE_MAX: Duration = Duration::from_secs(12);

/// Whoever is sent a snapshot that does not fit waits so long for space before it refuses: the sender makes a new one for each
/// attempt, and keeps it meanwhile.
pub(crate) const SNAPSHOT_WAIT_MAX: Duration = Duration::from_secs(30);

/// The disk under a keyspace, when there is no space on it.
pub trait SpaceReclaimer: fmt::Debug + Send + Sync {
    /// Whether writes fail whatever RocksDB says: only in simulations.
    fn is_full(&self) -> bool {
        false
    }

    /// Called while something waits: gives up what was kept for this. Whether there is room now. May block.
    ///
    /// # Errors
    /// The operating system's.
    fn make(&self) -> io::Result<bool>;
}

/// A disk about which nothing is known.
#[derive(Debug)]
pub(crate) struct NoReclaimer;

impl SpaceReclaimer for NoReclaimer {
    fn make(&self) -> io::Result<bool> {
        Ok(true)
    }
}

/// Who waits for space on a keyspace's disk.
#[derive(Debug)]
pub(crate) struct SpaceWaiters {
    room: Arc<dyn SpaceReclaimer>,
    /// How many wait, and since when somebody does.
    waiting: AtomicU32,
    since: Mutex<Option<Instant>>,
    /// Writes were refused for too long though there was room.
    is_stuck: AtomicBool,
    stop: CancellationToken,
}

/// One that waits, until it is dropped.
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

    /// Whether the keyspace refuses writes for ever, unless it is opened anew.
    pub fn is_stuck(&self) -> bool {
        self.is_stuck.load(Ordering::Acquire)
    }

    /// For how long something has waited for space; nothing if nothing does.
    pub fn out_of_space_for(&self) -> Option<Duration> {
        self.since.lock().map(|since| since.elapsed())
    }

    /// Fails where a simulated disk is full.
    pub fn check_simulated_full(&self) -> io::Result<()> {
        if self.room.is_full() { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    /// Tries until it is not for want of space that it fails, or the member stops. `attempt` must change nothing when it
    /// fails so.
    ///
    /// # Errors
    /// The attempt's.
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

/// Waits until so many bytes fit on the disk under `path`, of which not all need exist, but no longer than `wait_max`.
///
/// # Errors
/// [`io::ErrorKind::StorageFull`] if they do not in time, and the operating system's.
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

/// The keyspace's error for Raft, which tells only want of space from the rest.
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
    async fn what_does_not_fit_is_tried_again_until_it_does() {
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
    async fn what_never_fits_is_refused_after_a_while() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("not/there/yet");
        await_free_space(&path, 1, Duration::ZERO).await.unwrap();
        let begun = Instant::now();
        let refused = await_free_space(&path, u64::MAX, SNAPSHOT_WAIT_MAX).await.unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::StorageFull);
        assert!(begun.elapsed() >= SNAPSHOT_WAIT_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn other_errors_refusals_in_spite_of_room_and_a_stop_end_the_wait() {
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
