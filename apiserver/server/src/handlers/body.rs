//! Decoding request bodies.

use super::yaml;
use crate::audit::RequestBody;
use crate::http::{self, BodyBudget, negotiation_status};
use crate::request::{RequestMemory, ResourceRequest};
use ::http::header::CONTENT_TYPE;
use ::http::{HeaderMap, Request};
use bytes::Bytes;
use serde_json::Value;
use xebec_api::codec::{self, Budget, Census, Decoded};
use xebec_api::{GroupVersionKind, Release, Status, meta};
use xebec_apiserver_core::limits::Extent;
use xebec_apiserver_core::registry::ResourceDescriptor;
use xebec_apiserver_core::request::{FieldValidation, MediaType, negotiate_input};
use xebec_apiserver_core::validate::gated::later_fields;

/// Warnings sent for one request; upstream bounds them by size instead.
const WARNINGS_MAX: usize = 64;
/// Bytes of YAML for which the memory of one value is reserved before they are parsed.
const YAML_BYTES_PER_VALUE: usize = 4;

/// A request's body.
pub struct Payload {
    /// The whole body, not yet decoded.
    pub bytes: Bytes,
    /// Content-Type as given.
    pub content_type: String,
    memory: RequestMemory,
    /// The cluster's Kubernetes version, which decides what is an unknown field.
    release: Release,
    /// Absent if the request is not audited.
    audit: Option<RequestBody>,
}

impl Payload {
    /// Reads the body of a request.
    pub async fn read(
        bodies: &BodyBudget,
        request: &ResourceRequest,
        http_request: Request<http::InboundBody>,
    ) -> Result<Self, Status> {
        let content_type = content_type(http_request.headers()).to_owned();
        let mut memory = bodies.reserve(&request.ctx.user.name);
        let (head, body) = http_request.into_parts();
        let bytes = http::read_body(body, &mut memory).await?;
        request.memory.replace(memory);

        let audit = head.extensions.get::<RequestBody>().cloned();
        if let Some(audit) = &audit {
            audit.note_read(bytes.len());
        }
        let release = request.release();
        Ok(Self { bytes, content_type, memory: request.memory.clone(), release, audit })
    }

    /// The fields of a decoded object that only a later release knows.
    pub fn later_fields(
        &self,
        gvk: &GroupVersionKind,
        object: &Value,
    ) -> impl Iterator<Item = codec::StrictError> + use<> {
        later_fields(self.release, gvk, object).into_iter().map(codec::StrictError::UnknownField)
    }

