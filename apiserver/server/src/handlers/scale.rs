//! The scale subresource.

use super::body::{Payload, strict_warnings};
use super::patch::invalid_patch;
use super::patch_body::PatchBody;
use super::respond;
use super::update::writer;
use crate::http::Reply;
use crate::request::ResourceRequest;
use crate::storage::{ObjectUpdater, Pipeline, check_name, scale_to_update, update_object};
use http::StatusCode;
use serde_json::Value;
use xebec_api::{GroupVersionKind, Status, codec, meta};
use xebec_apiserver_core::patch::apply::{apply, track_update};
use xebec_apiserver_core::patch::{PatchType, json_patch, merge_patch, strategic_merge_patch};
use xebec_apiserver_core::request::{Verb, WriteOptions};
use xebec_apiserver_core::subresource::{apply_scale, scale_statement};

/// Stands for the replicas of a custom resource that has none, to tell whether a patch sets them.
const REPLICAS_UNSET: i32 = i32::MIN;

fn scale_gvk() -> GroupVersionKind {
    GroupVersionKind::new("autoscaling", "v1", "Scale")
}

/// The Scale of an object. A custom resource that lacks its replicas field is a 500.
fn scale_of(request: &ResourceRequest, object: &Value) -> Result<Value, Status> {
    let descriptor = &request.served.descriptor;
    descriptor.scale_of(object).ok_or_else(|| match descriptor.custom.as_ref().and_then(|kind| kind.scale.as_ref()) {
        Some(paths) => Status::internal_error(&format!("the spec replicas field {:?} does not exist", paths.spec)),
        None => Status::path_not_found(),
    })
}

/// GET of the scale.
pub async fn get(request: &ResourceRequest) -> Result<Reply, Status> {
    let stored = request.objects.get(&request.served, &request.info.namespace, &request.info.name).await?;
    let stored = stored.ok_or_else(|| Status::not_found(&request.served.descriptor.resource, &request.info.name))?;
    reply(request, &stored.object)
}

/// PUT or PATCH of the scale.
pub async fn change(pipeline: &Pipeline, request: &ResourceRequest, payload: &Payload) -> Result<Reply, Status> {
    let is_patch = request.info.verb == Verb::Patch;
    let options = request.write_options(if is_patch { "PatchOptions" } else { "UpdateOptions" })?;
    let sent = if is_patch {
        Sent::Patch(PatchBody::read(request, &scale_gvk(), payload, &options)?)
    } else {
        let (mut scale, warnings) = payload.object_of(&scale_gvk(), options.field_validation)?;
        check_name(&scale, &request.info.name)?;
        request.served.descriptor.check_namespace(&mut scale, &request.info.namespace)?;
        Sent::Whole((scale, warnings))
    };

    let mut change = Scale { request, sent, options: options.clone() };
    let written = update_object(pipeline, request, &request.info.name, &options, &mut change).await?;
    reply(request, &written.object.into_value()?)
}

fn reply(request: &ResourceRequest, object: &Value) -> Result<Reply, Status> {
    respond::object(request, StatusCode::OK, &as_served(scale_of(request, object)?))
}

/// A Scale omits 0 replicas.
fn as_served(mut scale: Value) -> Value {
    if scale["spec"]["replicas"] == 0 {
        meta::remove(&mut scale, &["spec", "replicas"]);
    }
    scale
}

enum Sent {
    /// A scale, with warnings about it.
    Whole((Value, Vec<String>)),
    Patch(PatchBody),
}

struct Scale<'a> {
    request: &'a ResourceRequest,
    sent: Sent,
    options: WriteOptions,
}

impl Scale<'_> {
    /// The scale that is wanted, and warnings.
    fn wanted(&self, current: &Value) -> Result<(Value, Vec<String>), Status> {
        let patch = match &self.sent {
            Sent::Whole(whole) => return Ok(whole.clone()),
            Sent::Patch(patch) => patch,
        };

        patch.check_fields()?;
        let wanted = match patch.kind {
            PatchType::Json => json_patch(current, &patch.value),
            PatchType::Strategic => strategic_merge_patch(&scale_gvk(), current, &patch.value),
            PatchType::Merge => merge_patch(current, &patch.value),
            PatchType::Apply => return Ok((patch.value.clone(), patch.warnings.clone())),
        };
        let wanted = wanted.map_err(|error| error.to_status())?;

        let decoded = codec::decode_value(&scale_gvk(), &wanted).map_err(|error| invalid_patch(&error.to_string()))?;
        let strict: Vec<String> =
            patch.strict.iter().cloned().chain(decoded.strict.iter().map(ToString::to_string)).collect();
        let warnings = strict_warnings(&strict, self.options.field_validation)
            .map_err(|error| invalid_patch(&error.to_string()))?;
        Ok((decoded.value, warnings))
    }
}

impl ObjectUpdater for Scale<'_> {
    fn apply(&mut self, stored: &Value) -> Result<Value, Status> {
        let descriptor = &self.request.served.descriptor;
        let current = scale_to_update(descriptor, stored, REPLICAS_UNSET).ok_or_else(Status::path_not_found)?;
        let (wanted, warnings) = self.wanted(&as_served(current))?;
        self.request.recorder.warn_all(warnings);

        let place = descriptor.replicas_path();
        if wanted["spec"]["replicas"] == REPLICAS_UNSET {
            return Err(Status::bad_request(format!(
                "the spec replicas field \".{}\" cannot be empty",
                place.join(".")
            )));
        }

        let ctx = &self.request.ctx;
        let writer = writer(self.request);
        let scaled = apply_scale(stored, &wanted, &descriptor.resource, &place);
        if matches!(&self.sent, Sent::Patch(patch) if patch.kind == PatchType::Apply) {
            // The manager that applies a scale owns the workload's replicas (apimachinery `managedfields/scalehandler.go`).
            let stated = scale_statement(&descriptor.gvk, &wanted, &place);
            let applied =
                apply(self.request.ownership_target(), Some(stored), &stated, writer, self.options.force, ctx)?;
            // A conflict is reported before an invalid number.
            return scaled.map(|_| applied);
        }
        let mut scaled = scaled?;

        // A Scale omits 0 replicas, so scaling to 0 removes the field from its owners, and gives it to no one.
        let is_zero = |object: &Value| meta::i64_at(object, &place) == Some(0);
        let is_removal = is_zero(&scaled) && !is_zero(stored);
        if is_removal {
            meta::remove(&mut scaled, &place);
        }
        track_update(self.request.ownership_target(), &mut scaled, Some(stored), writer, ctx);
        if is_removal {
            meta::set(&mut scaled, &place, 0.into());
        }
        Ok(scaled)
    }
}
