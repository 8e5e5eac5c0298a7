use std::collections::VecDeque;
use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Waker;

use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use rocksdb::ReadTier;
use xebec_failpoints::{Failpoint, is_enabled};
use xebec_store_core::{Applied, LogPosition, Revision};

use crate::auth;
use crate::batch::Batch;
use crate::database::{Database, verify_tables};
use crate::manifest;
use crate::marker::{DATABASE_PREFIX, MARKER_NAME, Marker, Tables, sync_dir};
use crate::options::Options;
use crate::state::State;
use crate::{DiskError, HashKv, View};

/// The on-disk keyspace. All methods take `&self`; writers are serialized and readers never wait.
///
/// Every method except [`Keyspace::view`], [`Keyspace::applied`], [`Keyspace::durable_position`], [`Keyspace::damage`]
/// and [`Keyspace::poll_uncounted`] may block on the disk.
pub struct Keyspace {
    pub(crate) dir: PathBuf,
    pub(crate) options: Options,
    /// Serializes writers.
    pub(crate) writer: Mutex<()>,
    /// The latest commit. Published by the writer, so that readers share one snapshot and see whole commits only.
    pub(crate) published: ArcSwap<View>,
    pub(crate) marker: Mutex<Marker>,
    /// The newest hashes of the history.
    pub(crate) hashes: Mutex<VecDeque<HashKv>>,
    /// The digests after the newest revisions, in order.
    pub(crate) digests: Mutex<VecDeque<(Revision, u64)>>,
    /// The commit to compare with other members.
    pub(crate) marked: Mutex<Option<Arc<View>>>,
    /// The waker of the task that counts keys.
    pub(crate) counting: Mutex<Option<Waker>>,
    /// The last reported flushed index of the local Raft log.
    log_kept: AtomicU64,
    /// Versions and tombstones removed by compaction since startup.
    pub(crate) removed: AtomicU64,
}

impl Keyspace {
    /// Opens the keyspace in `dir`, or creates an empty one if `dir` is empty or missing.
    ///
    /// # Errors
    /// [`DiskError::Corrupt`] names the file that is corrupt, truncated or missing; nothing is repaired or reset. Also
    /// [`DiskError::Locked`], [`DiskError::Format`] and [`DiskError::OtherCluster`].
    pub fn open(dir: &Path, options: Options) -> Result<Keyspace, DiskError> {
        // RocksDB creates world-readable files, so this directory's mode is what protects them.
        fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(DiskError::io(dir))?;
        if let Some(parent) = dir.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            // Synced files are lost if the directory's own entry is not durable.
            sync_dir(parent)?;
        }

        let marker = match Marker::read(dir)? {
            Some(marker) => marker,
            None => begin(dir)?,
        };

        let database_dir = marker.database_dir(dir);
        let database = match &marker.manifest {
            None => create(&database_dir, &options)?,
            Some(recorded) => {
                require_dir(&database_dir)?;
                manifest::check(&database_dir, recorded)?;
                verify_tables(&database_dir, &marker.tables, options.verify_bytes_max)?;
                Database::open(&database_dir, false, &options)
                    .map_err(|error| add_suspect_files(error, &database_dir, &marker.tables))?
            }
        };

        let mut state = check_state(&database, &marker, &options)?;
        if is_enabled(Failpoint::ReuseRevision) && marker.manifest.is_some() && state.revision > state.compacted {
            state.revision.0 -= 1;
        }

        if database.disk_bytes()? <= options.verify_bytes_max {
            database.verify()?;
        }

        remove_leftovers(dir, &database_dir)?;
        let database = Arc::new(database);
        let marker = record_durable(dir, &database, marker)?;

