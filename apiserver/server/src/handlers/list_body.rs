//! The body of a list response in every form, as pieces that are encoded when the client is ready for them.

use super::read::Listed;
use super::respond::{partial, partial_json, protobuf, typed_json};
use super::tables;
use crate::cache::Entry;
use crate::http::{Reply, chunked_reply};
use crate::registry::ServedResource;
use crate::request::ResourceRequest;
use bytes::Bytes;
use prost::encoding::{WireType, encode_key, encode_varint};
use serde_json::{Value, json};
use std::iter::once;
use std::sync::Arc;
use xebec_api::{GroupVersionKind, Status, codec, meta};
use xebec_apiserver_core::request::{MediaType, Transform};
use xebec_apiserver_core::table::DefaultClass;

/// Bytes of protobuf items that are kept between measuring and sending them; the others are encoded twice.
const KEPT_BYTES_MAX: usize = 1024 * 1024;
/// Field number of `items` in a list, and of `raw` in the envelope.
const CONTENT_FIELD: u32 = 2;

type Pieces = Box<dyn Iterator<Item = Bytes> + Send>;

/// A list without its items, and how an object becomes an item.
struct Form {
    head: Value,
    items_key: &'static str,
    item: Box<dyn Fn(&Entry) -> Value + Send>,
}

/// A collection as a reply.
pub fn list(request: &ResourceRequest, listed: Listed) -> Result<Reply, Status> {
    let mut metadata = json!({"resourceVersion": listed.revision.to_string()});
    if request.served.descriptor.custom.is_some() && request.wanted.transform == Transform::None {
        metadata["continue"] = "".into();
    }
    if !listed.rest.is_empty() {
        metadata["continue"] = Value::from(listed.rest);
        if let Some(remaining) = listed.remaining {
            metadata["remainingItemCount"] = Value::from(remaining);
        }
    }

    let entries = listed.entries;
    let form = form(request, metadata, &entries);
    let wanted = request.wanted;
    let served = Arc::clone(&request.served);
    let media = match (wanted.media, wanted.transform) {
        (MediaType::Protobuf, Transform::Table { .. }) if request.accepts_json => MediaType::Json,
        (MediaType::Protobuf, Transform::Table { .. }) => return Err(not_acceptable()),
        (media, _) => media,
    };

    let pieces = match (media, wanted.transform) {
        (MediaType::Protobuf, Transform::None) => {
            protobuf_list(&form.head, entries, move |entry| protobuf(&served, entry))?
        }
        (MediaType::Protobuf, _) => {
            let Form { head, item, .. } = form;
            protobuf_list(&head, entries, move |entry| {
                let item = item(entry);
                codec::encode_envelope(&meta::gvk(&item).ok()?, &item).ok().map(Bytes::from)
            })?
        }
        (MediaType::Yaml, _) => yaml_list(form, entries),
        (MediaType::Json, _) if wanted.pretty => pretty_list(form, entries),
        (MediaType::Json, Transform::None) => json_list(&form.head, form.items_key, entries, cached_json(served)),
        (MediaType::Json, Transform::PartialMetadata { version }) => {
            let item = move |entry: &Entry| [Bytes::new(), partial_json(&served, entry, version).into()];
            json_list(&form.head, form.items_key, entries, item)
        }
        (MediaType::Json, _) => {
            let Form { head, items_key, item } = form;
            json_list(&head, items_key, entries, move |entry| [Bytes::new(), item(entry).to_string().into()])
        }
    };

    // The objects that were read from the store stay charged until the last is encoded.
    let mut memory = Some(request.memory.clone());
    let release = std::iter::from_fn(move || {
        drop(memory.take());
        None
    });
    Ok(chunked_reply(&request.headers, media.as_str(), pieces.chain(release)))
}

fn not_acceptable() -> Status {
    Status::not_acceptable(&["application/json", "application/yaml"])
}

fn form(request: &ResourceRequest, metadata: Value, entries: &[Arc<Entry>]) -> Form {
    let served = Arc::clone(&request.served);
    match request.wanted.transform {
        Transform::None => Form {
            head: json!({"apiVersion": served.descriptor.gvk.api_version(), "kind": served.list_kind, "metadata": metadata}),
            items_key: "items",
            item: Box::new(move |entry| item(&served, served.read(entry))),
        },
        Transform::PartialMetadata { version } => Form {
            head: json!({"apiVersion": format!("meta.k8s.io/{version}"), "kind": "PartialObjectMetadataList", "metadata": metadata}),
            items_key: "items",
            item: Box::new(move |entry| partial(&served.read(entry), version)),
        },
        Transform::Table { version } => {
            let release = request.release();
            let writer = tables::writer(release, served.descriptor.printer(), version, &request.query);
            let mut head = writer.table(&[], metadata, true);
            meta::remove(&mut head, &["rows"]);
            let query = request.query.clone();
            let default =
                DefaultClass::among(served.descriptor.printer(), entries.iter().map(|entry| served.read(entry)));
            let row = move |entry: &Entry| {
                let object = served.read(entry);
                let row = tables::writer(release, served.descriptor.printer(), version, &query).row(&object);
                default.correct(&object, row)
            };
            Form { head, items_key: "rows", item: Box::new(row) }
        }
    }
}

