//! Keyspace size. Live bytes are counted with every change, because RocksDB's estimate omits tables that overlap others
//! (`VersionStorageInfo::EstimateLiveDataSize`), as new tables always do, and reported a third of the true size.

use serde::{Deserialize, Serialize};
use xebec_store_core::Revision;

use crate::encoding::{self, CHANGE_HEADER_BYTES, RECORD_HEADER_BYTES};
use crate::{DiskError, Keyspace, View};

/// The size of the keyspace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sizes {
    /// The uncompressed size of all uncompacted versions (etcd `dbSizeInUse`).
    pub live_bytes: u64,
    /// Bytes of files (etcd `dbSize`).
    pub disk_bytes: u64,
    /// Live keys.
    pub keys: u64,
}

/// Live data, counted with every change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Held {
    /// Live keys.
    pub(crate) keys: u64,
    /// Bytes of versions and changes in all column families, excluding small records such as leases and users.
    pub(crate) bytes: u64,
}

impl Held {
    /// Accounts for a put, of a new or an existing key.
    pub(crate) fn add_put(&mut self, key: &[u8], value_bytes: usize, is_new: bool) {
        self.keys += u64::from(is_new);
        self.bytes += version_bytes(key, value_bytes) + change_bytes(key);
    }

    /// Accounts for a deletion. In an imported history the key may have no version left.
    pub(crate) fn add_delete(&mut self, key: &[u8], was_there: bool) {
        self.keys = self.keys.saturating_sub(u64::from(was_there));
        self.bytes += change_bytes(key);
    }
}

impl View {
    /// The uncompressed size of all uncompacted versions. Constant time.
    pub fn live_bytes(&self) -> u64 {
        self.state().held.bytes
    }
}

/// The size of a live or historical version.
pub(crate) fn version_bytes(key: &[u8], value_bytes: usize) -> u64 {
    (key.len() + RECORD_HEADER_BYTES + value_bytes) as u64
}

/// Bytes of an entry of `by_revision`.
pub(crate) fn change_bytes(key: &[u8]) -> u64 {
    (encoding::revision_key(Revision(0), 0).len() + CHANGE_HEADER_BYTES + key.len()) as u64
}

impl Keyspace {
    /// Measures the keyspace.
    ///
    /// # Errors
    /// If the directory cannot be read.
    pub fn sizes(&self) -> Result<Sizes, DiskError> {
        let view = self.view();
        let Held { keys, bytes } = view.state().held;
        Ok(Sizes { live_bytes: bytes, disk_bytes: view.database().disk_bytes()?, keys })
    }
}
