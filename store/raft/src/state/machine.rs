//! openraft's state machine: applies entries to the keyspace and publishes the results.
//!
//! Consecutive entries and their applied position are written in one keyspace commit. Only then are watchers, the
//! lessor, readers and proposers notified. A membership or the start of a consistency check ends its commit, so that
//! members agree however they batch. A small commit that needs no disk read runs on Raft's thread; any other runs on a
//! blocking thread, and waits for space if the disk is full. Building a snapshot only flushes the keyspace: checkpoint
//! files are created when a follower needs them.

use std::{
    io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use futures::{Stream, StreamExt};
use openraft::{
    EntryPayload, OptionalSend, Snapshot,
    alias::SnapshotOf,
    storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine},
};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};
use xebec_store_core::{Applied, Command, ReadView, Response, Revision, Write, apply_all};
use xebec_store_disk::{DiskError, Keyspace};
use xebec_store_log::{Durations, Log, create_private_dirs};

use crate::{
    blocking::blocking,
    cluster::members::{self, ClusterMembers},
    metrics::counts::Counts,
    state::{
        feed::Feed,
        lessor::Lessor,
        snapshot::{SnapshotData, SnapshotFiles, TemporaryDir},
    },
    storage::{
        disk_space::{SpaceWaiters, disk_error},
        env::Retention,
        log_store::StoredEntry,
    },
    types::{Entry, LogId, Outcomes, SnapshotMeta, StoredMembership, TypeConfig, log_id, position},
    wire,
};

/// Maximum commands per keyspace commit.
const COMMIT_COMMANDS_MAX: usize = 8_192;

/// Limits on the commands and bytes applied inline on Raft's thread when they need no disk read: under a millisecond.
const AT_ONCE_COMMANDS_MAX: usize = 64;
const AT_ONCE_BYTES_MAX: u64 = 256 * 1024;

/// The cluster record that starts a consistency check round. Applying it marks the current view ([`Keyspace::mark`]),
/// so that all members hash the same state, including the parts that have no revision.
pub const COMPARISON_RECORD: &str = "digest/chosen";

/// The state shared by the state machine and its blocking work.
pub(crate) struct Machine {
    pub keyspace: Arc<Keyspace>,
    pub log: Log<StoredEntry>,
    pub feed: Arc<Feed>,
    pub leases: Arc<Lessor>,
    /// The members, as of the last applied entry.
    pub cluster_members: watch::Sender<Arc<ClusterMembers>>,
    pub retention: Retention,
    /// Where checkpoints are made and received.
    pub snapshots_dir: PathBuf,
    /// False during startup, while openraft only inspects the state.
    pub running: AtomicBool,
    /// Notified when there are compacted versions to remove.
    pub compacted: Notify,
    /// Notified when the log should be purged.
    pub log_grown: Notify,
    pub applied_entries: AtomicU64,
    pub applied_bytes: AtomicU64,
    pub snapshot_number: AtomicU64,
    /// Latency of keyspace commits.
    pub commits: Durations,
    /// Start of the commit in progress.
    pub committing_since: Mutex<Option<Instant>>,
    pub counts: Counts,
    /// Keyspace writes that wait for disk space.
    pub space_waiters: SpaceWaiters,
}

#[derive(Clone)]
pub(crate) struct StateMachine(pub Arc<Machine>);