        Ok(Keyspace {
            dir: dir.to_owned(),
            options,
            writer: Mutex::new(()),
            published: ArcSwap::from_pointee(View::new(database, state)),
            marker: Mutex::new(marker),
            hashes: Mutex::default(),
            digests: Mutex::default(),
            marked: Mutex::default(),
            counting: Mutex::default(),
            log_kept: AtomicU64::new(0),
            removed: AtomicU64::new(0),
        })
    }

    /// The latest commit. Never blocks.
    pub fn view(&self) -> Arc<View> {
        self.published.load_full()
    }

    /// The last log entry that was committed here, and the last membership.
    ///
    /// # Errors
    /// If the membership cannot be read.
    pub fn applied(&self) -> Result<(Option<LogPosition>, Option<Bytes>), DiskError> {
        let view = self.view();
        Ok((view.position(), view.membership()?))
    }

    /// Atomically commits applied commands, the position of their last log entry and an optional membership. Entries
    /// without a command commit an empty list.
    ///
    /// Not synced: after a crash Raft replays the entries, provided that its log is kept after
    /// [`Keyspace::durable_position`].
    ///
    /// # Errors
    /// [`DiskError::OutOfOrder`] and [`DiskError::RevisionGap`] if the commands were not applied to the current state.
    /// After any error the member must stop applying.
    pub fn commit(
        &self,
        position: LogPosition,
        membership: Option<&[u8]>,
        applied: &[Applied],
    ) -> Result<(), DiskError> {
        self.commit_held(self.writer.lock(), position, membership, applied, true)
    }

    /// A non-blocking [`Keyspace::commit`].
    ///
    /// # Errors
    /// [`DiskError::WouldWait`] if it would wait for another commit or the disk; otherwise as [`Keyspace::commit`].
    pub fn commit_at_once(&self, position: LogPosition, applied: &[Applied]) -> Result<(), DiskError> {
        let writer = self.writer.try_lock().ok_or(DiskError::WouldWait)?;
        self.commit_held(writer, position, None, applied, false)
    }

    fn commit_held(
        &self,
        writer: MutexGuard<'_, ()>,
        position: LogPosition,
        membership: Option<&[u8]>,
        applied: &[Applied],
        waits: bool,
    ) -> Result<(), DiskError> {
        let before = self.view();
        if let Some(applied) = before.position().filter(|applied| applied.index >= position.index) {
            return Err(DiskError::OutOfOrder { position, applied });
        }

        let mut batch = Batch::new(before.database(), before.state().clone());
        for applied in applied {
            batch.add(applied)?;
        }
        if let Some(membership) = membership {
            batch.set_membership(membership);
        }
        batch.state_mut().position = Some(position);
        let digests = batch.take_digests();
        // Unapplied entries may still be truncated, so they prove nothing.
        batch.set_log_kept(self.log_kept.load(Ordering::Acquire).min(position.index));
        let state = batch.write_now(waits)?;

        // Before the view is published, so that no reader finds the cache or the index behind it.
        before.database().value_cache().observe(applied);
        let leaves_uncounted = before.database().count_index().observe(before.state().revision, applied);
        self.remember_digests(digests);
        self.publish(Arc::clone(before.database()), state);
        drop(writer);

        if leaves_uncounted {
            self.wake_counting();
        }
        Ok(())
    }

    /// Records the local Raft log's flushed index, which is stored with later commits. It must never exceed what is on
    /// disk.
    pub fn note_log_kept(&self, index: u64) {
        self.log_kept.store(index, Ordering::Release);
    }

    /// The last applied entry that the local Raft log had on disk at the last commit; 0 if unknown. A log that ends
    /// before it was truncated or replaced. After a checkpoint install and until the next commit, this is the sender's
    /// value and lies within the checkpoint.
    ///
    /// # Errors
    /// On a read error.
    pub fn log_kept(&self) -> Result<u64, DiskError> {
        self.view().log_kept()
    }

    /// The position up to which the keyspace survives any crash. Raft may purge its log only this far.
    pub fn durable_position(&self) -> Option<LogPosition> {
        self.marker.lock().promised
    }

    /// Flushes commits, so that [`Keyspace::durable_position`] reaches at least the position at the call, and returns
    /// it.
    ///
    /// # Errors
    /// On an I/O error; the durable position is then unchanged.
    pub fn make_durable(&self) -> Result<Option<LogPosition>, DiskError> {
        let view = self.view();
        view.database().flush()?;
        if self.options.compacts_inline {
            view.database().compact_inline()?;
        }
        let persisted = view.database().read_state(ReadTier::Persisted)?;
        let position = persisted.and_then(|state| state.position);
        let mut marker = self.marker.lock();
        if !Arc::ptr_eq(self.published.load().database(), view.database()) {
            // A checkpoint was installed meanwhile, with its own durable position.
            return Ok(marker.promised);
        }
        let promised = position.max(marker.promised);
        *marker = record_durable(&self.dir, view.database(), Marker { promised, ..marker.clone() })?;
        Ok(marker.promised)
    }

    pub(crate) fn publish(&self, database: Arc<Database>, state: State) {
        self.published.store(Arc::new(View::new(database, state)));
    }
}

impl Drop for Keyspace {
    /// Closes the database and records the checksums of new tables. After a crash only RocksDB checks those tables.
    fn drop(&mut self) {
        let view = self.view();
        // Flushes the memtables.
        view.database().db().cancel_all_background_work(true);
        let marker = self.marker.lock().clone();
        if let Err(error) = record_durable(&self.dir, view.database(), marker) {
            tracing::warn!(dir = %self.dir.display(), %error, "failed to record the keyspace's SST files on close");
        }
    }
}

