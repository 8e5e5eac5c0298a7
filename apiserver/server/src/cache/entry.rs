//! A cached object, and a change of one.

use super::conversion::Conversions;
use super::packed::Packed;
use super::recent_json::RECENT_JSON;
use super::{IndexKey, NODE_NAME};
use crate::json::to_json;
use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, OnceLock, Weak};
use tokio::time::Instant;
use xebec_api::{codec, meta};
use xebec_apiserver_core::fields;

/// Label sets that are remembered, so that the objects of one template share theirs, and the labels of the largest.
const SHARED_LABEL_SETS_MAX: usize = 1024;
const SHARED_LABELS_MAX: usize = 32;

type Labels = Arc<Map<String, Value>>;

/// Reads a stored value of this key (behind the prefix) and revision.
pub type Decode = Arc<dyn Fn(&str, &Bytes, i64) -> Result<Entry, String> + Send + Sync>;

/// One object, in the form in which it is stored.
#[derive(Debug)]
pub struct Entry {
    /// Revision of the last change, which is its resourceVersion.
    pub revision: i64,
    /// Labels, for selectors.
    pub labels: Labels,
    /// The one selectable field that the index needs.
    node_name: Option<Box<str>>,
    /// The selectable fields; decoded from protobuf when a selector first names one.
    fields: OnceLock<BTreeMap<String, String>>,
    body: Body,
    /// The CRC-32C of the stored bytes.
    checksum: u32,
    /// The `apiVersion` that a custom resource is stored in; `None` for other objects and for conversions.
    pub api_version: Option<Box<str>>,
    /// The object in other versions, if a webhook converts it.
    pub conversions: Conversions,
    /// The encoding for the served version that was last asked for, with that version's number.
    form: Mutex<Option<(u64, Bytes)>>,
}

/// JSON lacks `apiVersion` and `kind`, which depend on the version that is asked for.
#[derive(Debug)]
enum Body {
    /// The envelope is known to be readable. Its JSON lives as long as [`RECENT_JSON`] keeps it.
    Protobuf { envelope: Packed, json: Mutex<Weak<Bytes>> },
    /// The envelope is made when first asked for; `None` inside: the object has none.
    Json { json: Bytes, envelope: OnceLock<Option<Bytes>> },
}

impl Entry {
    /// An entry of an object in JSON.
    pub fn new(revision: i64, labels: Map<String, Value>, fields: BTreeMap<String, String>, json: Bytes) -> Self {
        let node_name = fields.get(NODE_NAME).map(String::as_str);
        let entry = Self::of_body(revision, shared(labels), node_name, Body::Json { json, envelope: OnceLock::new() });
        Self { fields: fields.into(), ..entry }
    }

    /// An entry of an enveloped object that has its resourceVersion.
    pub fn of_protobuf(revision: i64, envelope: Bytes) -> Result<Self, codec::Error> {
        codec::check_readable(&envelope)?;
        let labels = match codec::decode_at(&envelope, &["metadata", "labels"])? {
            Value::Object(labels) => labels,
            _ => Map::new(),
        };
        let node_name = codec::decode_at(&envelope, &["spec", "nodeName"])?;

        let envelope = match template_of(&envelope)? {
            Some(template) => Packed::of_template(&template, envelope),
            None => Packed::Plain(envelope),
        };
        let body = Body::Protobuf { envelope, json: Mutex::default() };
        Ok(Self::of_body(revision, shared(labels), node_name.as_str(), body))
    }

    fn of_body(revision: i64, labels: Labels, node_name: Option<&str>, body: Body) -> Self {
        Self {
            revision,
            labels,
            node_name: node_name.filter(|name| !name.is_empty()).map(Box::from),
            fields: OnceLock::new(),
            body,
            checksum: 0,
            api_version: None,
            conversions: Conversions::default(),
            form: Mutex::new(None),
        }
    }

    /// Records the stored bytes that it was read from, and their form with a resourceVersion if they are protobuf.
    #[must_use]
    pub fn read_from(mut self, stored: &[u8], protobuf: Option<Bytes>) -> Self {
        self.checksum = crc32c::crc32c(stored);
        if let (Body::Json { envelope, .. }, Some(_)) = (&mut self.body, &protobuf) {
            *envelope = protobuf.into();
        }
        self
    }

