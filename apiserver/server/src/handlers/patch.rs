//! PATCH: JSON, merge, strategic merge, server-side apply.

use super::body::{Payload, strict_warnings};
use super::patch_body::PatchBody;
use super::respond;
use super::update::{of_subresource, track, writer};
use crate::http::Reply;
use crate::request::ResourceRequest;
use crate::storage::{ObjectUpdater, Pipeline, check_name, prefetch, update_object};
use serde_json::Value;
use xebec_api::codec::{self, Budget, Decoded};
use xebec_api::{GroupKind, Status, field, meta};
use xebec_apiserver_core::custom::kind::decode_applied;
use xebec_apiserver_core::patch::apply::{apply, as_sent};
use xebec_apiserver_core::patch::{
    PatchError, PatchType, json_patch, merge_patch_owned, strategic_merge_patch_owned, without_managed_fields,
};
use xebec_apiserver_core::request::WriteOptions;

/// PATCH of an object or of a subresource that has the object's shape.
pub async fn patch(pipeline: &Pipeline, request: &ResourceRequest, payload: &Payload) -> Result<Reply, Status> {
    let options = request.write_options("PatchOptions")?;
    prefetch(request).await?;
    let mut body = PatchBody::read(request, &request.served.descriptor.gvk, payload, &options)?;
    request.recorder.warn_all(std::mem::take(&mut body.warnings));

    let mut patch = Patch { request, body, options: options.clone() };
    let written = update_object(pipeline, request, &request.info.name, &options, &mut patch).await?;
    respond::written(request, written)
}

struct Patch<'a> {
    request: &'a ResourceRequest,
    body: PatchBody,
    options: WriteOptions,
}

