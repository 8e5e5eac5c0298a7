use std::ops::{ControlFlow, Deref};
use std::sync::Arc;

use bytes::Bytes;
use rocksdb::{DB, DBPinnableSlice, DBRawIteratorWithThreadMode, ReadOptions, SnapshotWithThreadMode};
use xebec_store_core::auth::AuthState;
use xebec_store_core::{
    Alarm, ClusterTime, KeyRange, KeyValue, Lease, LeaseId, LogPosition, ReadView, Revision, ViewError, Visit,
};

use crate::DiskError;
use crate::counts;
use crate::database::Database;
use crate::encoding::{self, Current, CurrentValue, Malformed};
use crate::options::Column;
use crate::scan;
use crate::state::{LOG_KEPT_NAME, MEMBERSHIP_NAME, RECORD_PREFIX, State};

/// A RocksDB snapshot together with its database.
struct OwnedSnapshot {
    // Declared first, so dropped first.
    snapshot: SnapshotWithThreadMode<'static, DB>,
    database: Arc<Database>,
}

impl OwnedSnapshot {
    fn new(database: Arc<Database>) -> OwnedSnapshot {
        let snapshot = database.db().snapshot();
        // SAFETY: the snapshot borrows the `DB` inside the `Database`, which lives on the heap behind an `Arc` and is
        // neither moved nor replaced before the last `Arc` is dropped. `database` holds one for as long as the
        // snapshot lives, and is dropped after it (field order). The extended lifetime never leaves this struct:
        // everything that is handed out borrows from `self`.
        let snapshot = unsafe {
            std::mem::transmute::<SnapshotWithThreadMode<'_, DB>, SnapshotWithThreadMode<'static, DB>>(snapshot)
        };
        OwnedSnapshot { snapshot, database }
    }
}

/// The keyspace at one commit. A view is cheap and blocks nothing, but pins superseded data on disk: do not hold it
/// longer than a request.
pub struct View {
    snapshot: OwnedSnapshot,
    state: State,
}

impl View {
    pub(crate) fn new(database: Arc<Database>, state: State) -> View {
        View { snapshot: OwnedSnapshot::new(database), state }
    }

    pub(crate) fn state(&self) -> &State {
        &self.state
    }

    pub(crate) fn database(&self) -> &Arc<Database> {
        &self.snapshot.database
    }

