use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use xebec_store_core::{KeyValue, LogPosition, ReadView, Revision, Write};

use crate::batch::Batch;
use crate::state::Cleaning;
use crate::{DiskError, Keyspace};

/// Bytes of versions per write batch.
const BATCH_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The approximate overhead of a write beyond its key and value.
const FIXED_BYTES: usize = 128;

/// Imports a history into an empty keyspace, in revision order. Nothing is valid until [`Loader::finish`].
pub struct Loader {
    keyspace: Keyspace,
    writes: Vec<Write>,
    bytes: usize,
    /// The live versions of the keys that `writes` changes.
    latest: HashMap<Bytes, Option<KeyValue>>,
    revision: Revision,
}

/// The final state of an imported keyspace.
#[derive(Clone, Debug)]
pub struct Loaded<'m> {
    /// Its log position.
    pub position: LogPosition,
    /// The membership in it.
    pub membership: &'m [u8],
    /// Its revision, if above the last version's.
    pub revision: Revision,
    /// Its compacted revision.
    pub compacted: Revision,
    /// The compact revision up to which old versions are removed.
    pub cleaned: Revision,
}

impl Loader {
    /// Starts an import into a new keyspace.
    pub fn new(keyspace: Keyspace) -> Loader {
        Loader { keyspace, writes: Vec::new(), bytes: 0, latest: HashMap::new(), revision: Revision::EMPTY }
    }

    /// The revision of the last version so far.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Adds a version. Older versions of its key must have been added, unless they were compacted.
    ///
    /// # Errors
    /// On an I/O error.
    pub fn put(&mut self, sub: u32, kv: KeyValue) -> Result<(), DiskError> {
        // A key's first version has no predecessor to look up.
        let prev = if kv.version <= 1 { None } else { self.live(&kv.key)? };
        self.revision = self.revision.max(kv.mod_revision);
        self.latest.insert(kv.key.clone(), Some(kv.clone()));
        self.bytes += kv.key.len() + kv.value.len();
        self.add(Write::Put { sub, kv, prev })
    }

    /// Adds a deletion. For a compacted key, only the revision is kept.
    ///
    /// # Errors
    /// On an I/O error.
    pub fn delete(&mut self, revision: Revision, sub: u32, key: &Bytes) -> Result<(), DiskError> {
        self.revision = self.revision.max(revision);
        let prev = self.live(key)?;
        self.latest.insert(key.clone(), None);
        // Even without a previous version, the deletion at the compact revision is an event.
        let prev = prev.unwrap_or_else(|| KeyValue { key: key.clone(), ..KeyValue::default() });
        self.add(Write::Delete { revision, sub, prev })
    }

    /// Adds a write that has no revision, such as a lease, alarm or user.
    ///
    /// # Errors
    /// On an I/O error.
    pub fn add(&mut self, write: Write) -> Result<(), DiskError> {
        self.bytes += FIXED_BYTES;
        self.writes.push(write);
        if self.bytes < BATCH_BYTES_MAX { Ok(()) } else { self.flush() }
    }

    /// Completes the import and makes it durable.
    ///
    /// # Errors
    /// On an I/O error.
    pub fn finish(mut self, loaded: &Loaded<'_>) -> Result<(), DiskError> {
        self.flush()?;
        let view = self.keyspace.view();
        let mut batch = Batch::new(view.database(), view.state().clone());
        batch.set_membership(loaded.membership);
        let state = batch.state_mut();
        state.position = Some(loaded.position);
        state.revision = self.revision.max(loaded.revision).max(loaded.compacted);
        state.compacted = loaded.compacted;
        state.cleaning = Cleaning { done: loaded.cleaned, next_revision: loaded.cleaned, next_sub: 0 };
        let state = batch.write()?;
        self.keyspace.publish(Arc::clone(view.database()), state);
        self.keyspace.make_durable()?;
        Ok(())
    }

    fn live(&self, key: &Bytes) -> Result<Option<KeyValue>, DiskError> {
        match self.latest.get(key) {
            Some(known) => Ok(known.clone()),
            None => self.keyspace.view().live(key),
        }
    }

    fn flush(&mut self) -> Result<(), DiskError> {
        let view = self.keyspace.view();
        let mut batch = Batch::new(view.database(), view.state().clone());
        for write in &self.writes {
            batch.add_write(write);
        }
        batch.state_mut().revision = view.current_revision().max(self.revision);
        let state = batch.write()?;
        self.keyspace.publish(Arc::clone(view.database()), state);
        self.writes.clear();
        self.latest.clear();
        self.bytes = 0;
        Ok(())
    }
}
