//! Parsed copies of the cached objects that admission reads for every request: a Namespace, a ServiceAccount.

use crate::cache::Entry;
use crate::registry::ServedResource;
use quick_cache::sync::Cache;
use serde_json::Value;
use std::sync::Arc;
use xebec_api::codec;

/// Objects that are kept, and the largest one, in encoded bytes.
const OBJECTS_MAX: usize = 256;
const OBJECT_BYTES_MAX: usize = 16 * 1024;
/// The bulk of a pod and of a Node, which only built-in plugins look up. None of those reads these fields.
const UNREAD: [&str; 5] = ["managedFields", "conditions", "containerStatuses", "images", "nodeInfo"];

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

        let object = Arc::new(read(served, entry));
        if entry.size_bytes() <= OBJECT_BYTES_MAX {
            self.0.insert(address, (Arc::clone(entry), Arc::clone(&object)));
        }
        object
    }
}

/// Each pod's start looks up its Node for the binding, and the pod for the token.
fn read(served: &ServedResource, entry: &Entry) -> Value {
    if served.descriptor.is("", "Pod") || served.descriptor.is("", "Node") {
        entry.partial_value(|bytes| codec::decode_without(bytes, &UNREAD))
    } else {
        served.read(entry)
    }
}
