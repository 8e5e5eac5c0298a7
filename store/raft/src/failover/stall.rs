//! Gives up leadership while the log's or the keyspace's disk is stalled or full.
//!
//! A leader whose fsync hangs would keep sending heartbeats and could even commit through its followers, but requests
//! that need its own disk would hang (etcd-io/etcd issue 15247). When one write exceeds the bound, the leader transfers
//! leadership to the active voter with the longest log, and the member does not campaign until the disk recovers. If
//! the transfer is lost, the others elect a leader anyway, because openraft sends no heartbeats during a transfer.
//!
//! A leader gives way only to a member whose syncs are much quicker. When all disks are slow, an election helps nobody.
//!
//! A member with a corrupt keyspace also avoids campaigning. It blocks no requests, though, so it campaigns if no other
//! member gets elected.

use std::time::Duration;

use tokio::time::Instant;

use crate::{
    membership::{leader_transfer::transfer_leadership, reconfigurator::Reconfigurator},
    node::{raft_node::RaftNode, retry::REQUEST_TIMEOUT},
};

/// One write or fsync of the log that takes longer than this many configured election timeouts is a stall.
const STALL_ELECTION_TIMEOUTS: u32 = 5;
/// Or this many of the timeout in effect, if that is longer.
const STALL_EXTENDED_TIMEOUTS: u32 = 2;
/// A successor's syncs must take less than this share of the stall bound.
const SUCCESSOR_SYNC_PART: u32 = 2;
/// Interval of stall checks.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long the current disk operations have been waiting.
#[derive(Clone, Copy, Debug, Default)]
struct Waits {
    /// For one write or fsync of the log.
    log: Duration,
    /// For one commit to the keyspace.
    commit: Duration,
    /// For space.
    space: Duration,
}

impl Waits {
    /// A large commit can be slow on every member, so it counts as a stall only after the request timeout.
    fn are_too_long(self, bound: Duration) -> bool {
        self.log > bound || self.space > bound || self.commit > bound.max(REQUEST_TIMEOUT)
    }
}

/// Gives up leadership while this member's disk is stalled or full.
#[derive(Clone)]
pub(crate) struct StallMonitor {
    pub node: RaftNode,
    pub reconfigurator: Reconfigurator,
}

impl StallMonitor {
    /// Monitors log writes and keyspace commits.
    pub async fn yield_when_stalled(self) {
        let mut is_stalled = false;
        let mut leads = false;
        let mut transferred_at = None::<Instant>;
        let mut may_campaign = true;
        let mut led_at = Instant::now();
        let mut syncs = (0, 0.0);
        loop {
            self.node.timer().grid.tick(POLL_INTERVAL).await;
            syncs = self.record_syncs(syncs);

            // A new leader also waits out the hold-off before it transfers. An operation that is slow on every member,
            // such as a large deletion, must not rotate leadership.
            if !std::mem::replace(&mut leads, self.node.leads()) && leads {
                transferred_at = Some(Instant::now());
            }
            let was_stalled = std::mem::replace(&mut is_stalled, self.is_stalled());
            if is_stalled != was_stalled {
                if is_stalled {
                    let waits = self.waits();
                    tracing::error!(
                        log_wait_millis = waits.log.as_millis() as u64,
                        commit_wait_millis = waits.commit.as_millis() as u64,
                        space_wait_millis = waits.space.as_millis() as u64,
                        "disk stalled or full; this member will not lead"
                    );
                } else {
                    tracing::info!("disk recovered; this member may lead again");
                }
            }
            if self.node.leaders().borrow().is_some() {
                led_at = Instant::now();
            }
            // By now another member would be leader if one could.
            let is_needed = led_at.elapsed() > self.stall_bound();
            let could_campaign = std::mem::replace(&mut may_campaign, !is_stalled && (is_needed || !self.is_damaged()));
            if may_campaign != could_campaign {
                self.node.raft().runtime_config().elect(may_campaign);
            }
            // Hold off between transfers, or two stalled members would pass leadership back and forth.
            let has_just = transferred_at.is_some_and(|at| at.elapsed() < self.stall_bound());
            if is_stalled && leads && !has_just && self.step_down().await {
                transferred_at = Some(Instant::now());
            }
        }
    }