    pub(crate) fn snapshot(&self) -> &SnapshotWithThreadMode<'_, DB> {
        &self.snapshot.snapshot
    }

    /// The last log entry whose effects this view shows.
    pub fn position(&self) -> Option<LogPosition> {
        self.state.position
    }

    /// The membership that was last committed.
    ///
    /// # Errors
    /// [`DiskError`] if it cannot be read.
    pub fn membership(&self) -> Result<Option<Bytes>, DiskError> {
        Ok(self.read(Column::Meta, MEMBERSHIP_NAME)?.map(|bytes| Bytes::copy_from_slice(&bytes)))
    }

    /// See [`Keyspace::log_kept`](crate::Keyspace::log_kept).
    pub(crate) fn log_kept(&self) -> Result<u64, DiskError> {
        let Some(found) = self.read(Column::Meta, LOG_KEPT_NAME)? else {
            return Ok(0);
        };
        let index = found.as_ref().try_into().map_err(|_| self.database().malformed(Column::Meta))?;
        Ok(u64::from_be_bytes(index))
    }

    pub(crate) fn read(&self, column: Column, key: &[u8]) -> Result<Option<DBPinnableSlice<'_>>, DiskError> {
        let database = self.database().deref();
        self.snapshot.snapshot.get_pinned_cf(database.column(column), key).map_err(|error| database.error(error))
    }

    /// Looks up sorted keys in a batch. Every result pins its whole block in memory, so request few at a time.
    pub(crate) fn read_sorted<'k, K: AsRef<[u8]> + 'k>(
        &self,
        column: Column,
        keys: impl IntoIterator<Item = &'k K>,
    ) -> Result<Vec<Option<DBPinnableSlice<'_>>>, DiskError> {
        let database = self.database().deref();
        let mut options = ReadOptions::default();
        options.set_snapshot(&self.snapshot.snapshot);
        let found = database.db().batched_multi_get_cf_opt(database.column(column), keys, true, &options);
        found.into_iter().map(|found| found.map_err(|error| database.error(error))).collect()
    }

    pub(crate) fn iterate(&self, column: Column, upper: Option<Vec<u8>>) -> DBRawIteratorWithThreadMode<'_, DB> {
        let mut options = ReadOptions::default();
        if let Some(upper) = upper {
            options.set_iterate_upper_bound(upper);
        }
        self.snapshot.snapshot.raw_iterator_cf_opt(self.database().column(column), options)
    }

    /// An iterator for full scans: it bypasses the block cache and verifies every checksum.
    pub(crate) fn iterate_once(&self, column: Column) -> DBRawIteratorWithThreadMode<'_, DB> {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        options.set_verify_checksums(true);
        self.snapshot.snapshot.raw_iterator_cf_opt(self.database().column(column), options)
    }

    pub(crate) fn live(&self, key: &[u8]) -> Result<Option<KeyValue>, DiskError> {
        let found = self.read(Column::Current, key)?;
        found.map(|found| self.live_version(Bytes::copy_from_slice(key), &found, Bytes::copy_from_slice)).transpose()
    }

    /// The version that a `current` entry refers to, extracting the value with `copy`.
    pub(crate) fn live_version(
        &self,
        key: Bytes,
        found: &[u8],
        copy: impl FnOnce(&[u8]) -> Bytes,
    ) -> Result<KeyValue, DiskError> {
        let malformed = |Malformed| self.database().malformed(Column::Current);
        let Current { header, value } = encoding::parse_current(found).map_err(malformed)?;
        let value = match value {
            CurrentValue::AtHand(value) => copy(value),
            CurrentValue::ByRevision { sub, .. } => {
                let revision = encoding::parse_numbers(header).map_err(malformed)?.mod_revision;
                let value = self.put_at(&key, revision, sub, |_, change| Ok(copy(change.value())))?;
                value.ok_or_else(|| self.missing(&key, revision))?
            }
        };
        encoding::parse_version(key, header, |_| value).map_err(malformed)
    }

    pub(crate) fn version_at(&self, key: &[u8], at: Revision) -> Result<Option<KeyValue>, DiskError> {
        if let Some(kv) = self.database().value_cache().get(key, at.min(self.state.revision)) {
            return Ok(Some(kv));
        }
        let malformed = |Malformed| self.database().malformed(Column::Current);
        let found = self.read(Column::Current, key)?;
        let live = found.as_deref().map(encoding::parse_numbers).transpose().map_err(malformed)?;
        let is_present = at >= self.state.revision || live.is_some_and(|live| live.mod_revision <= at);
        if !is_present {
            return self.past_version(key, at, live);
        }
        found.map(|found| self.live_version(Bytes::copy_from_slice(key), &found, Bytes::copy_from_slice)).transpose()
    }

    fn keys_of_lease(&self, id: LeaseId) -> Result<Vec<Bytes>, DiskError> {
        let prefix = encoding::lease_key(id);
        // Without a bound, the iterator for a lease with no keys would scan over the tombstones of all recently expired
        // leases.
        let next = u64::from_be_bytes(prefix).checked_add(1).map(|next| next.to_be_bytes().to_vec());
        let mut iterator = self.iterate(Column::LeaseKeys, next);
        iterator.seek(prefix);
        let mut keys = Vec::new();
        while let Some(key) = iterator.key().and_then(|key| key.strip_prefix(&prefix)) {
            keys.push(Bytes::copy_from_slice(key));
            iterator.next();
        }
        self.database().finished(&iterator)?;
        Ok(keys)
    }

    fn all_leases(&self) -> Result<Vec<Lease>, DiskError> {
        let mut iterator = self.iterate(Column::Leases, None);
        iterator.seek_to_first();
        let mut leases = Vec::new();
        while let Some((key, value)) = iterator.item() {
            let lease = encoding::parse_lease(key, value).map_err(|_| self.database().malformed(Column::Leases))?;
            leases.push(lease);
            iterator.next();
        }
        self.database().finished(&iterator)?;
        leases.sort_by_key(|lease| (lease.deadline, lease.id));
        Ok(leases)
    }

    fn records(&self, prefix: &str) -> Result<Vec<(String, Bytes)>, DiskError> {
        let prefix = format!("{RECORD_PREFIX}{prefix}");
        let mut iterator = self.iterate(Column::Meta, None);
        iterator.seek(&prefix);
        let mut records = Vec::new();
        while let Some((key, value)) = iterator.item().filter(|(key, _)| key.starts_with(prefix.as_bytes())) {
            let name = std::str::from_utf8(&key[RECORD_PREFIX.len()..])
                .map_err(|_| self.database().malformed(Column::Meta))?;
            records.push((name.to_owned(), Bytes::copy_from_slice(value)));
            iterator.next();
        }
        self.database().finished(&iterator)?;
        Ok(records)
    }
}

