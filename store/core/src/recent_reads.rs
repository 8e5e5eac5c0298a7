//! The last point reads of a batch of commands.
//!
//! A transaction reads its key for the compare and again for the put, and those of an API server all compare the same few other
//! keys. A read of the keyspace copies the value, and for an absent key looks into every table.

use std::{cell::RefCell, collections::VecDeque};

use bytes::Bytes;

use crate::{KeyValue, ReadView, ViewError};

const KEYS_MAX: usize = 8;
/// A larger value is read each time, so that it counts against a view's limit on the bytes read.
const VALUE_BYTES_MAX: usize = 16 * 1024;

/// Keys and their current versions in one view, the last one used first.
#[derive(Default)]
pub(crate) struct RecentReads(RefCell<VecDeque<(Bytes, Option<KeyValue>)>>);

impl RecentReads {
    /// The current version of `key` in `view`, which must be the same in each call.
    pub(crate) fn get(&self, view: &dyn ReadView, key: &[u8]) -> Result<Option<KeyValue>, ViewError> {
        let mut recent = self.0.borrow_mut();
        let known = recent.iter().position(|(known, _)| known == key).and_then(|index| recent.remove(index));
        let (key, version) = match known {
            Some(known) => known,
            None => match view.get(key, view.current_revision())? {
                Some(large) if large.value.len() > VALUE_BYTES_MAX => return Ok(Some(large)),
                Some(version) => (version.key.clone(), Some(version)),
                None => (Bytes::copy_from_slice(key), None),
            },
        };

        recent.truncate(KEYS_MAX - 1);
        recent.push_front((key, version.clone()));
        Ok(version)
    }
}
