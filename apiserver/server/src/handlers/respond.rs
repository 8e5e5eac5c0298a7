//! Responses in the form the client accepts: JSON, YAML or protobuf; the object itself, a Table, or its metadata.

use super::tables;
use crate::cache::Entry;
use crate::http::{Reply, bytes_reply, chunked_reply, json_reply, status_reply, stream_body};
use crate::registry::ServedResource;
use crate::request::ResourceRequest;
use crate::storage::{Written, WrittenObject};
use crate::watch::{FrameEncoder, Framing};
use bytes::Bytes;
use http::StatusCode;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use xebec_api::{GroupVersionKind, Status, codec, meta};
use xebec_apiserver_core::request::{MediaType, Transform, Wanted};
use xebec_apiserver_core::table::Printer;

const PROTOBUF_WATCH: &str = "application/vnd.kubernetes.protobuf;stream=watch";

/// An object as a reply.
pub fn object(request: &ResourceRequest, code: StatusCode, object: &Value) -> Result<Reply, Status> {
    match request.wanted.transform {
        Transform::None => value(request, code, object),
        Transform::Table { version } => {
            let revision = meta::resource_version(object);
            let metadata = if revision.is_empty() { json!({}) } else { json!({"resourceVersion": revision}) };
            // A subresource may be exchanged as another kind: a Scale.
            let gvk = meta::gvk(object).unwrap_or_else(|_| request.served.descriptor.gvk.clone());
            let own = request.served.descriptor.printer();
            let printer =
                if gvk == request.served.descriptor.gvk { own } else { Printer::BuiltIn(&gvk.group, &gvk.kind) };
            let writer = tables::writer(request.release(), printer, version, &request.query);
            value(request, code, &writer.table(std::slice::from_ref(object), metadata, true))
        }
        Transform::PartialMetadata { version } => value(request, code, &partial(object, version)),
    }
}

/// The response to a write.
pub fn written(request: &ResourceRequest, written: Written) -> Result<Reply, Status> {
    let code = if written.created { StatusCode::CREATED } else { StatusCode::OK };
    if let (WrittenObject::Encoded(envelope), Wanted { transform: Transform::None, pretty: false, media, .. }) =
        (&written.object, &request.wanted)
    {
        let typed = |json: Vec<u8>| Bytes::from(typed_json(&request.served.descriptor.gvk)(json.into()).concat());
        let body = match media {
            MediaType::Protobuf => Some(envelope.clone()),
            MediaType::Json => codec::protobuf_to_json(envelope).map(typed),
            MediaType::Yaml => None,
        };
        if let Some(body) = body {
            return Ok(bytes_reply(code, media.as_str(), body));
        }
    }

    object(request, code, &written.object.into_value()?)
}

/// A value of whatever kind in the wanted encoding.
pub fn value(request: &ResourceRequest, code: StatusCode, value: &Value) -> Result<Reply, Status> {
    let failed = |error: &dyn std::fmt::Display| Status::internal_error(&error.to_string());
    match request.wanted.media {
        MediaType::Json if request.wanted.pretty && xebec_yaml::is_indentable(value) => {
            let text = serde_json::to_string_pretty(value).map_err(|error| failed(&error))?;
            Ok(bytes_reply(code, "application/json", format!("{text}\n")))
        }
        MediaType::Json => Ok(json_reply(code, value)),
        MediaType::Yaml if !xebec_yaml::is_indentable(value) => {
            Ok(bytes_reply(code, "application/yaml", format!("{value}\n")))
        }
        MediaType::Yaml => {
            let text = serde_saphyr::to_string(value).map_err(|error| failed(&error))?;
            Ok(bytes_reply(code, "application/yaml", text))
        }
        MediaType::Protobuf => {
            let gvk = meta::gvk(value).map_err(|error| failed(&error))?;
            match codec::encode_envelope(&gvk, value) {
                Ok(bytes) => Ok(bytes_reply(code, MediaType::Protobuf.as_str(), bytes)),
                // Custom kinds have no protobuf; a client that lists JSON behind it gets that.
                Err(_) if request.accepts_json => Ok(json_reply(code, value)),
                Err(error) => Err(Status::not_acceptable(&["application/json", "application/yaml"])
                    .with_cause(xebec_api::status::Cause { message: error.to_string(), ..Default::default() })),
            }
        }
    }
}

/// A cached or stored object as a reply; its bytes are sent as they are where possible.
pub fn entry(request: &ResourceRequest, entry: &Entry) -> Result<Reply, Status> {
    if matches!(request.wanted, Wanted { transform: Transform::None, pretty: false, .. }) {
        match request.wanted.media {
            MediaType::Json => {
                let pieces = typed_json(&request.served.descriptor.gvk)(request.served.json(entry));
                return Ok(chunked_reply(&request.headers, "application/json", pieces.into_iter()));
            }
            MediaType::Protobuf => {
                if !request.served.converts()
                    && let Some(bytes) = protobuf(&request.served, entry)
                {
                    return Ok(chunked_reply(&request.headers, MediaType::Protobuf.as_str(), std::iter::once(bytes)));
                }
            }
            MediaType::Yaml => {}
        }
    }

    object(request, StatusCode::OK, &request.served.read(entry))
}

