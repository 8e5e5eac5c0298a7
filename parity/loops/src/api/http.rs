//! Requests and responses, in JSON.

use std::{convert::Infallible, sync::Arc};

use bytes::Bytes;
use futures::{Stream, StreamExt};
use http::{HeaderName, header, request::Parts};
use http_body_util::{BodyExt, Full, StreamBody, combinators::UnsyncBoxBody};
use hyper::body::Frame;
use serde_json::Value;
use tokio::sync::mpsc;
use xebec_api::{
    Status,
    resource::releases::resources_of,
    selector::{FieldSelector, LabelSelector},
};
use xebec_apiserver_core::{
    cluster_version::published_features,
    patch::PatchType,
    request::{DeleteOptions, Query, RequestInfo, Verb},
    subresource,
};

use super::{
    Api, Kind, Store, Writer, discovery, metrics,
    watch::{Event, Selection, encode},
};

pub type Response = http::Response<UnsyncBoxBody<Bytes, Infallible>>;

pub enum Reply {
    Json(String),
    Watch(mpsc::Receiver<Event>),
}

/// `deliver` decides when a watch's events are sent.
pub fn response<S>(reply: Result<Reply, Status>, deliver: impl FnOnce(mpsc::Receiver<Event>) -> S) -> Response
where
    S: Stream<Item = Event> + Send + 'static,
{
    let (code, body) = match reply {
        Ok(Reply::Json(text)) => (200, Full::from(text).boxed_unsync()),
        Ok(Reply::Watch(events)) => {
            let frames = deliver(events).map(|event| Ok(Frame::data(event.line)));
            (200, StreamBody::new(frames).boxed_unsync())
        }
        Err(status) => (status.code, Full::from(status.to_value().to_string()).boxed_unsync()),
    };

    let head = http::Response::builder().status(code).header(header::CONTENT_TYPE, "application/json");
    head.body(body).expect("a Status has an HTTP code")
}

pub fn header_text<'a>(head: &'a Parts, name: &HeaderName) -> &'a str {
    head.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

fn bad_request(error: impl ToString) -> Status {
    Status::bad_request(error.to_string())
}

/// Carries out a request of the client `name`.
pub async fn handle(api: &Api, name: &str, head: &Parts, body: &[u8]) -> Result<Reply, Status> {
    let (reply, webhook_wait) = {
        let mut store = api.lock();
        let reply = route(&mut Writer { store: &mut store, name }, head, body);
        (reply, std::mem::take(&mut store.webhook_wait))
    };

    if !webhook_wait.is_zero() {
        tokio::time::sleep(webhook_wait).await;
    }
    reply
}