impl Patch<'_> {
    /// Decodes the result of the patch. `malformed` makes the error for one that is no object of its kind.
    fn decode(&self, result: Value, malformed: fn(&str) -> Status) -> Result<Decoded, Status> {
        let descriptor = &self.request.served.descriptor;
        if descriptor.custom.is_some() {
            return descriptor.decode_object(result).map_err(|error| malformed(&error.to_string()));
        }
        let decoder = |budget: &Budget<'_>| codec::decode_owned_within(&descriptor.gvk, result, budget);
        self.request.memory.decode(0, Budget::OBJECT, decoder)?.map_err(|error| malformed(&error.to_string()))
    }

    /// The result of a server-side apply, decoded like a body.
    fn applied(&self, live: Option<&Value>) -> Result<Value, Status> {
        let request = self.request;
        let descriptor = &self.request.served.descriptor;
        self.body.check_fields()?;
        // A Node is created with its status.
        let config = match live {
            Some(_) => request.rules().confine_configuration(&request.info.subresource, &self.body.value),
            None => self.body.value.clone(),
        };
        let target = as_sent(request.ownership_target(), &self.body.value);
        let mut merged = apply(target, live, &config, writer(request), self.options.force, &request.ctx)?;

        // The managed fields were just written, and need no decoding.
        let managed_fields = meta::remove(&mut merged, &["metadata", "managedFields"]);
        let mut new = match &descriptor.custom {
            Some(kind) => decode_applied(kind, merged).map_err(|error| Status::bad_request(error.to_string()))?,
            None => self.decode(merged, |error| Status::bad_request(error))?.value,
        };
        if let Some(entries) = managed_fields {
            meta::set(&mut new, &["metadata", "managedFields"], entries);
        }
        meta::set_gvk(&mut new, &descriptor.gvk);
        Ok(new)
    }

    /// The fields of a later release that the patch has added, as unknown ones.
    fn later_fields(&self, new: &Value, stored: &Value) -> Vec<String> {
        let release = self.request.release();
        let paths = |object| {
            xebec_apiserver_core::validate::gated::later_fields(release, &self.request.served.descriptor.gvk, object)
        };

        let mut added = paths(new);
        if !added.is_empty() {
            let known: std::collections::HashSet<String> = paths(stored).into_iter().collect();
            added.retain(|path| !known.contains(path));
        }
        added.into_iter().map(|path| codec::StrictError::UnknownField(path).to_string()).collect()
    }

    /// The patched object, decoded like a body.
    fn patched(&mut self, stored: &Value) -> Result<Value, Status> {
        let descriptor = &self.request.served.descriptor;
        let gvk = &descriptor.gvk;
        let document = &self.body.value;
        // Where a result has no managed fields, `track` takes the stored ones.
        let base = || match document["metadata"].get("managedFields") {
            Some(_) => stored.clone(),
            None => without_managed_fields(stored),
        };

        let patched = match self.body.kind {
            PatchType::Json => json_patch(stored, document),
            PatchType::Merge => merge_patch_owned(base(), document),
            PatchType::Strategic => strategic_merge_patch_owned(gvk, base(), document),
            PatchType::Apply => {
                let applied = self.applied(Some(&self.request.rules().defaulted(stored)))?;
                return of_subresource(self.request, stored, applied);
            }
        };
        let patched = patched.map_err(|error: PatchError| error.to_status())?;

        if !["", &gvk.kind].contains(&meta::kind(&patched)) && descriptor.custom.is_none() {
            return Err(invalid_patch(&format!(
                "a patch cannot change the kind {} to {}",
                gvk.kind,
                meta::kind(&patched)
            )));
        }

        let mut strict = self.body.strict.clone();
        let validation = self.options.field_validation;
        // Decoding drops an empty list, which here asks to clear the managed fields.
        let clears_managed_fields = patched["metadata"]["managedFields"].as_array().is_some_and(Vec::is_empty);
        let decoded = self.decode(patched, invalid_patch)?;
        strict.extend(decoded.strict.iter().map(ToString::to_string));
        strict.extend(self.later_fields(&decoded.value, stored));
        let warnings = strict_warnings(&strict, validation).map_err(|error| invalid_patch(&error.to_string()))?;
        self.request.recorder.warn_all(warnings);

        let mut new = decoded.value;
        meta::set_gvk(&mut new, gvk);
        if clears_managed_fields {
            meta::set(&mut new, &["metadata", "managedFields"], Value::Array(Vec::new()));
        }

        check_name(&new, &self.request.info.name)?;

        // Only a PUT's UID is a precondition.
        if !["", meta::uid(stored)].contains(&meta::uid(&new)) {
            let error = field::Error::invalid(&field::Path::new("metadata.uid"), meta::uid(&new), "field is immutable");
            descriptor.invalid_unless_empty(stored, &[error])?;
        }

        let mut new = of_subresource(self.request, stored, new)?;
        track(self.request, &mut new, Some(stored));
        Ok(new)
    }
}

impl ObjectUpdater for Patch<'_> {
    /// A JSON patch may test or copy any field, and an apply reads every manager's fields.
    fn accepts_partial_object(&self) -> bool {
        matches!(self.body.kind, PatchType::Merge | PatchType::Strategic)
    }

    fn apply(&mut self, stored: &Value) -> Result<Value, Status> {
        self.patched(stored)
    }

    fn absent(&mut self) -> Result<Option<Value>, Status> {
        if self.body.kind != PatchType::Apply || !self.request.info.subresource.is_empty() {
            return Ok(None);
        }

        let uid = meta::uid(&self.body.value);
        if !uid.is_empty() {
            let why =
                format!("uid mismatch: the provided object specified uid {uid}, and no existing object was found");
            return Err(Status::conflict(&self.request.served.descriptor.resource, &self.request.info.name, &why));
        }

        self.applied(None).map(Some)
    }
}

/// 422 of a patch whose outcome is no object of its kind (apiserver `handlers/patch.go`). Upstream's message holds the
/// patched object, too; ours does not, since it might be a Secret.
pub fn invalid_patch(why: &str) -> Status {
    let error = field::Error {
        error_type: field::ErrorType::Invalid,
        field: field::Path::new("patch"),
        bad_value: None,
        detail: why.to_owned(),
    };
    Status::invalid(&GroupKind::default(), "", &[error])
}