    /// Whether it was read from this value. The revision alone may have been reused after a restore.
    pub fn is_of(&self, kv: &crate::store::Kv) -> bool {
        self.revision == kv.mod_revision && self.checksum == crc32c::crc32c(&kv.value)
    }

    /// The value of a selectable field, unless it is empty.
    pub fn field(&self, name: &str) -> Option<&str> {
        if name == NODE_NAME {
            return self.node_name.as_deref();
        }

        let decode = || {
            let envelope = &self.known_protobuf()?;
            let gvk = codec::decode_envelope(envelope).ok()?.gvk().ok()?;
            let outline = if gvk.kind == "PersistentVolume" {
                // Its source is an inline field, which an outline omits.
                codec::decode_without(envelope, &["managedFields"]).ok()?
            } else {
                // These two hold the only selectable fields below an object's second level.
                codec::decode_outline(envelope, &["podIPs", "pool"]).ok()?
            };
            let mut all = fields::of_stored(&gvk.group, &gvk.kind, &outline);
            all.retain(|_, value| !value.is_empty());
            Some(all)
        };
        let all = self.fields.get_or_init(|| decode().unwrap_or_default());
        all.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// The object as JSON, without `apiVersion` and `kind`.
    pub fn json(&self) -> Bytes {
        let (envelope, mut recent) = match &self.body {
            Body::Json { json, .. } => return json.clone(),
            Body::Protobuf { envelope, json } => (envelope, json.lock()),
        };
        if let Some(json) = recent.upgrade() {
            return Bytes::clone(&json);
        }

        let json = codec::protobuf_to_json(&envelope.bytes()).unwrap_or_else(|| to_json(&self.value()));
        let json = Bytes::from(json.into_boxed_slice());
        let kept = Arc::new(json.clone());
        *recent = Arc::downgrade(&kept);
        RECENT_JSON.lock().keep(kept, Instant::now());
        json
    }

    /// The object's `metadata` as JSON.
    pub fn metadata_json(&self) -> String {
        #[derive(serde::Deserialize)]
        struct Object<'a> {
            #[serde(borrow)]
            metadata: &'a serde_json::value::RawValue,
        }

        // All kinds have their metadata in the same field, and a decoder skips the fields that its type lacks.
        let partial = self.known_protobuf().and_then(|envelope| {
            let gvk = xebec_api::GroupVersionKind::new("meta.k8s.io", "v1", "PartialObjectMetadata");
            codec::protobuf_to_json(&codec::wrap(&gvk, codec::decode_envelope(&envelope).ok()?.raw))
        });
        let json = partial.map_or_else(|| self.json(), Bytes::from);
        serde_json::from_slice::<Object<'_>>(&json).map_or("{}", |object| object.metadata.get()).to_owned()
    }

    /// What `decode` reads of the object's protobuf; the whole object if it has none, or if that fails.
    pub fn partial_value(&self, decode: impl FnOnce(&[u8]) -> Result<Value, codec::Error>) -> Value {
        self.known_protobuf().and_then(|bytes| decode(&bytes).ok()).unwrap_or_else(|| self.value())
    }

    /// At least the scalars of the object's first two levels.
    pub fn outline(&self) -> Value {
        self.partial_value(|bytes| codec::decode_outline(bytes, &[]))
    }

    /// The size that it counts for. JSON counts twice, since a second encoding may join it.
    pub fn size_bytes(&self) -> usize {
        match &self.body {
            Body::Protobuf { envelope, .. } => envelope.len() + size_of::<Self>(),
            Body::Json { json, .. } => 2 * json.len(),
        }
    }

    /// The object as data, without `apiVersion` and `kind`.
    pub fn value(&self) -> Value {
        match &self.body {
            Body::Json { json, .. } => codec::decode_stored_json(json).unwrap_or(Value::Null),
            Body::Protobuf { envelope, .. } => {
                let mut object = codec::decode_any(&envelope.bytes()).unwrap_or(Value::Null);
                meta::remove(&mut object, &["apiVersion"]);
                meta::remove(&mut object, &["kind"]);
                object
            }
        }
    }