    /// Records the mean of the syncs since `before`. Returns their count and their seconds so far.
    fn record_syncs(&self, before: (u64, f64)) -> (u64, f64) {
        let now = self.node.machine().log.fsyncs();
        if now.count > before.0 {
            let mean_seconds = (now.sum_seconds - before.1) / (now.count - before.0) as f64;
            self.node.0.syncs.lock().record(Duration::from_secs_f64(mean_seconds));
        }
        (now.count, now.sum_seconds)
    }

    fn waits(&self) -> Waits {
        let machine = self.node.machine();
        Waits {
            log: machine.log.busy_for(),
            commit: machine.committing_for(),
            space: machine.space_waiters.out_of_space_for().unwrap_or_default(),
        }
    }

    /// A throttled CPU has extended the timeout in effect. It delays the log's thread too, and more than once in one write.
    fn stall_bound(&self) -> Duration {
        (self.node.timer().floor() * STALL_ELECTION_TIMEOUTS)
            .max(self.node.election_timeout() * STALL_EXTENDED_TIMEOUTS)
    }

    /// Whether a disk wait is too long for this member to lead.
    fn is_stalled(&self) -> bool {
        self.waits().are_too_long(self.stall_bound())
    }

    fn is_damaged(&self) -> bool {
        self.node.keyspace().damage().is_some()
    }

    /// Transfers leadership; returns whether there was a target.
    async fn step_down(&self) -> bool {
        let cluster_members = self.node.cluster_members();
        let is_quick = |id| self.node.traffic().with(id).sync_time() < self.stall_bound() / SUCCESSOR_SYNC_PART;
        let Some(target) = self.reconfigurator.leader_view(&cluster_members).stall_successor(is_quick) else {
            // Debug level: the stall is already logged, and this repeats at every check.
            tracing::debug!("no other member can take over leadership");
            return false;
        };
        if let Err(error) = transfer_leadership(&self.node, target).await {
            tracing::warn!(%error, "failed to transfer leadership");
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use std::{
        io,
        path::{Path, PathBuf},
        sync::{Arc, mpsc},
        thread::{self, JoinHandle},
    };

    use parking_lot::Mutex;
    use tokio::{
        sync::oneshot,
        time::{interval, timeout},
    };
    use xebec_store_log::{File, Files, LocalFiles, Lock, Work};

    use super::*;
    use crate::{storage::env::StorageEnv, testing::lone_member, types::Batch};

    /// Short, because the stall bound derives from it and runs in real time.
    const ELECTION_MILLIS: u64 = 100;
    /// Timeout of every wait.
    const PATIENCE: Duration = Duration::from_secs(60);

    /// Local files whose fsync can be made to hang.
    #[derive(Clone, Debug, Default)]
    struct HangingFiles(Arc<Mutex<Option<mpsc::Receiver<()>>>>);

    #[derive(Debug)]
    struct HangingFile {
        file: Arc<dyn File>,
        files: HangingFiles,
    }

    impl HangingFiles {
        /// Makes the next data fsync hang until the returned sender is dropped. A failing test drops it too, which
        /// matters because closing the log waits for its writer.
        fn hang(&self) -> mpsc::Sender<()> {
            let (hanging, released) = mpsc::channel();
            *self.0.lock() = Some(released);
            hanging
        }

        fn guard(&self, file: Arc<dyn File>) -> Arc<dyn File> {
            Arc::new(HangingFile { file, files: self.clone() })
        }
    }

    impl File for HangingFile {
        fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
            self.file.write_all_at(bytes, offset)
        }

        fn read_exact_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
            self.file.read_exact_at(bytes, offset)
        }

        fn set_len(&self, bytes: u64) -> io::Result<()> {
            self.file.set_len(bytes)
        }

        fn prepare(&self, from: u64, to: u64) -> io::Result<()> {
            self.file.prepare(from, to)
        }

        fn sync_data(&self) -> io::Result<()> {
            let released = self.files.0.lock().take();
            if let Some(released) = released {
                assert!(released.recv().is_err(), "nothing is ever sent");
            }
            self.file.sync_data()
        }

        fn sync_all(&self) -> io::Result<()> {
            self.file.sync_all()
        }
    }

