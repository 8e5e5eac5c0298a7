//! DELETE.

use super::body::Payload;
use super::read::{Listed, collect};
use super::unsafe_delete::delete_unreadable;
use super::{list_body, respond};
use crate::authz::Authorizer;
use crate::cache::Entry;
use crate::http::{Reply, json_reply, options_status};
use crate::request::ResourceRequest;
use crate::storage::{Cause, Deleted, Pipeline, delete_object};
use http::StatusCode;
use std::sync::Arc;
use xebec_api::{GroupVersionKind, Status, meta};
use xebec_apiserver_core::registry::deletion;
use xebec_apiserver_core::request::unsafe_deletion::is_unsafe_deletion;
use xebec_apiserver_core::request::{DeleteOptions, FieldValidation, ListOptions, Verb};

/// A collection is deleted in this many rounds, each of which waits for the store. So a small one goes in order, as upstream's does.
const DELETION_ROUNDS: usize = 4;
/// A large collection takes more rounds.
const DELETIONS_AT_ONCE_MAX: usize = 32;
/// So do large objects: each deletion holds several decoded copies.
const ROUND_BYTES_MAX: usize = 4 * 1024 * 1024;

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
    let cause = Cause::of(request).await?;
    let deleted = delete_object(pipeline, request, &request.info.name, &options, &cause).await?;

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
    let cause = Cause::of(request).await?;
    let listed = collect(request, &list).await?;
    request.recorder.warn_all(deletion::warning(&request.served.descriptor, &options).map(str::to_owned));

    let mut entries = Vec::with_capacity(listed.entries.len());
    let at_once = listed.entries.len().div_ceil(DELETION_ROUNDS).clamp(1, DELETIONS_AT_ONCE_MAX);
    let mut rest = &listed.entries[..];
    while !rest.is_empty() {
        let round;
        (round, rest) = rest.split_at(round_length(rest.iter().map(|entry| entry.size_bytes()), at_once));

        let deletions = round.iter().map(|entry| delete_listed(pipeline, request, entry, &options, &cause));
        for (entry, is_deleted) in round.iter().zip(futures::future::join_all(deletions).await) {
            if is_deleted? {
                entries.push(Arc::clone(entry));
            }
        }
    }

    // The objects as they were listed, as upstream returns them. They are encoded only as fast as the client reads.
    list_body::list(request, Listed { entries, revision: listed.revision, rest: String::new(), remaining: None })
}

/// How many of the objects with these sizes are deleted together: at least one.
fn round_length(sizes: impl Iterator<Item = usize>, at_once: usize) -> usize {
    let mut bytes = 0;
    let fitting = sizes.take(at_once).take_while(|size| {
        bytes += size;
        bytes <= ROUND_BYTES_MAX
    });
    fitting.count().max(1)
}

/// `false` if another client has deleted it since it was listed.
async fn delete_listed(
    pipeline: &Pipeline,
    request: &ResourceRequest,
    entry: &Entry,
    options: &DeleteOptions,
    cause: &Cause,
) -> Result<bool, Status> {
    let object = entry.outline();
    let one =
        pipeline.derived_request(request, &request.served, Verb::Delete, meta::namespace(&object), meta::name(&object));
    match delete_object(pipeline, &one, meta::name(&object), options, cause).await {
        Ok(_) => Ok(true),
        Err(status) if status.code == 404 => Ok(false),
        Err(status) => Err(status),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_is_bounded_in_objects_and_in_bytes() {
        assert_eq!(round_length([100; 50].into_iter(), 32), 32);
        assert_eq!(round_length([ROUND_BYTES_MAX / 3; 50].into_iter(), 32), 3);
        assert_eq!(round_length([ROUND_BYTES_MAX + 1, 1].into_iter(), 32), 1);
    }
}