    /// Runs a decoder within the limits of a body, as [`RequestMemory::decode`] does.
    pub fn decode<T>(&self, decoder: impl FnOnce(&Budget<'_>) -> T) -> Result<T, Status> {
        self.memory.decode(self.bytes.len(), Budget::BODY, decoder)
    }

    /// The body as YAML, with the error about its duplicate keys. `context` begins the message of a 400.
    pub fn yaml(&self, context: &str) -> Result<(Value, Option<String>), Status> {
        if let Some(value) = self.decode(|budget| yaml::plain_json(&self.bytes, budget))? {
            return Ok((value, None));
        }

        // The YAML reader enforces the same limits, but does not report its progress.
        let census = Census { maps: 0, values: self.bytes.len() / YAML_BYTES_PER_VALUE };
        self.memory.reserve_for(Extent { depth: 0, bytes: self.bytes.len(), census })?;
        let (value, duplicates) =
            yaml::read(&self.bytes).map_err(|error| Status::bad_request(format!("{context}: {error}")))?;
        self.memory.reserve_for(Extent::of(&value))?;
        Ok((value, duplicates))
    }

    /// Hands what the body was decoded to over to the request's audit event.
    pub fn audit(&self, decoded: &Value) {
        if let Some(audit) = &self.audit {
            audit.record(decoded);
        }
    }

    /// Decodes an object of the request's kind, with warnings about unknown and duplicate fields.
    pub fn object(
        &self,
        request: &ResourceRequest,
        validation: FieldValidation,
    ) -> Result<(Value, Vec<String>), Status> {
        let descriptor = &request.served.descriptor;
        if descriptor.custom.is_some() {
            self.custom_object(descriptor, validation)
        } else {
            self.object_of(&descriptor.gvk, validation)
        }
    }

    /// Decodes a custom resource, which has no protobuf encoding.
    fn custom_object(
        &self,
        descriptor: &ResourceDescriptor,
        validation: FieldValidation,
    ) -> Result<(Value, Vec<String>), Status> {
        let media = negotiate_input(&self.content_type).map_err(negotiation_status)?;
        let refused = |error: &dyn std::fmt::Display| {
            let GroupVersionKind { version, kind, .. } = &descriptor.gvk;
            Status::bad_request(format!("{kind} in version {version:?} cannot be handled as a {kind}: {error}"))
        };

        let mut found = Vec::new();
        let value = match media {
            MediaType::Protobuf => {
                return Err(Status::unsupported_media_type(&["application/json", "application/yaml"]));
            }
            MediaType::Yaml => {
                let (value, duplicates) = self.yaml("error converting YAML to JSON")?;
                found.extend(duplicates);
                value
            }
            MediaType::Json => {
                let Decoded { value, strict } = self
                    .decode(|budget| codec::decode_untyped_within(&self.bytes, budget))?
                    .map_err(|error| refused(&error))?;
                found.extend(strict.iter().map(ToString::to_string));
                value
            }
        };

        let kind = meta::kind(&value);
        if kind.is_empty() {
            return Err(Status::bad_request(format!("Object 'Kind' is missing in '{value}'")));
        }
        expect_kind(&descriptor.gvk, meta::api_version(&value), kind)?;

        let Decoded { mut value, strict } = descriptor.decode_object(value).map_err(|error| refused(&error))?;
        found.extend(strict.iter().map(ToString::to_string));

        meta::set_gvk(&mut value, &descriptor.gvk);
        self.audit(&value);
        Ok((value, check_strict(&descriptor.gvk, &found, validation)?))
    }

    /// An object of this kind, with warnings about fields.
    pub fn object_of(
        &self,
        gvk: &GroupVersionKind,
        validation: FieldValidation,
    ) -> Result<(Value, Vec<String>), Status> {
        let media = negotiate_input(&self.content_type).map_err(negotiation_status)?;
        let bad = |error: codec::Error| undecodable(gvk, &error);

        if media == MediaType::Protobuf {
            let unknown = codec::decode_envelope(&self.bytes).map_err(bad)?;
            expect_kind(gvk, unknown.api_version, unknown.kind)?;
            let mut object =
                self.decode(|budget| codec::decode_protobuf_within(gvk, unknown.raw, budget))?.map_err(bad)?;
            meta::set_gvk(&mut object, gvk);
            self.audit(&object);
            return Ok((object, Vec::new()));
        }

        let mut found = Vec::new();
        let Decoded { mut value, strict } = match media {
            MediaType::Yaml => {
                let (value, duplicates) = self.yaml("error converting YAML to JSON")?;
                expect_kind(gvk, meta::api_version(&value), meta::kind(&value))?;
                found.extend(duplicates);
                self.decode(|budget| codec::decode_value_within(gvk, &value, budget))?.map_err(bad)?
            }
            _ => {
                let (api_version, kind) = codec::peek_type(&self.bytes).map_err(bad)?;
                expect_kind(gvk, &api_version, &kind)?;
                self.decode(|budget| codec::decode_json_within(gvk, &self.bytes, budget))?.map_err(bad)?
            }
        };

        found.extend(strict.into_iter().chain(self.later_fields(gvk, &value)).map(|error| error.to_string()));
        meta::set_gvk(&mut value, gvk);
        self.audit(&value);
        Ok((value, check_strict(gvk, &found, validation)?))
    }
}

/// The Content-Type header; empty if it is missing or not text.
pub fn content_type(headers: &HeaderMap) -> &str {
    headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Applies `fieldValidation` to unknown and duplicate fields: warnings, or a 400.
fn check_strict(gvk: &GroupVersionKind, strict: &[String], validation: FieldValidation) -> Result<Vec<String>, Status> {
    strict_warnings(strict, validation).map_err(|error| {
        let GroupVersionKind { version, kind, .. } = gvk;
        Status::bad_request(format!("{kind} in version {version:?} cannot be handled as a {kind}: {error}"))
    })
}

/// The unknown and duplicate fields that `fieldValidation=Strict` rejects.
#[derive(Debug, thiserror::Error)]
#[error("strict decoding error: {}", .0.join(", "))]
pub struct StrictDecodingError(Vec<String>);

/// The warnings about unknown and duplicate fields, or an error under `fieldValidation=Strict`.
pub fn strict_warnings(strict: &[String], validation: FieldValidation) -> Result<Vec<String>, StrictDecodingError> {
    match validation {
        _ if strict.is_empty() => Ok(Vec::new()),
        FieldValidation::Ignore => Ok(Vec::new()),
        FieldValidation::Warn => Ok(strict.iter().flat_map(|e| yaml::warnings(e)).take(WARNINGS_MAX).collect()),
        FieldValidation::Strict => Err(StrictDecodingError(strict.to_vec())),
    }
}

/// Checks the body's `apiVersion` and `kind` against the URL's. Missing ones are accepted.
fn expect_kind(gvk: &GroupVersionKind, api_version: &str, kind: &str) -> Result<(), Status> {
    let wanted = gvk.api_version();
    let generic = gvk.kind == "DeleteOptions" && kind == "DeleteOptions";
    // It has the same fields, and cluster-autoscaler and fabric8 still send it.
    let is_old_eviction = gvk.group == "policy" && gvk.kind == "Eviction" && api_version == "policy/v1beta1";

    if (kind.is_empty() || kind == gvk.kind) && (api_version.is_empty() || api_version == wanted || is_old_eviction)
        || generic
    {
        return Ok(());
    }

    let given = GroupVersionKind::from_api_version(api_version, kind).unwrap_or_default();
    if kind != gvk.kind {
        return Err(Status::bad_request(format!(
            "{kind} in version {:?} cannot be handled as a {}: converting ({}.{kind}) to ({}.{}): unknown conversion",
            given.version, gvk.kind, given.version, gvk.version, gvk.kind
        )));
    }
    Err(Status::bad_request(format!(
        "the API version in the data ({api_version}) does not match the expected API version ({wanted})"
    )))
}

fn undecodable(gvk: &GroupVersionKind, error: &codec::Error) -> Status {
    Status::bad_request(format!(
        "{} in version {:?} cannot be handled as a {}: {error}",
        gvk.kind, gvk.version, gvk.kind
    ))
}