impl Machine {
    /// Duration of the commit in progress; zero if there is none.
    pub fn committing_for(&self) -> Duration {
        self.committing_since.lock().map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Runs a commit, exposing its duration to the stall monitor.
    fn timed<T>(&self, commit: impl FnOnce() -> T) -> T {
        *self.committing_since.lock() = Some(Instant::now());
        let committed = commit();
        *self.committing_since.lock() = None;
        committed
    }

    /// Like [`Machine::commit`], inline, for a few commands that need no disk read. Returns `None` without changing
    /// anything if they do. This saves two thread switches, and blocks Raft's thread no longer than handling a message.
    fn commit_at_once(&self, entries: &[Entry], wanted: bool) -> Option<Vec<Outcomes>> {
        let is_special = entries.last().is_none_or(ends_commit) || members::concerns(entries.iter());
        if is_special || self.space_waiters.check_simulated_full().is_err() {
            return None;
        }
        let last = entries.last()?;
        let view = self.keyspace.view();
        let started = Instant::now();
        let mut applied = apply_all(&view.cache_only(), entries.iter().flat_map(commands)).ok()?;
        drop(view);
        self.write(started, &applied, |applied| self.keyspace.commit_at_once(position(&last.log_id), applied)).ok()?;
        self.publish(last, &mut applied);
        Some(if wanted { outcomes(entries, applied) } else { Vec::new() })
    }

    /// Commits consecutive entries, of which only the last may be a membership, and returns their outcomes if `wanted`.
    /// On [`io::ErrorKind::StorageFull`] nothing was changed.
    fn commit(&self, entries: &[Entry], wanted: bool) -> Result<Vec<Outcomes>, io::Error> {
        self.space_waiters.check_simulated_full()?;
        let Some(last) = entries.last() else {
            return Ok(Vec::new());
        };

        let view = self.keyspace.view();
        let started = Instant::now();
        let mut applied = apply_all(&*view, entries.iter().flat_map(commands)).map_err(io::Error::other)?;
        let revision = applied.last().map_or(view.current_revision(), |applied| applied.revision);
        drop(view);

        let membership = self.membership(last, revision, &mut applied)?;
        let write = |applied: &[Applied]| self.keyspace.commit(position(&last.log_id), membership.as_deref(), applied);
        self.write(started, &applied, write).map_err(disk_error)?;

        if chooses_comparison(last) {
            self.keyspace.mark();
        }
        if members::concerns(entries.iter()) {
            self.publish_cluster_members()?;
        }
        self.publish(last, &mut applied);

        Ok(if wanted { outcomes(entries, applied) } else { Vec::new() })
    }

    /// Writes the applied commands to the keyspace and records their metrics.
    fn write(
        &self,
        started: Instant,
        applied: &[Applied],
        write: impl FnOnce(&[Applied]) -> Result<(), DiskError>,
    ) -> Result<(), DiskError> {
        // Lets the next start detect a truncated log: see `LogEnd`.
        self.keyspace.note_log_kept(self.log.flushed_index());
        let begun = Instant::now();
        write(applied)?;
        self.commits.observe(begun.elapsed());
        self.counts.note(applied, started.elapsed());
        Ok(())
    }

    /// The encoded membership, if this entry is one. Appends the accompanying writes to `applied`.
    fn membership(
        &self,
        entry: &Entry,
        revision: Revision,
        applied: &mut Vec<Applied>,
    ) -> Result<Option<Vec<u8>>, io::Error> {
        let EntryPayload::Membership(new) = &entry.payload else {
            return Ok(None);
        };
        let known = self.applied_state()?.1;
        let new = StoredMembership::new(Some(entry.log_id), new.clone());
        let writes = members::removal_writes(&known, &new);
        if !writes.is_empty() {
            let result = Ok(Response::ClusterRecord);
            applied.push(Applied { revision, result, writes, events: Vec::new() });
        }
        wire::encode(&new).map(Some).map_err(io::Error::other)
    }

    /// Publishes the current member list.
    pub fn publish_cluster_members(&self) -> Result<(), io::Error> {
        let cluster_members = ClusterMembers::read(&self.keyspace.view()).map_err(io::Error::other)?;
        self.cluster_members.send_replace(Arc::new(cluster_members));
        Ok(())
    }

    /// Notifies watchers, the lessor and waiting readers.
    fn publish(&self, last: &Entry, applied: &mut [Applied]) {
        self.feed.change_events(|events| applied.iter_mut().for_each(|applied| events.append(applied)));
        self.leases.observe(applied);
        let revision = self.keyspace.view().current_revision();
        self.feed.publish(revision, last.log_id.index);
        let compacts = |applied: &Applied| applied.writes.iter().any(|write| matches!(write, Write::Compact(_)));
        if applied.iter().any(compacts) {
            self.compacted.notify_one();
        }
    }

    /// Counts applied entries and bytes, and requests a purge when the log has grown.
    fn note_growth(&self, entries: u64, bytes: u64) {
        let entries = self.applied_entries.fetch_add(entries, Ordering::Relaxed) + entries;
        let bytes = self.applied_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if entries > self.retention.snapshot_entries || bytes > self.retention.snapshot_bytes {
            self.applied_entries.store(0, Ordering::Relaxed);
            self.applied_bytes.store(0, Ordering::Relaxed);
            self.log_grown.notify_one();
        }
    }

    fn applied_state(&self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let (position, membership) = self.keyspace.applied().map_err(io::Error::other)?;
        let membership = match membership {
            Some(bytes) => wire::decode(&bytes).map_err(io::Error::other)?,
            None => StoredMembership::default(),
        };
        Ok((position.as_ref().map(log_id), membership))
    }

    /// A snapshot without files: the keyspace itself.
    fn make_durable(&self) -> Result<SnapshotOf<TypeConfig, SnapshotData>, io::Error> {
        self.space_waiters.check_simulated_full()?;
        let (last_log_id, last_membership) = self.applied_state()?;
        self.keyspace.make_durable().map_err(disk_error)?;
        let meta = SnapshotMeta { last_log_id, last_membership };
        Ok(Snapshot { meta, snapshot: SnapshotData(None) })
    }

    /// A snapshot with checkpoint files, of the currently applied state. Applying continues meanwhile.
    pub async fn snapshot_to_send(self: &Arc<Self>) -> Result<SnapshotOf<TypeConfig, SnapshotData>, io::Error> {
        let attempt = || {
            let machine = self.clone();
            async move { blocking(move || machine.checkpoint()).await? }
        };
        self.space_waiters.wait_for_space(attempt).await
    }

    fn checkpoint(&self) -> Result<SnapshotOf<TypeConfig, SnapshotData>, io::Error> {
        self.space_waiters.check_simulated_full()?;
        create_private_dirs(&self.snapshots_dir)?;
        let dir = TemporaryDir(self.next_snapshot_dir("checkpoint"));
        let checkpoint = self.keyspace.checkpoint(&dir.0).map_err(disk_error)?;
        let last_membership = match &checkpoint.membership {
            Some(bytes) => wire::decode(bytes).map_err(io::Error::other)?,
            None => StoredMembership::default(),
        };
        let meta = SnapshotMeta { last_log_id: checkpoint.position.as_ref().map(log_id), last_membership };
        Ok(Snapshot { meta, snapshot: SnapshotData(Some(Arc::new(SnapshotFiles { dir, checkpoint }))) })
    }

    /// A directory name that was not used since the start.
    pub fn next_snapshot_dir(&self, kind: &str) -> PathBuf {
        let number = self.snapshot_number.fetch_add(1, Ordering::Relaxed);
        self.snapshots_dir.join(format!("{kind}-{number}"))
    }

    fn install(&self, files: &SnapshotFiles) -> Result<(), io::Error> {
        self.space_waiters.check_simulated_full()?;
        self.keyspace.install_checkpoint(&files.dir.0, &files.checkpoint).map_err(disk_error)?;
        let view = self.keyspace.view();
        let revision = view.current_revision();
        self.publish_cluster_members()?;
        self.feed.change_events(|events| events.reset(revision));
        self.feed.publish(revision, view.position().map_or(0, |position| position.index));
        self.compacted.notify_one();
        Ok(())
    }
}

/// Groups the commands' outcomes by entry.
fn outcomes(entries: &[Entry], applied: Vec<Applied>) -> Vec<Outcomes> {
    let mut results = applied.into_iter().map(|applied| applied.result);
    entries.iter().map(|entry| Outcomes(results.by_ref().take(commands(entry).count()).collect())).collect()
}

pub(crate) fn commands(entry: &Entry) -> impl Iterator<Item = &Command> {
    let commands: &[Command] = match &entry.payload {
        EntryPayload::Normal(batch) => &batch.0,
        EntryPayload::Blank | EntryPayload::Membership(_) => &[],
    };
    commands.iter()
}

/// Whether an entry must be the last of its commit. A membership's accompanying writes must precede later entries, or
/// members that batch differently would diverge. A consistency check must mark the view right after its entry.
fn ends_commit(entry: &Entry) -> bool {
    matches!(entry.payload, EntryPayload::Membership(_)) || chooses_comparison(entry)
}

fn chooses_comparison(entry: &Entry) -> bool {
    commands(entry)
        .any(|command| matches!(command, Command::SetClusterRecord { name, .. } if name == COMPARISON_RECORD))
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        self.0.applied_state()
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut more = true;
        while more {
            let mut chunk = Vec::new();
            let mut responders = Vec::new();
            let mut count = 0;
            let mut bytes = 0;
            more = false;

            while let Some(item) = entries.next().await {
                let (entry, responder) = item?;
                count += commands(&entry).count();
                bytes += wire::entry_weight_bytes(&entry) as u64;
                let is_last = count >= COMMIT_COMMANDS_MAX || ends_commit(&entry);
                chunk.push(entry);
                responders.push(responder);
                if is_last {
                    more = true;
                    break;
                }
            }

            let machine = self.0.clone();
            let wanted = responders.iter().any(Option::is_some);
            machine.note_growth(chunk.len() as u64, bytes);

            let is_short = count <= AT_ONCE_COMMANDS_MAX && bytes <= AT_ONCE_BYTES_MAX;
            let at_once = || machine.timed(|| machine.commit_at_once(&chunk, wanted));
            let outcomes = match is_short.then(at_once).flatten() {
                Some(outcomes) => outcomes,
                None => {
                    let chunk = Arc::new(chunk);
                    let attempt = || {
                        let machine = machine.clone();
                        let chunk = chunk.clone();
                        async move { blocking(move || machine.timed(|| machine.commit(&chunk, wanted))).await? }
                    };
                    machine.space_waiters.wait_for_space(attempt).await?
                }
            };

            for (responder, outcomes) in responders.into_iter().zip(outcomes) {
                if let Some(responder) = responder {
                    responder.send(outcomes);
                }
            }
        }

        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotData) -> Result<(), io::Error> {
        let Some(files) = snapshot.0 else {
            return Err(io::Error::other("the snapshot has no files"));
        };

        // Record the floor first: after a crash before the purge, the log may lack entries that the snapshot covers.
        let (tx, rx) = oneshot::channel();
        let floor = meta.last_log_id.map_or(0, |id| id.index);
        self.0.log.set_floor(floor, move |result| {
            if tx.send(result).is_err() {
                tracing::debug!("log floor update completed with no waiter");
            }
        })?;
        rx.await.map_err(io::Error::other)??;

        let attempt = || {
            let machine = self.0.clone();
            let files = files.clone();
            async move { blocking(move || machine.install(&files)).await? }
        };
        let _installing = self.0.counts.snapshots_installing.hold();
        self.0.space_waiters.wait_for_space(attempt).await
    }

    /// The snapshot's metadata, without files; the sender creates those ([`Machine::snapshot_to_send`]). openraft
    /// requests a snapshot before it knows whether the peer is reachable, twice a second while it is not, and applies
    /// nothing meanwhile.
    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf<TypeConfig, SnapshotData>>, io::Error> {
        if !self.0.running.load(Ordering::Acquire) {
            return Ok(None);
        }
        let (last_log_id, last_membership) = self.0.applied_state()?;
        let meta = SnapshotMeta { last_log_id, last_membership };
        Ok(last_log_id.map(|_| Snapshot { meta, snapshot: SnapshotData(None) }))
    }
}

impl RaftSnapshotBuilder<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;

    /// The keyspace is its own snapshot once it is durable; a checkpoint is made when a follower needs one.
    async fn build_snapshot(&mut self) -> Result<SnapshotOf<TypeConfig, SnapshotData>, io::Error> {
        let attempt = || {
            let machine = self.0.clone();
            async move { blocking(move || machine.make_durable()).await? }
        };
        self.0.space_waiters.wait_for_space(attempt).await
    }
}