    /// The object in protobuf, if that needs no encoding.
    pub fn known_protobuf(&self) -> Option<Bytes> {
        match &self.body {
            Body::Protobuf { envelope, .. } => Some(envelope.bytes()),
            Body::Json { envelope, .. } => envelope.get()?.clone(),
        }
    }

    /// The object in protobuf, encoded by `encode` the first time.
    pub fn protobuf(&self, encode: impl FnOnce(&Self) -> Option<Bytes>) -> Option<Bytes> {
        match &self.body {
            Body::Protobuf { envelope, .. } => Some(envelope.bytes()),
            Body::Json { envelope, .. } => envelope.get_or_init(|| encode(self)).clone(),
        }
    }

    /// The encoding for the served version with this number; `encode` runs unless it was also the last one asked for.
    pub fn form(&self, number: u64, encode: impl FnOnce(&Self) -> Bytes) -> Bytes {
        if let Some((known, bytes)) = &*self.form.lock()
            && *known == number
        {
            return bytes.clone();
        }

        let encoded = encode(self);
        let bytes = match &self.body {
            // Most custom resources are served as they are stored, and then share those bytes.
            Body::Json { json, .. } if encoded == *json => json.clone(),
            _ => encoded,
        };
        *self.form.lock() = Some((number, bytes.clone()));
        bytes
    }

    /// The object with the revision of its deletion as resourceVersion, as in upstream's DELETED events.
    fn at_revision(&self, revision: i64) -> Self {
        let version = revision.unsigned_abs();
        let protobuf = self.known_protobuf().and_then(|old| codec::set_resource_version(&old, version).ok());

        let body = match (&self.body, protobuf.map(Bytes::from)) {
            (Body::Protobuf { .. }, Some(envelope)) => {
                Body::Protobuf { envelope: Packed::Plain(envelope), json: Mutex::default() }
            }
            (_, envelope) => {
                let mut value = self.value();
                if let Some(metadata) = value.get_mut("metadata").and_then(Value::as_object_mut) {
                    metadata.insert("resourceVersion".into(), version.to_string().into());
                }
                let envelope = envelope.map_or_else(OnceLock::new, |bytes| Some(bytes).into());
                Body::Json { json: to_json(&value).into(), envelope }
            }
        };

        let entry = Self::of_body(revision, Arc::clone(&self.labels), self.node_name.as_deref(), body);
        Self { fields: self.fields.clone(), api_version: self.api_version.clone(), ..entry }
    }
}

/// What the pods of one template have in common: the prefix of their names.
fn template_of(envelope: &[u8]) -> Result<Option<String>, codec::Error> {
    if codec::decode_envelope(envelope)?.kind != "Pod" {
        return Ok(None);
    }

    Ok(match codec::decode_at(envelope, &["metadata", "generateName"])? {
        Value::String(prefix) if !prefix.is_empty() => Some(prefix),
        _ => None,
    })
}

/// A recent label set that equals this one, or else this one.
fn shared(labels: Map<String, Value>) -> Labels {
    static RECENT: LazyLock<quick_cache::sync::Cache<Labels, Labels>> =
        LazyLock::new(|| quick_cache::sync::Cache::new(SHARED_LABEL_SETS_MAX));

    if let Some(equal) = RECENT.get(&labels) {
        return equal;
    }

    let labels = Arc::new(labels);
    if labels.len() <= SHARED_LABELS_MAX {
        RECENT.insert(Arc::clone(&labels), Arc::clone(&labels));
    }
    labels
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
    /// Its encoding for the watchers that take differences.
    pub difference: OnceLock<Option<Bytes>>,
    gone: OnceLock<Option<Arc<Entry>>>,
}

impl Event {
    /// A change of the object at `key`.
    pub fn new(revision: i64, key: Arc<str>, current: Option<Arc<Entry>>, previous: Option<Arc<Entry>>) -> Self {
        Self { revision, key, current, previous, difference: OnceLock::new(), gone: OnceLock::new() }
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
        let object_bytes = match (&self.current, &self.previous) {
            (Some(current), _) => current.size_bytes(),
            // Its watchers get a copy.
            (None, Some(previous)) => 2 * previous.size_bytes(),
            (None, None) => 0,
        };
        object_bytes + self.key.len() + EVENT_OVERHEAD_BYTES
    }
}

const EVENT_OVERHEAD_BYTES: usize = 256;