fn route(writer: &mut Writer<'_>, head: &Parts, body: &[u8]) -> Result<Reply, Status> {
    let query = Query::parse(head.uri.query().unwrap_or_default());
    let path = percent_encoding::percent_decode_str(head.uri.path()).decode_utf8_lossy();
    let info = RequestInfo::new(head.method.as_str(), &path, &query);
    if info.path == "/version" {
        let minor = writer.store.features.release.minor().to_string();
        return Ok(Reply::Json(serde_json::json!({"major": "1", "minor": minor}).to_string()));
    }
    if info.path == xebec_client::features::PATH {
        return Ok(Reply::Json(published_features(writer.store.features).to_string()));
    }
    if !info.is_resource {
        return Ok(Reply::Json(discovery::document(&info.path).ok_or_else(Status::path_not_found)?.to_string()));
    }
    // How many Events there are depends on retries.
    if info.resource == "events" {
        writer.store.note_event(&serde_json::from_slice(body).unwrap_or_default());
        return Ok(Reply::Json(r#"{"involvedObject":{},"metadata":{}}"#.to_owned()));
    }

    let selection = Selection {
        namespace: info.namespace.clone(),
        labels: LabelSelector::parse(query.get("labelSelector").unwrap_or_default()).map_err(bad_request)?,
        fields: FieldSelector::parse(query.get("fieldSelector").unwrap_or_default()).map_err(bad_request)?,
        metadata_only: header_text(head, &header::ACCEPT).contains("as=PartialObjectMetadata"),
    };
    if info.api_group.ends_with("metrics.k8s.io") {
        return Ok(Reply::Json(metrics::list(writer.store, &info, &selection.labels)?.to_string()));
    }

    // It would be carried out.
    if query.get("dryRun").is_some() {
        return Err(bad_request("dry runs are not served"));
    }

    let kind = resources_of(writer.store.features.release)
        .find(|kind| kind.plural == info.resource && kind.group == info.api_group && kind.version == info.api_version)
        .ok_or_else(Status::path_not_found)?;
    let body = if body.is_empty() { Value::Null } else { serde_json::from_slice(body).map_err(bad_request)? };
    let object = match info.verb {
        Verb::List => return Ok(list(writer.store, kind, &selection)),
        Verb::Watch if query.flag("sendInitialEvents") => return Err(bad_request("watch-lists are not served")),
        Verb::Watch => {
            let after = query.get("resourceVersion").unwrap_or_default().parse().map_err(bad_request)?;
            let is_short = matches!(query.get("timeoutSeconds"), Some("2"));
            let bookmark = (is_short && writer.store.bookmarks_short_watches).then_some(writer.store.revision);
            return writer.store.watches.open(kind, selection, after, bookmark).map(Reply::Watch);
        }
        Verb::DeleteCollection => {
            for object in writer.store.list(kind, &info.namespace).iter().filter(|object| selection.matches(object)) {
                writer.delete(object, &delete_options(&body)?)?;
            }
            return Ok(Reply::Json(Status::success().to_value().to_string()));
        }
        Verb::Create if info.subresource.is_empty() => writer.create(kind, &info.namespace, body)?,
        _ => existing(writer, kind, &info, header_text(head, &header::CONTENT_TYPE), body)?,
    };
    Ok(Reply::Json(encode(&object, selection.metadata_only)))
}

/// A request for an object that must exist, or for one of its subresources.
fn existing(
    writer: &mut Writer<'_>,
    kind: Kind,
    info: &RequestInfo,
    content_type: &str,
    body: Value,
) -> Result<Arc<Value>, Status> {
    let old = writer.store.get(kind, &info.namespace, &info.name)?;
    let scale_of = |object: &Value| subresource::scale_of(object).map(Arc::new).ok_or_else(Status::path_not_found);

    match (info.verb, info.subresource.as_str()) {
        (Verb::Get, "proxy") => metrics::summary(writer.store, &old).map(Arc::new),
        (Verb::Get, "scale") => scale_of(&old),
        (Verb::Get, _) => Ok(old),
        (Verb::Create, "binding") => writer.bind(&old, &body).map(|_| Arc::new(Status::success().to_value())),
        (Verb::Update, "scale") => {
            let scaled = subresource::apply_scale(&old, &body, &kind.group_resource(), &["spec", "replicas"])?;
            scale_of(&*writer.update(&old, "", scaled)?)
        }
        (Verb::Update, subresource) => writer.update(&old, subresource, body),
        (Verb::Patch, subresource) => {
            let patch_type = PatchType::of_content_type(content_type).ok_or_else(|| bad_request(content_type))?;
            writer.patch(&old, subresource, patch_type, &body)
        }
        (Verb::Delete, "") => writer.delete(&old, &delete_options(&body)?),
        _ => Err(Status::method_not_allowed()),
    }
}

fn delete_options(body: &Value) -> Result<DeleteOptions, Status> {
    DeleteOptions::from_body(body).map_err(|error| error.to_status())
}

fn list(store: &Store, kind: Kind, selection: &Selection) -> Reply {
    let objects = store.list(kind, &selection.namespace);
    let selected = objects.iter().filter(|object| selection.matches(object));
    let items: Vec<_> = selected.map(|object| encode(object, selection.metadata_only)).collect();

    let (api_version, list_kind) = if selection.metadata_only {
        ("meta.k8s.io/v1".to_owned(), "PartialObjectMetadataList")
    } else {
        (kind.group_version().to_string(), kind.list_kind.as_str())
    };
    Reply::Json(format!(
        r#"{{"apiVersion":"{api_version}","kind":"{list_kind}","metadata":{{"resourceVersion":"{}"}},"items":[{}]}}"#,
        store.revision,
        items.join(",")
    ))
}
