//! Everything that admission knows about a request, and its form in an AdmissionReview and in CEL's `request`.

use serde_json::{Value, json};
use xebec_api::{Features, GroupVersionKind, GroupVersionResource};

use super::{Operation, Request};
use crate::Recorder;
use crate::request::{DeleteOptions, FieldValidation, Propagation, WriteOptions};

/// The options of an admitted request.
#[derive(Clone, Copy, Debug)]
pub enum Options<'a> {
    /// Of a create, update or patch.
    Write(&'a WriteOptions),
    /// Of a delete.
    Delete(&'a DeleteOptions),
    /// CONNECT has none: its parameters are its object.
    Connect,
}

/// A resource and the kind that it, or the request's subresource of it, is exchanged as.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// Group, version and resource.
    pub resource: GroupVersionResource,
    /// The kind of the object: `Scale` for `deployments/scale`.
    pub kind: GroupVersionKind,
}

/// One request before admission (upstream's `admission.Attributes`).
#[non_exhaustive]
pub struct Attributes<'a> {
    /// Operation, resource, name, stored object and user.
    pub request: Request<'a>,
    /// The resource and kind in the version of the URL.
    pub target: &'a Target,
    /// The request's options.
    pub options: Options<'a>,
    /// Takes warnings and audit annotations.
    pub recorder: &'a Recorder,
    /// The cluster's release and feature gates.
    pub features: Features,
}

impl Operation {
    /// As rules and reviews name it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Create => "CREATE",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
            Self::Connect => "CONNECT",
        }
    }
}

impl<'a> Attributes<'a> {
    /// The attributes of a request to a cluster of the oldest release.
    pub fn new(request: Request<'a>, target: &'a Target, options: Options<'a>, recorder: &'a Recorder) -> Self {
        Self { request, target, options, recorder, features: crate::validate::OLDEST }
    }

    /// Whether nothing will be stored.
    pub fn is_dry_run(&self) -> bool {
        match self.options {
            Options::Write(options) => options.dry_run,
            Options::Delete(options) => options.dry_run,
            Options::Connect => false,
        }
    }

    /// Whether the request is for a Namespace, which is cluster-scoped although its URL has a namespace.
    pub fn is_namespace(&self) -> bool {
        self.request.is("", "namespaces")
    }

    /// The AdmissionRequest without `uid`, `object` and `oldObject`, for a receiver that sees the request as `seen_as`.
    pub fn to_value(&self, seen_as: &Target) -> Value {
        let kind = |gvk: &GroupVersionKind| json!({"group": gvk.group, "version": gvk.version, "kind": gvk.kind});
        let resource =
            |gvr: &GroupVersionResource| json!({"group": gvr.group, "version": gvr.version, "resource": gvr.resource});

        let request = &self.request;
        let user = &self.request.ctx.user;
        let mut value = json!({
            "kind": kind(&seen_as.kind), "resource": resource(&seen_as.resource),
            "requestKind": kind(&self.target.kind), "requestResource": resource(&self.target.resource),
            "operation": request.operation.as_str(), "dryRun": self.is_dry_run(), "options": self.options_value(),
            "userInfo": without_empty(json!({"username": user.name, "uid": user.uid, "groups": user.groups, "extra": user.extra})),
        });

        let subresource = request.subresource;
        for (key, text) in [
            ("subResource", subresource),
            ("requestSubResource", subresource),
            ("name", request.name),
            ("namespace", request.namespace),
        ] {
            if !text.is_empty() {
                value[key] = text.into();
            }
        }
        value
    }

    /// A patch is admitted with the options of the create or update that it amounts to.
    fn options_value(&self) -> Value {
        let dry_run = Vec::from_iter(self.is_dry_run().then_some("All"));
        without_empty(match self.options {
            Options::Connect => return Value::Null,
            Options::Write(options) => {
                let kind = if self.request.operation == Operation::Create { "CreateOptions" } else { "UpdateOptions" };
                let validation = match options.field_validation {
                    FieldValidation::Ignore => "Ignore",
                    FieldValidation::Strict => "Strict",
                    FieldValidation::Warn => "",
                };
                json!({"apiVersion": "meta.k8s.io/v1", "kind": kind, "dryRun": dry_run,
                    "fieldManager": options.field_manager, "fieldValidation": validation})
            }
            Options::Delete(options) => {
                let propagation = options.propagation.map(|policy| match policy {
                    Propagation::Orphan => "Orphan",
                    Propagation::Background => "Background",
                    Propagation::Foreground => "Foreground",
                });
                let preconditions = json!({"uid": options.uid, "resourceVersion": options.resource_version});
                json!({"apiVersion": "meta.k8s.io/v1", "kind": "DeleteOptions", "dryRun": dry_run,
                    "gracePeriodSeconds": options.grace_period_seconds, "propagationPolicy": propagation,
                    "preconditions": without_empty(preconditions)})
            }
        })
    }
}

/// Go's `omitempty`.
pub(super) fn without_empty(mut object: Value) -> Value {
    let is_empty = |value: &Value| match value {
        Value::Null | Value::Bool(false) => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(map) => map.is_empty(),
        _ => false,
    };
    if let Some(map) = object.as_object_mut() {
        map.retain(|_, value| !is_empty(value));
    }
    object
}