/// The encoder of a watch, and its Content-Type.
pub fn watch_encoder(request: &ResourceRequest) -> Result<(&'static str, FrameEncoder), Status> {
    let served = Arc::clone(&request.served);
    let gvk = served.descriptor.gvk.clone();
    let json_status: crate::watch::RenderStatus = Arc::new(|status| Bytes::from(status.to_value().to_string()));

    let (content_type, framing, render): (_, _, crate::watch::Render) =
        match (request.wanted.transform, request.wanted.media) {
            (Transform::Table { version }, _) => {
                let query = request.query.clone();
                // Only the first event has the columns, so a change of the release must not change the cells.
                let release = request.release();
                let first = AtomicBool::new(true);
                let render = move |entry: &Entry| {
                    let object = served.read(entry);
                    let metadata = json!({"resourceVersion": entry.revision.to_string()});
                    // A bookmark has a row only for its annotation, since a Table's own metadata has none.
                    let is_initial_end =
                        meta::name(&object).is_empty() && object["metadata"]["annotations"].is_object();
                    let rows = if meta::name(&object).is_empty() && !is_initial_end {
                        &[]
                    } else {
                        std::slice::from_ref(&object)
                    };

                    let columns = first.swap(false, Ordering::Relaxed);
                    let writer = tables::writer(release, served.descriptor.printer(), version, &query);
                    let mut table = writer.table(rows, metadata, columns);
                    if is_initial_end && table["rows"][0]["object"].is_null() {
                        table["rows"][0]["object"] = partial(&object, version);
                    }
                    whole(table.to_string())
                };
                ("application/json", Framing::JsonLines, Arc::new(render))
            }
            (Transform::PartialMetadata { version }, MediaType::Json | MediaType::Yaml) => {
                let render = move |entry: &Entry| whole(partial_json(&served, entry, version));
                ("application/json", Framing::JsonLines, Arc::new(render))
            }
            (Transform::PartialMetadata { version }, MediaType::Protobuf) => {
                let render = move |entry: &Entry| {
                    let object = partial(&served.read(entry), version);
                    whole(enveloped(&object))
                };
                (PROTOBUF_WATCH, Framing::Protobuf, Arc::new(render))
            }
            (Transform::None, MediaType::Protobuf) if request.served.has_protobuf => {
                let render = move |entry: &Entry| whole(protobuf(&served, entry).unwrap_or_default());
                (PROTOBUF_WATCH, Framing::Protobuf, Arc::new(render))
            }
            (Transform::None, _) => {
                let typed = typed_json(&gvk);
                let render = move |entry: &Entry| typed(served.json(entry));
                ("application/json", Framing::JsonLines, Arc::new(render))
            }
        };

    let render_status = match framing {
        Framing::JsonLines => json_status,
        Framing::Protobuf => Arc::new(|status: &Status| enveloped(&status.to_value())),
    };
    Ok((content_type, FrameEncoder { framing, render, render_status }))
}

fn whole(bytes: impl Into<Bytes>) -> [Bytes; 2] {
    [Bytes::new(), bytes.into()]
}

fn enveloped(value: &Value) -> Bytes {
    let encoded = meta::gvk(value).ok().and_then(|gvk| codec::encode_envelope(&gvk, value).ok());
    encoded.map(Bytes::from).unwrap_or_default()
}

/// The response to a watch from a revision that is too old: a stream of one 410 error event.
pub fn gone_watch(request: &ResourceRequest, since: i64, oldest: i64) -> Reply {
    let status = Status::expired(format!("too old resource version: {since} ({oldest})"));
    match watch_encoder(request) {
        Ok((content_type, encoder)) => {
            let mut reply = bytes_reply(StatusCode::OK, content_type, Bytes::new());
            let frame = Bytes::from(encoder.error(&status).concat());
            *reply.body_mut() = stream_body(futures::stream::once(async move { frame }));
            reply
        }
        Err(_) => status_reply(&status),
    }
}

/// Puts `apiVersion` and `kind` in front of a cached object's JSON, without copying it.
pub fn typed_json(gvk: &GroupVersionKind) -> impl Fn(Bytes) -> [Bytes; 2] + Send + Sync + use<> {
    let prefix = Bytes::from(format!("{{\"apiVersion\":\"{}\",\"kind\":\"{}\",", gvk.api_version(), gvk.kind));
    move |json| [prefix.clone(), json.slice(1..)]
}

/// An entry in its envelope, in the version of `served`.
pub fn protobuf(served: &ServedResource, entry: &Entry) -> Option<Bytes> {
    let gvk = &served.descriptor.gvk;
    if *gvk != served.storage {
        // Shared bytes are of the stored version; others are rare enough to be made again.
        return codec::encode_envelope(gvk, &served.read(entry)).ok().map(Bytes::from);
    }
    entry.protobuf(|entry| codec::encode_envelope(gvk, &served.read(entry)).ok().map(Bytes::from))
}

/// An entry as PartialObjectMetadata in JSON.
pub fn partial_json(served: &ServedResource, entry: &Entry, version: &str) -> String {
    if served.converts() {
        return partial(&served.read(entry), version).to_string();
    }
    let metadata = entry.metadata_json();
    format!(r#"{{"apiVersion":"meta.k8s.io/{version}","kind":"PartialObjectMetadata","metadata":{metadata}}}"#)
}

/// An object as PartialObjectMetadata.
pub fn partial(object: &Value, version: &str) -> Value {
    json!({"apiVersion": format!("meta.k8s.io/{version}"), "kind": "PartialObjectMetadata",
        "metadata": object.get("metadata").cloned().unwrap_or_else(|| json!({}))})
}
