//! POST and PUT.

use super::body::Payload;
use super::respond;
use crate::http::Reply;
use crate::request::ResourceRequest;
use crate::storage::{ObjectUpdater, Pipeline, WrittenObject, check_name, create_object, prefetch, update_object};
use serde_json::{Value, json};
use xebec_api::{Status, meta};
use xebec_apiserver_core::patch::apply::{Writer, track_update};
use xebec_apiserver_core::registry::check_update_preconditions;
use xebec_apiserver_core::registry::descriptor::default_status;
use xebec_apiserver_core::request::{Verb, WriteOptions};
use xebec_apiserver_core::warnings::remove_duplicate_owners;

/// POST of an object.
pub async fn create(pipeline: &Pipeline, request: &ResourceRequest, payload: &Payload) -> Result<Reply, Status> {
    if !request.info.name.is_empty() {
        return Err(Status::method_not_allowed());
    }

    let options = request.write_options("CreateOptions")?;
    prefetch(request).await?;
    let (mut object, warnings) = payload.object(request, options.field_validation)?;
    request.recorder.warn_all(warnings);

    let has_labels = meta::labels(&object).is_some_and(|labels| !labels.is_empty());
    track(request, &mut object, None);
    // Default labels may include those that are generated later, so they are defaulted again on the way to the store.
    if !has_labels && request.served.descriptor.strategy.default_labels.is_some() {
        meta::remove(&mut object, &["metadata", "labels"]);
    }

    // An object with a resourceVersion is admitted and validated like any other, and only then rejected, as upstream's store does.
    let version = meta::resource_version(&object).to_owned();
    let is_versioned = version.parse::<u64>().is_ok_and(|revision| revision > 0);
    let mut written =
        create_object(pipeline, request, object, &WriteOptions { dry_run: options.dry_run || is_versioned, ..options })
            .await?;
    if is_versioned && !options.dry_run {
        return Err(Status::failure(500, "", "resourceVersion should not be set on objects to be created"));
    }

    if options.dry_run && !version.is_empty() {
        let mut object = written.object.into_value()?;
        meta::set(&mut object, &["metadata", "resourceVersion"], version.into());
        written.object = WrittenObject::Decoded(object);
    }
    respond::written(request, written)
}

/// PUT of an object or of a subresource that has the object's shape.
pub async fn update(pipeline: &Pipeline, request: &ResourceRequest, payload: &Payload) -> Result<Reply, Status> {
    let options = request.write_options("UpdateOptions")?;
    prefetch(request).await?;
    let (mut object, warnings) = payload.object(request, options.field_validation)?;
    request.recorder.warn_all(warnings);

    // Upstream parses the version, and takes 0 for none.
    if meta::resource_version(&object) == "0" {
        meta::remove(&mut object, &["metadata", "resourceVersion"]);
    }
    let name = request.info.name.as_str();
    check_name(&object, name)?;

    let mut change = Replace { request, object };
    let written = update_object(pipeline, request, name, &options, &mut change).await?;
    respond::written(request, written)
}

/// The field manager of a request.
pub fn writer(request: &ResourceRequest) -> Writer<'_> {
    Writer { manager: &request.ctx.field_manager, subresource: &request.info.subresource }
}

/// Records the ownership of what a POST, PUT or PATCH changes. The writer also owns the defaults that it causes.
pub fn track(request: &ResourceRequest, new: &mut Value, stored: Option<&Value>) {
    // Upstream looks for duplicates in the result of a patch only after admission, and says so. So a patch owns the one that stays.
    if request.info.verb == Verb::Patch {
        track_changes(request, new, stored);
        let warning = remove_duplicate_owners(new);
        request.recorder.warn_all(warning.map(|text| text.replacen(';', " after mutating admission happens;", 1)));
    } else {
        request.recorder.warn_all(remove_duplicate_owners(new));
        track_changes(request, new, stored);
    }
}

fn track_changes(request: &ResourceRequest, new: &mut Value, stored: Option<&Value>) {
    let descriptor = &request.served.descriptor;
    if is_status(request) {
        return track_update(request.ownership_target(), new, stored, writer(request), &request.ctx);
    }

    request.rules().default(new);
    (descriptor.strategy.round_trip)(new);
    let stored = stored.map(|stored| request.rules().defaulted(stored));
    track_update(request.ownership_target(), new, stored.as_ref(), writer(request), &request.ctx);
}

fn is_status(request: &ResourceRequest) -> bool {
    matches!(request.info.subresource.as_str(), "status" | "approval")
}

struct Replace<'a> {
    request: &'a ResourceRequest,
    object: Value,
}

impl ObjectUpdater for Replace<'_> {
    fn accepts_partial_object(&self) -> bool {
        true
    }

    fn apply(&mut self, stored: &Value) -> Result<Value, Status> {
        let mut new = of_subresource(self.request, stored, self.object.clone())?;
        track(self.request, &mut new, Some(stored));
        Ok(new)
    }

    fn absent(&mut self) -> Result<Option<Value>, Status> {
        let creates =
            self.request.served.descriptor.strategy.create_on_update && self.request.info.subresource.is_empty();
        if !creates {
            return Ok(None);
        }

        // As upstream: a UID names an object that is gone, and a resourceVersion alone is ignored. After the conflict, a kubelet
        // creates its Lease again at once.
        let mut new = self.object.clone();
        let absent = json!({"metadata": {"name": self.request.info.name}});
        if !meta::uid(&new).is_empty() {
            check_update_preconditions(&self.request.served.descriptor, &new, &absent)?;
        }
        meta::remove(&mut new, &["metadata", "resourceVersion"]);
        track(self.request, &mut new, None);
        Ok(Some(new))
    }
}

/// The stored object with what the request's subresource takes over from `sent`.
pub fn of_subresource(request: &ResourceRequest, stored: &Value, mut sent: Value) -> Result<Value, Status> {
    let descriptor = &request.served.descriptor;
    let name = request.info.subresource.as_str();
    if is_status(request) {
        default_status(descriptor, &mut sent);
    }

    let mut new = request.rules().confine(name, sent, stored);
    if is_status(request) {
        (descriptor.strategy.merge_status)(name, &mut new, stored, &request.ctx)?;
    }
    Ok(new)
}
