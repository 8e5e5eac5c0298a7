//! Parsed copies of the cached objects that admission reads for every request: a Namespace, a ServiceAccount.

use crate::cache::Entry;
use crate::registry::ServedResource;
use quick_cache::sync::Cache;
use serde_json::Value;
use std::sync::Arc;

/// Objects that are kept, and the largest one, in encoded bytes.
const OBJECTS_MAX: usize = 256;
const OBJECT_BYTES_MAX: usize = 16 * 1024;

/// Objects by the address of their entry, which is held so that no other gets that address. An entry never changes.
pub struct ParsedObjects(Cache<usize, (Arc<Entry>, Arc<Value>)>);

impl Default for ParsedObjects {
    fn default() -> Self {
        Self(Cache::new(OBJECTS_MAX))
    }
}

impl ParsedObjects {
    /// The object of an entry; `served` is its resource in the storage version.
    pub fn get(&self, served: &ServedResource, entry: &Arc<Entry>) -> Arc<Value> {
        let address = Arc::as_ptr(entry).addr();
        if let Some((_, object)) = self.0.get(&address) {
            return object;
        }

        let object = Arc::new(served.read(entry));
        if entry.size_bytes() <= OBJECT_BYTES_MAX {
            self.0.insert(address, (Arc::clone(entry), Arc::clone(&object)));
        }
        object
    }
}