/// An object as an item of a list: only custom resources keep `apiVersion` and `kind`, as upstream's.
fn item(served: &ServedResource, mut object: Value) -> Value {
    if served.descriptor.custom.is_none() {
        meta::remove(&mut object, &["apiVersion"]);
        meta::remove(&mut object, &["kind"]);
    }
    object
}

/// An [`item`] from the cached bytes.
fn cached_json(served: Arc<ServedResource>) -> impl Fn(&Entry) -> [Bytes; 2] + Send + 'static {
    let typed = served.descriptor.custom.is_some().then(|| typed_json(&served.descriptor.gvk));
    move |entry| match &typed {
        Some(typed) => typed(served.json(entry)),
        None => [Bytes::new(), served.json(entry)],
    }
}

fn json_list(
    head: &Value,
    key: &str,
    entries: Vec<Arc<Entry>>,
    item: impl Fn(&Entry) -> [Bytes; 2] + Send + 'static,
) -> Pieces {
    let head = head.to_string();
    let head = format!("{},\"{key}\":[", &head[..head.len() - 1]);
    let items = entries.into_iter().enumerate().flat_map(move |(index, entry)| {
        let [prefix, body] = item(&entry);
        [Bytes::from(if index > 0 { "," } else { "" }), prefix, body]
    });
    Box::new(once(head.into()).chain(items).chain(once("]}\n".into())))
}

fn pretty_list(Form { head, items_key, item }: Form, entries: Vec<Arc<Entry>>) -> Pieces {
    let head = format!("{head:#}");
    let head = format!("{},\n  \"{items_key}\": [", &head[..head.len() - 2]);
    let tail = if entries.is_empty() { "]\n}\n" } else { "\n  ]\n}\n" };
    let items = entries.into_iter().enumerate().map(move |(index, entry)| {
        let item = item(&entry);
        let comma = if index > 0 { "," } else { "" };
        let text =
            if xebec_yaml::is_indentable(&item) { format!("{comma}\n{item:#}") } else { format!("{comma}\n{item}") };
        Bytes::from(text.replace('\n', "\n    "))
    });
    Box::new(once(head.into()).chain(items).chain(once(tail.into())))
}

fn yaml_list(Form { head, items_key, item }: Form, entries: Vec<Arc<Entry>>) -> Pieces {
    // JSON is YAML, so it can stand in for what the YAML writer rejects.
    let yaml = |value: &Value| xebec_yaml::is_indentable(value).then(|| serde_saphyr::to_string(value).ok()).flatten();
    let head = yaml(&head).unwrap_or_else(|| {
        head.as_object().into_iter().flatten().map(|(key, value)| format!("{key}: {value}\n")).collect()
    });
    let head = format!("{head}{items_key}:{}\n", if entries.is_empty() { " []" } else { "" });

    let items = entries.into_iter().map(move |entry| {
        let sequence = json!([item(&entry)]);
        Bytes::from(yaml(&sequence).unwrap_or_else(|| format!("- {}\n", sequence[0])))
    });
    Box::new(once(head.into()).chain(items))
}

/// The envelope states the length of its content first, so every item is measured before one is sent.
fn protobuf_list(
    head: &Value,
    entries: Vec<Arc<Entry>>,
    enveloped: impl Fn(&Entry) -> Option<Bytes> + Send + 'static,
) -> Result<Pieces, Status> {
    let raw = |envelope: Bytes| Some(envelope.slice_ref(codec::decode_envelope(&envelope).ok()?.raw));
    let failed = |error: &dyn std::fmt::Display| Status::internal_error(&error.to_string());
    let gvk = meta::gvk(head).map_err(|error| failed(&error))?;
    let empty = codec::encode_list(&gvk, &head["metadata"], []).map_err(|error| failed(&error))?;
    let metadata = raw(empty.into()).ok_or_else(not_acceptable)?;

    let mut length = metadata.len();
    let mut kept = Vec::new();
    for entry in &entries {
        let item = enveloped(entry).and_then(raw).ok_or_else(not_acceptable)?;
        length += content_header(item.len()).len() + item.len();
        if length <= KEPT_BYTES_MAX {
            kept.push(item);
        }
    }

    let others = entries.into_iter().skip(kept.len()).filter_map(move |entry| enveloped(&entry).and_then(raw));
    let items = kept.into_iter().chain(others).flat_map(|item| [content_header(item.len()), item]);
    Ok(Box::new([envelope_type(&gvk), content_header(length), metadata].into_iter().chain(items)))
}

/// The magic number and the `typeMeta` field of an envelope.
fn envelope_type(gvk: &GroupVersionKind) -> Bytes {
    let mut type_meta = Vec::new();
    prost::encoding::string::encode(1, &gvk.api_version(), &mut type_meta);
    prost::encoding::string::encode(2, &gvk.kind, &mut type_meta);

    let mut out = codec::MAGIC.to_vec();
    prost::encoding::bytes::encode(1, &type_meta, &mut out);
    out.into()
}

fn content_header(length: usize) -> Bytes {
    let mut out = Vec::with_capacity(8);
    encode_key(CONTENT_FIELD, WireType::LengthDelimited, &mut out);
    encode_varint(length as u64, &mut out);
    out.into()
}
