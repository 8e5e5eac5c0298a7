//! A cached object, and a change of one.

use super::IndexKey;
use super::conversion::Conversions;
use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use xebec_api::codec;

/// Reads a stored value of this key (behind the prefix) and revision.
pub type Decode = Arc<dyn Fn(&str, &Bytes, i64) -> Result<Entry, String> + Send + Sync>;

/// One object, encoded once for all its readers.
#[derive(Debug)]
pub struct Entry {
    /// Revision of the last change, which is its resourceVersion.
    pub revision: i64,
    /// Labels, for selectors.
    pub labels: Map<String, Value>,
    /// The selectable fields that are not empty.
    pub fields: BTreeMap<String, String>,
    /// The object as JSON, without `apiVersion` and `kind`, which depend on the version that is asked for.
    pub json: Bytes,
    /// The CRC-32C of the stored bytes.
    checksum: u32,
    /// The `apiVersion` that a custom resource is stored in; `None` for other objects and for conversions.
    pub api_version: Option<Box<str>>,
    /// The object in other versions, if a webhook converts it.
    pub conversions: Conversions,
    /// The object in its protobuf envelope, made when first asked for; `None` inside: it has none.
    protobuf: OnceLock<Option<Bytes>>,
    /// The encoding for the served version that was last asked for, with that version's number.
    form: Mutex<Option<(u64, Bytes)>>,
}

impl Entry {
    /// An entry of these parts.
    pub fn new(revision: i64, labels: Map<String, Value>, mut fields: BTreeMap<String, String>, json: Bytes) -> Self {
        fields.retain(|_, value| !value.is_empty());
        Self {
            revision,
            labels,
            fields,
            json,
            checksum: 0,
            api_version: None,
            conversions: Conversions::default(),
            protobuf: OnceLock::new(),
            form: Mutex::new(None),
        }
    }

    /// Records the stored bytes that it was read from, and their form with a resourceVersion if they are protobuf.
    #[must_use]
    pub fn read_from(self, stored: &[u8], protobuf: Option<Vec<u8>>) -> Self {
        Self { checksum: crc32c::crc32c(stored), ..self.with_protobuf(protobuf) }
    }

    fn with_protobuf(self, protobuf: Option<Vec<u8>>) -> Self {
        Self { protobuf: protobuf.map_or_else(OnceLock::new, |bytes| Some(bytes.into()).into()), ..self }
    }

    /// Whether it was read from this value. The revision alone may have been reused after a restore.
    pub fn is_of(&self, kv: &crate::store::Kv) -> bool {
        self.revision == kv.mod_revision && self.checksum == crc32c::crc32c(&kv.value)
    }

    /// The object's `metadata` as JSON.
    pub fn metadata_json(&self) -> &str {
        #[derive(serde::Deserialize)]
        struct Object<'a> {
            #[serde(borrow)]
            metadata: &'a serde_json::value::RawValue,
        }
        serde_json::from_slice::<Object<'_>>(&self.json).map_or("{}", |object| object.metadata.get())
    }

    /// What `decode` reads of the object's protobuf; the whole object if it has none, or if that fails.
    pub fn partial_value(&self, decode: impl FnOnce(&[u8]) -> Result<Value, codec::Error>) -> Value {
        self.known_protobuf().and_then(|bytes| decode(bytes).ok()).unwrap_or_else(|| self.value())
    }

    /// The size that it counts for: protobuf, where there is any, is a little smaller than JSON.
    pub(super) fn size_bytes(&self) -> usize {
        2 * self.json.len()
    }

    /// The object as data, without `apiVersion` and `kind`.
    pub fn value(&self) -> Value {
        codec::decode_stored_json(&self.json).unwrap_or(Value::Null)
    }

    /// The object in protobuf, if that needs no encoding.
    pub fn known_protobuf(&self) -> Option<&Bytes> {
        self.protobuf.get()?.as_ref()
    }

    /// The object in protobuf, encoded by `encode` the first time.
    pub fn protobuf(&self, encode: impl FnOnce(&Self) -> Option<Bytes>) -> Option<Bytes> {
        self.protobuf.get_or_init(|| encode(self)).clone()
    }

    /// The encoding for the served version with this number; `encode` runs unless it was also the last one asked for.
    pub fn form(&self, number: u64, encode: impl FnOnce(&Self) -> Bytes) -> Bytes {
        if let Some((known, bytes)) = &*self.form.lock()
            && *known == number
        {
            return bytes.clone();
        }
        let encoded = encode(self);
        // Most objects are served as they are stored, and then share those bytes.
        let bytes = if encoded == self.json { self.json.clone() } else { encoded };
        *self.form.lock() = Some((number, bytes.clone()));
        bytes
    }

    /// The object with the revision of its deletion as resourceVersion, as in upstream's DELETED events.
    fn at_revision(&self, revision: i64) -> Self {
        let mut value = self.value();
        if let Some(metadata) = value.get_mut("metadata").and_then(Value::as_object_mut) {
            metadata.insert("resourceVersion".into(), Value::String(revision.to_string()));
        }
        let json = serde_json::to_vec(&value).map_or_else(|_| self.json.clone(), Bytes::from);
        let protobuf =
            self.known_protobuf().and_then(|old| codec::set_resource_version(old, revision.unsigned_abs()).ok());
        Self::new(revision, self.labels.clone(), self.fields.clone(), json).with_protobuf(protobuf)
    }
}

/// One change.
#[derive(Debug)]
pub struct Event {
    /// Its revision.
    pub revision: i64,
    /// Key behind the prefix.
    pub key: Arc<str>,
    /// The object after the change; `None`: deleted.
    pub current: Option<Arc<Entry>>,
    /// The object before the change.
    pub previous: Option<Arc<Entry>>,
    gone: OnceLock<Option<Arc<Entry>>>,
}

impl Event {
    /// A change of the object at `key`.
    pub fn new(revision: i64, key: Arc<str>, current: Option<Arc<Entry>>, previous: Option<Arc<Entry>>) -> Self {
        Self { revision, key, current, previous, gone: OnceLock::new() }
    }

    /// What a DELETED event of this change shows: the former object at the revision of the change.
    pub fn gone(&self) -> Option<Arc<Entry>> {
        let make = || self.previous.as_ref().map(|entry| Arc::new(entry.at_revision(self.revision)));
        self.gone.get_or_init(make).clone()
    }

    /// What watchers may know the object by, before or after the change.
    pub(super) fn index_keys(&self) -> impl Iterator<Item = IndexKey> {
        let content = self.previous.iter().chain(&self.current).flat_map(|entry| IndexKey::of_content(entry));
        content.chain(IndexKey::of_place(&self.key))
    }

    /// The size that the event counts for in the window and in a batch; it never changes.
    pub(super) fn size_bytes(&self) -> usize {
        let object = self.current.as_ref().or(self.previous.as_ref());
        object.map_or(0, |entry| entry.size_bytes()) + self.key.len() + EVENT_OVERHEAD_BYTES
    }
}

const EVENT_OVERHEAD_BYTES: usize = 256;
