//! Non-blocking reads from memory. They cover most of a cluster's steady-state writes.

use std::cell::Cell;
use std::ops::ControlFlow;

use bytes::Bytes;
use rocksdb::{ErrorKind, ReadOptions, ReadTier};
use xebec_store_core::auth::AuthState;
use xebec_store_core::{Alarm, ClusterTime, KeyRange, KeyValue, Lease, LeaseId, ReadView, Revision, ViewError, Visit};

use crate::encoding::{self, CurrentValue, Malformed};
use crate::options::Column;
use crate::{DiskError, View};

/// Read budget in bytes, since a transaction may compare a large value many times.
const READ_BYTES_MAX: usize = 1024 * 1024;

/// A [`View`] that reads a bounded amount from memory and fails everything else with [`DiskError::WouldWait`].
pub struct CacheOnlyView<'v> {
    view: &'v View,
    read_bytes: Cell<usize>,
}

impl View {
    /// A non-blocking version of this view.
    pub fn cache_only(&self) -> CacheOnlyView<'_> {
        CacheOnlyView { view: self, read_bytes: Cell::new(0) }
    }
}

impl CacheOnlyView<'_> {
    fn read<T>(
        &self,
        column: Column,
        key: &[u8],
        parse: impl FnOnce(&[u8]) -> Result<T, Malformed>,
    ) -> Result<Option<T>, DiskError> {
        let database = self.view.database();
        let mut options = ReadOptions::default();
        options.set_snapshot(self.view.snapshot());
        options.set_read_tier(ReadTier::BlockCache);
        match database.db().get_pinned_cf_opt(database.column(column), key, &options) {
            Ok(found) => found.map(|found| parse(&found)).transpose().map_err(|Malformed| database.malformed(column)),
            Err(error) if error.kind() == ErrorKind::Incomplete => Err(DiskError::WouldWait),
            Err(error) => Err(database.error(error)),
        }
    }

    fn live(&self, key: &[u8]) -> Result<Option<KeyValue>, DiskError> {
        if let Some(kv) = self.view.database().value_cache().get(key, self.current_revision()) {
            return Ok(Some(kv));
        }

        let parse = |found: &[u8]| {
            let current = encoding::parse_current(found)?;
            let CurrentValue::AtHand(value) = current.value else { return Ok(None) };
            let value = Bytes::copy_from_slice(value);
            encoding::parse_version(Bytes::copy_from_slice(key), current.header, |_| value).map(Some)
        };
        match self.read(Column::Current, key, parse)? {
            Some(Some(kv)) => Ok(Some(kv)),
            // The value is stored in `by_revision`.
            Some(None) => Err(DiskError::WouldWait),
            None => Ok(None),
        }
    }
}

fn would_wait<T>() -> Result<T, ViewError> {
    Err(DiskError::WouldWait.into())
}

impl ReadView for CacheOnlyView<'_> {
    fn current_revision(&self) -> Revision {
        self.view.current_revision()
    }

    fn compacted_revision(&self) -> Revision {
        self.view.compacted_revision()
    }

    fn get(&self, key: &[u8], at: Revision) -> Result<Option<KeyValue>, ViewError> {
        if at < self.current_revision() || self.read_bytes.get() > READ_BYTES_MAX {
            return would_wait();
        }
        let found = self.live(key)?;
        self.read_bytes.set(self.read_bytes.get() + found.as_ref().map_or(0, KeyValue::weight_bytes));
        Ok(found)
    }

    fn prefetch(&self, keys: &[&[u8]]) {
        self.view.prefetch(keys);
    }

    fn scan(&self, range: &KeyRange, at: Revision, visit: &mut Visit<'_>) -> Result<(), ViewError> {
        let KeyRange::Key(key) = range else { return would_wait() };
        if let Some(kv) = self.get(key, at)? {
            // A single key: there is no scan to stop.
            let (ControlFlow::Continue(()) | ControlFlow::Break(())) = visit(kv);
        }
        Ok(())
    }

    fn lease(&self, id: LeaseId) -> Result<Option<Lease>, ViewError> {
        let key = encoding::lease_key(id);
        Ok(self.read(Column::Leases, &key, |found| encoding::parse_lease(&key, found))?)
    }

    fn lease_keys(&self, _id: LeaseId) -> Result<Vec<Bytes>, ViewError> {
        would_wait()
    }

    fn leases(&self) -> Result<Vec<Lease>, ViewError> {
        would_wait()
    }

    fn cluster_time(&self) -> ClusterTime {
        self.view.cluster_time()
    }

    fn alarms(&self) -> Vec<Alarm> {
        self.view.alarms()
    }

    fn auth(&self) -> &AuthState {
        self.view.auth()
    }

    fn cluster_record(&self, _name: &str) -> Result<Option<Bytes>, ViewError> {
        would_wait()
    }

    fn cluster_records(&self, _prefix: &str) -> Result<Vec<(String, Bytes)>, ViewError> {
        would_wait()
    }
}