/// Writes the first marker in an empty directory. It names no database yet, which identifies an interrupted creation.
fn begin(dir: &Path) -> Result<Marker, DiskError> {
    for entry in fs::read_dir(dir).map_err(DiskError::io(dir))? {
        let name = entry.map_err(DiskError::io(dir))?.file_name();
        if name.to_string_lossy().starts_with(DATABASE_PREFIX) {
            let reason = format!("the file is missing, but {} exists", name.to_string_lossy());
            return Err(DiskError::corrupt(dir.join(MARKER_NAME), None, reason));
        }
    }
    let marker = Marker { generation: 1, promised: None, manifest: None, tables: Tables::new() };
    marker.write(dir)?;
    Ok(marker)
}

/// Creates an empty database. Leftovers of an interrupted attempt hold no durable data and are removed.
fn create(database_dir: &Path, options: &Options) -> Result<Database, DiskError> {
    if database_dir.exists() {
        fs::remove_dir_all(database_dir).map_err(DiskError::io(database_dir))?;
    }
    let database = Database::open(database_dir, true, options)?;
    Batch::new(&database, State::empty(options.cluster_id)).write()?;
    database.flush()?;
    Ok(database)
}

/// RocksDB sometimes blames the manifest, which was already verified, for an unreadable table. The culprit is a table
/// without a recorded checksum, since the others were verified too.
fn add_suspect_files(error: DiskError, dir: &Path, recorded: &Tables) -> DiskError {
    let is_manifest =
        |file: &Path| file.file_name().is_some_and(|name| name.to_string_lossy().starts_with("MANIFEST-"));
    match error {
        DiskError::Corrupt { file, reason, .. } if is_manifest(&file) => {
            let entries = fs::read_dir(dir).into_iter().flatten().flatten();
            let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
            let mut suspects: Vec<_> =
                names.filter(|name| name.ends_with(".sst") && !recorded.contains_key(name)).collect();
            suspects.sort();
            match &suspects[..] {
                [] => DiskError::corrupt(file, None, reason),
                [only] => DiskError::corrupt(dir.join(only), None, reason),
                _ => DiskError::corrupt(dir, None, format!("one of {}: {reason}", suspects.join(", "))),
            }
        }
        error => error,
    }
}

fn require_dir(database_dir: &Path) -> Result<(), DiskError> {
    if database_dir.is_dir() { Ok(()) } else { Err(DiskError::corrupt(database_dir, None, "the directory is missing")) }
}

/// Returns the state if it is consistent with the marker.
pub(crate) fn check_state(database: &Database, marker: &Marker, options: &Options) -> Result<State, DiskError> {
    let Some(mut state) = database.read_state(ReadTier::All)? else {
        return Err(database.corrupt("the state record is missing"));
    };
    state.auth = Arc::new(auth::load(database)?);

    if options.cluster_id != 0 && state.cluster_id != 0 && state.cluster_id != options.cluster_id {
        return Err(DiskError::OtherCluster {
            dir: database.dir().to_owned(),
            found: state.cluster_id,
            expected: options.cluster_id,
        });
    }

    let index = |position: Option<LogPosition>| position.map_or(0, |position| position.index);
    if index(state.position) < index(marker.promised) {
        let manifest = database.dir().join(manifest::current_manifest(database.dir())?);
        let reason = format!(
            "describes the keyspace at log index {}, but index {} was durable",
            index(state.position),
            index(marker.promised)
        );
        return Err(DiskError::corrupt(manifest, None, reason));
    }
    Ok(state)
}

/// Records the current files in the marker, for its generation and durable position. Tables already in the marker are
/// not reread.
pub(crate) fn record_durable(dir: &Path, database: &Database, marker: Marker) -> Result<Marker, DiskError> {
    let name = manifest::current_manifest(database.dir())?;
    let path = database.dir().join(&name);
    let size = fs::metadata(&path).map_err(DiskError::io(&path))?.len();
    let tables = database.sum_tables(&marker.tables)?;
    let marker = Marker { manifest: Some((name, size)), tables, ..marker };
    marker.write(dir)?;
    Ok(marker)
}

/// Removes databases of other generations: replaced ones and interrupted snapshot installs.
fn remove_leftovers(dir: &Path, database_dir: &Path) -> Result<(), DiskError> {
    for entry in fs::read_dir(dir).map_err(DiskError::io(dir))? {
        let entry = entry.map_err(DiskError::io(dir))?;
        let path = entry.path();
        if entry.file_name().to_string_lossy().starts_with(DATABASE_PREFIX) && path != database_dir {
            fs::remove_dir_all(&path).map_err(DiskError::io(&path))?;
        }
    }
    sync_dir(dir)
}

/// Views and the keyspace are shared between threads freely.
const _: fn() = || {
    fn is_shared<T: Send + Sync + 'static>() {}
    is_shared::<Keyspace>();
    is_shared::<View>();
};
