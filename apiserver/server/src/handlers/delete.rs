//! DELETE.

use super::body::Payload;
use super::read::collect;
use super::unsafe_delete::delete_unreadable;
use super::{list_body, respond};
use crate::authz::Authorizer;
use crate::http::{Reply, json_reply, options_status};
use crate::request::ResourceRequest;
use crate::storage::{Deleted, Pipeline, delete_object};
use http::StatusCode;
use serde_json::{Value, json};
use xebec_api::{GroupVersionKind, Status, meta};
use xebec_apiserver_core::registry::deletion;
use xebec_apiserver_core::request::unsafe_deletion::is_unsafe_deletion;
use xebec_apiserver_core::request::{DeleteOptions, FieldValidation, ListOptions, Verb};

/// A collection is deleted in this many rounds, each of which waits for the store. So a small one goes in order, as upstream's does.
const DELETION_ROUNDS: usize = 4;
/// A large collection takes more rounds.
const DELETIONS_AT_ONCE_MAX: usize = 32;

/// DELETE of one object.
pub async fn delete(
    pipeline: &Pipeline,
    authorizer: &Authorizer,
    request: &ResourceRequest,
    payload: &Payload,
) -> Result<Reply, Status> {
    let (options, is_unsafe) = options(request, payload)?;
    if is_unsafe {
        let status = Box::pin(delete_unreadable(authorizer, request, options.dry_run)).await?;
        return Ok(json_or_protobuf(request, &status));
    }

    let descriptor = &request.served.descriptor;
    request.recorder.warn_all(deletion::warning(descriptor, &options).map(str::to_owned));
    let deleted = delete_object(pipeline, request, &request.info.name, &options).await?;

    match deleted {
        Deleted::Marked(object) => respond::object(request, StatusCode::OK, &object),
        Deleted::Gone(object) => {
            let status = Status::deleted(&descriptor.resource, meta::name(&object), meta::uid(&object));
            match deletion::returned(descriptor, object, &request.ctx) {
                Some(object) => respond::object(request, StatusCode::OK, &object),
                None => Ok(json_or_protobuf(request, &status)),
            }
        }
    }
}

fn json_or_protobuf(request: &ResourceRequest, status: &Status) -> Reply {
    respond::value(request, StatusCode::OK, &status.to_value())
        .unwrap_or_else(|_| json_reply(StatusCode::OK, &status.to_value()))
}

/// The options, and whether they ask to delete an unreadable object.
fn options(request: &ResourceRequest, payload: &Payload) -> Result<(DeleteOptions, bool), Status> {
    let gvk = GroupVersionKind::new("", "v1", "DeleteOptions");
    let body = if payload.bytes.is_empty() { None } else { Some(payload.object_of(&gvk, FieldValidation::Ignore)?.0) };
    let options = match &body {
        Some(body) => DeleteOptions::from_body(body),
        None => DeleteOptions::from_query(&request.query),
    };
    let options = options.map_err(options_status)?;

    let is_unsafe = request.objects.registry.features().is_on("AllowUnsafeMalformedObjectDeletion")
        && is_unsafe_deletion(request.info.verb, &request.query, body.as_ref())?;
    Ok((options, is_unsafe))
}

/// DELETE of a collection: what is listed is deleted one by one.
pub async fn delete_collection(
    pipeline: &Pipeline,
    request: &ResourceRequest,
    payload: &Payload,
) -> Result<Reply, Status> {
    let (options, _) = options(request, payload)?;
    let list = ListOptions::parse(&request.query, false).map_err(options_status)?;
    let listed = collect(request, &list).await?;
    request.recorder.warn_all(deletion::warning(&request.served.descriptor, &options).map(str::to_owned));

    let mut items: Vec<Value> = Vec::with_capacity(listed.entries.len());
    let at_once = listed.entries.len().div_ceil(DELETION_ROUNDS).clamp(1, DELETIONS_AT_ONCE_MAX);
    for round in listed.entries.chunks(at_once) {
        let deletions =
            round.iter().map(|entry| delete_listed(pipeline, request, request.served.read(entry), &options));
        for deleted in futures::future::join_all(deletions).await {
            items.extend(deleted?);
        }
    }

    let gvk = &request.served.descriptor.gvk;
    let mut list = json!({"apiVersion": gvk.api_version(), "kind": request.served.list_kind,
        "metadata": {"resourceVersion": listed.revision.to_string()}, "items": items});
    if request.served.descriptor.custom.is_some() {
        // Upstream's untyped lists always have it.
        list["metadata"]["continue"] = "".into();
    }
    respond::value(request, StatusCode::OK, &list)
}

/// Returns the object as it was listed, as upstream does; `None` if another client has deleted it since.
async fn delete_listed(
    pipeline: &Pipeline,
    request: &ResourceRequest,
    object: Value,
    options: &DeleteOptions,
) -> Result<Option<Value>, Status> {
    let one =
        pipeline.derived_request(request, &request.served, Verb::Delete, meta::namespace(&object), meta::name(&object));
    match delete_object(pipeline, &one, meta::name(&object), options).await {
        Ok(_) => Ok(Some(list_body::item(&request.served, object))),
        Err(status) if status.code == 404 => Ok(None),
        Err(status) => Err(status),
    }
}