    impl Files for HangingFiles {
        fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
            LocalFiles.create_dir_all(dir)
        }

        fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
            LocalFiles.list(dir)
        }

        fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
            LocalFiles.read(path)
        }

        fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
            LocalFiles.create(path).map(|file| self.guard(file))
        }

        fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn File>> {
            LocalFiles.open(path, create).map(|file| self.guard(file))
        }

        fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
            LocalFiles.rename(from, to)
        }

        fn remove(&self, path: &Path) -> io::Result<()> {
            LocalFiles.remove(path)
        }

        fn sync_dir(&self, dir: &Path) -> io::Result<()> {
            LocalFiles.sync_dir(dir)
        }

        fn lock(&self, path: &Path) -> io::Result<Option<Lock>> {
            LocalFiles.lock(path)
        }

        fn start(&self, writer: Box<dyn Work>) -> io::Result<Option<JoinHandle<()>>> {
            LocalFiles.start(writer)
        }
    }

    /// Polls until the condition holds.
    async fn until(what: &str, holds: impl Fn() -> bool) {
        let mut ticks = interval(POLL_INTERVAL);
        let wait = async {
            while !holds() {
                ticks.tick().await;
            }
        };
        timeout(PATIENCE, wait).await.unwrap_or_else(|_| panic!("waited for {PATIENCE:?}: {what}"));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_hanging_commit_is_detected_until_it_ends() {
        let dir = tempfile::tempdir().unwrap();
        let member = lone_member(dir.path(), ELECTION_MILLIS, StorageEnv::default()).await;
        until("it leads", || member.leads()).await;

        let (hanging, released) = mpsc::channel::<()>();
        let (ticks, looking) = oneshot::channel();
        let feed = member.feed().clone();
        // Holding the event log's read lock blocks the next commit.
        let looker = thread::spawn(move || {
            feed.with_events(|_| {
                ticks.send(()).unwrap();
                assert!(released.recv().is_err(), "nothing is ever sent");
            });
        });
        looking.await.unwrap();

        let writer = member.clone();
        let write = tokio::spawn(async move { writer.0.node.raft().client_write(Batch(Arc::default())).await });
        until("it takes long", || member.0.stall.waits().commit > POLL_INTERVAL).await;
        assert!(!write.is_finished());

        drop(hanging);
        looker.join().unwrap();
        until("it has ended", || member.0.stall.waits().commit.is_zero()).await;
        assert!(write.await.unwrap().is_ok());

        member.stop().await;
    }

    #[test]
    fn a_commit_may_take_as_long_as_the_request_timeout() {
        let bound = Duration::from_secs(2);
        let long = Duration::from_secs(3);
        assert!(Waits { log: long, ..Waits::default() }.are_too_long(bound));
        assert!(Waits { space: long, ..Waits::default() }.are_too_long(bound));
        assert!(!Waits { commit: long, ..Waits::default() }.are_too_long(bound));
        assert!(Waits { commit: REQUEST_TIMEOUT + long, ..Waits::default() }.are_too_long(bound));
    }

    /// The log writer has its own thread, so the member keeps running.
    #[tokio::test]
    async fn a_member_is_unfit_to_lead_while_its_log_fsync_hangs() {
        let dir = tempfile::tempdir().unwrap();
        let files = HangingFiles::default();
        let storage_env = StorageEnv { log_files: Arc::new(files.clone()), ..StorageEnv::default() };
        let member = lone_member(dir.path(), ELECTION_MILLIS, storage_env).await;
        until("it leads", || member.leads()).await;
        let hanging = files.hang();
        // Not `Member::propose`, which could time out before a slow machine detects the stall.
        let writer = member.clone();
        let write = tokio::spawn(async move { writer.0.node.raft().client_write(Batch(Arc::default())).await });
        let may_campaign = || member.0.node.raft().runtime_config().is_elect_enabled();
        until("it is held up", || !may_campaign()).await;
        assert!(!write.is_finished());
        drop(hanging);
        until("it is held up no longer", may_campaign).await;
        until("an answer", || write.is_finished()).await;
        assert!(write.await.unwrap().is_ok());
        member.stop().await;
    }
}