impl ReadView for View {
    fn current_revision(&self) -> Revision {
        self.state.revision
    }

    fn compacted_revision(&self) -> Revision {
        self.state.compacted
    }

    fn get(&self, key: &[u8], at: Revision) -> Result<Option<KeyValue>, ViewError> {
        Ok(self.version_at(key, at)?)
    }

    fn prefetch(&self, keys: &[&[u8]]) {
        self.database().value_cache().prefetch(keys);
    }

    fn scan(&self, range: &KeyRange, at: Revision, visit: &mut Visit<'_>) -> Result<(), ViewError> {
        if let KeyRange::Key(key) = range {
            if let Some(kv) = self.version_at(key, at)? {
                // A single key: there is no scan to stop.
                let (ControlFlow::Continue(()) | ControlFlow::Break(())) = visit(kv);
            }
            return Ok(());
        }
        Ok(scan::scan(self, range, at, visit)?)
    }

    fn count(&self, range: &KeyRange, at: Revision) -> Result<u64, ViewError> {
        if let KeyRange::Key(key) = range {
            return Ok(u64::from(self.version_at(key, at)?.is_some()));
        }
        Ok(counts::count(self, range, at)?)
    }

    fn lease(&self, id: LeaseId) -> Result<Option<Lease>, ViewError> {
        let key = encoding::lease_key(id);
        let Some(found) = self.read(Column::Leases, &key)? else { return Ok(None) };
        let lease = encoding::parse_lease(&key, &found).map_err(|_| self.database().malformed(Column::Leases))?;
        Ok(Some(lease))
    }

    fn lease_keys(&self, id: LeaseId) -> Result<Vec<Bytes>, ViewError> {
        Ok(self.keys_of_lease(id)?)
    }

    fn leases(&self) -> Result<Vec<Lease>, ViewError> {
        Ok(self.all_leases()?)
    }

    fn cluster_time(&self) -> ClusterTime {
        self.state.cluster_time
    }

    fn alarms(&self) -> Vec<Alarm> {
        self.state.alarms.clone()
    }

    fn auth(&self) -> &AuthState {
        &self.state.auth
    }

    fn cluster_record(&self, name: &str) -> Result<Option<Bytes>, ViewError> {
        let key = format!("{RECORD_PREFIX}{name}");
        Ok(self.read(Column::Meta, key.as_bytes())?.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn cluster_records(&self, prefix: &str) -> Result<Vec<(String, Bytes)>, ViewError> {
        Ok(self.records(prefix)?)
    }
}
