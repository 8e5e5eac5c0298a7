//! The document of a PATCH, and what strict decoding finds in the document itself (apiserver `handlers/patch.go`).

use super::body::Payload;
use super::yaml;
use crate::request::ResourceRequest;
use serde_json::Value;
use xebec_api::codec::{Decoded, StrictError};
use xebec_api::{GroupVersionKind, Status, codec, meta};
use xebec_apiserver_core::custom::Schema;
use xebec_apiserver_core::patch::PatchType;
use xebec_apiserver_core::patch::apply::schema_errors;
use xebec_apiserver_core::request::{FieldValidation, OptionsError, WriteOptions};

/// The members of a JSON Patch operation.
const OPERATION: [&str; 4] = ["op", "path", "from", "value"];
/// Unknown members of operations that are reported for one patch.
const UNKNOWN_MEMBERS_MAX: usize = 100;

/// A patch as sent.
pub struct PatchBody {
    /// The patch format that Content-Type names.
    pub kind: PatchType,
    /// The parsed patch, or the applied configuration.
    pub value: Value,
    /// What strict decoding rejects in a document that is not applied, in upstream's words.
    pub strict: Vec<String>,
    /// Warnings about an applied document.
    pub warnings: Vec<String>,
    /// The error about an applied document's unknown fields.
    undeclared: Option<Box<Status>>,
}

impl PatchBody {
    /// Reads a patch of an object, or of a subresource, of this kind.
    pub fn read(
        request: &ResourceRequest,
        gvk: &GroupVersionKind,
        payload: &Payload,
        options: &WriteOptions,
    ) -> Result<Self, Status> {
        let unsupported = || {
            let strategic = request.served.has_protobuf;
            let accepted = PatchType::ACCEPTED.into_iter().filter(|media| strategic || !media.contains("strategic"));
            Status::unsupported_media_type(&accepted.collect::<Vec<_>>())
        };
        let kind = PatchType::of_content_type(&payload.content_type).ok_or_else(unsupported)?;
        if kind == PatchType::Strategic && !request.served.has_protobuf {
            return Err(unsupported());
        }

        if kind == PatchType::Apply {
            return applied(request, gvk, payload, options);
        }
        if options.force {
            let why = "may not be specified for non-apply patch";
            return Err(OptionsError::forbidden("PatchOptions", "force", why).to_status());
        }

        let Decoded { value, strict } = payload
            .decode(|budget| codec::decode_untyped_within(&payload.bytes, budget))?
            .map_err(|error| Status::bad_request(format!("error decoding patch: {error}")))?;
        payload.audit(&value);

        let strict = if kind == PatchType::Json {
            unknown_members(&value)
                .take(UNKNOWN_MEMBERS_MAX)
                .chain(strict.iter().map(ToString::to_string))
                .map(|e| format!("json patch {e}"))
                .collect()
        } else {
            strict.iter().map(ToString::to_string).collect()
        };
        Ok(Self { kind, value, strict, warnings: Vec::new(), undeclared: None })
    }

    /// Rejects an applied document with unknown fields. It comes after the 404 for a subresource of a missing object.
    pub fn check_fields(&self) -> Result<(), Status> {
        self.undeclared.as_deref().cloned().map_or(Ok(()), Err)
    }
}

fn unknown_members(patch: &Value) -> impl Iterator<Item = String> {
    let operations = patch.as_array().into_iter().flatten().enumerate();
    operations.flat_map(|(number, operation)| {
        let members = operation.as_object().into_iter().flat_map(|members| members.keys());
        let unknown = members.filter(|member| !OPERATION.contains(&member.as_str()));
        unknown.map(move |member| StrictError::UnknownField(format!("[{number}].{member}")).to_string())
    })
}

fn applied(
    request: &ResourceRequest,
    gvk: &GroupVersionKind,
    payload: &Payload,
    options: &WriteOptions,
) -> Result<PatchBody, Status> {
    if options.field_manager.is_empty() {
        let why = "is required for apply patch";
        return Err(OptionsError::required("PatchOptions", "fieldManager", why).to_status());
    }

    let (mut value, duplicates) = payload.yaml("error decoding YAML")?;
    payload.audit(&value);

    let descriptor = &request.served.descriptor;
    if descriptor.custom.is_some() {
        // 2.0 must not conflict with a stored 2.
        xebec_apiserver_core::custom::pruning::normalize_numbers(&mut value);
    }
    let decoded = if *gvk == descriptor.gvk && descriptor.custom.is_some() {
        descriptor.decode_object(value.clone()).map_err(|error| error.to_string())
    } else {
        payload.decode(|budget| codec::decode_value_within(gvk, &value, budget))?.map_err(|error| error.to_string())
    };
    let mut decoded = decoded.map_err(Status::bad_request)?;
    if let Some(schema) = descriptor.custom.as_ref().and_then(|kind| kind.schema()) {
        decoded
            .strict
            .retain(|error| !matches!(error, StrictError::UnknownField(path) if is_below_preserving(schema, path)));
    }
    decoded.strict.extend(payload.later_fields(gvk, &decoded.value));
    check_applied(request, gvk, &value)?;
    let undeclared = check_fields_declared(gvk, &value, &decoded.strict).err().map(Box::new);

    let warnings = match (duplicates, options.field_validation) {
        (None, _) | (_, FieldValidation::Ignore) => Vec::new(),
        (Some(error), FieldValidation::Warn) => yaml::warnings(&error).collect(),
        (Some(error), FieldValidation::Strict) => {
            let message = format!("error strict decoding YAML: error converting YAML to JSON: {error}");
            return Err(Status::bad_request(message));
        }
    };
    Ok(PatchBody { kind: PatchType::Apply, value, strict: Vec::new(), warnings, undeclared })
}

/// Whether a field such as `spec.items[0].name` is at any depth below one that preserves unknown fields, or in an object that
/// declares none. An apply may state it, and it is pruned.
fn is_below_preserving(root: &Schema, path: &str) -> bool {
    if path.starts_with("metadata.") {
        return false;
    }

    let mut schema = root;
    for step in path.split(['.', '[']) {
        let below = if step.ends_with(']') { schema.items.as_deref() } else { schema.field(step) };
        match below {
            Some(below) if !schema.preserves_unknown => schema = below,
            _ => break,
        }
    }
    schema.preserves_unknown || (schema.type_name == "object" && schema.properties.is_empty())
}

/// An applier owns every field that it states, so an unknown one is rejected whatever `fieldValidation` says.
fn check_fields_declared(gvk: &GroupVersionKind, config: &Value, strict: &[StrictError]) -> Result<(), Status> {
    let unknown: Vec<String> = strict
        .iter()
        .map(|error| match error {
            StrictError::UnknownField(path) => format!(".{path}: field not declared in schema"),
            StrictError::DuplicateField(path) => format!(".{path}: duplicate entries for key"),
        })
        .collect();
    schema_errors(gvk, config, &unknown)
}

fn check_applied(request: &ResourceRequest, gvk: &GroupVersionKind, body: &Value) -> Result<(), Status> {
    let api_version = meta::api_version(body);
    let kind = meta::kind(body);
    if kind.is_empty() || api_version.is_empty() {
        return Err(Status::bad_request("the applied object must have apiVersion and kind"));
    }
    if kind != gvk.kind || api_version != gvk.api_version() {
        return Err(Status::bad_request(format!(
            "Incorrect version specified in apply patch. Specified patch version: {api_version}, expected: {}",
            gvk.api_version()
        )));
    }

    let name = meta::name(body);
    if !name.is_empty() && name != request.info.name {
        let message =
            format!("the name of the object ({name}) does not match the name on the URL ({})", request.info.name);
        return Err(Status::bad_request(message));
    }

    if meta::get(body, &["metadata", "managedFields"])
        .is_some_and(|fields| fields.as_array().is_some_and(|list| !list.is_empty()))
    {
        return Err(Status::bad_request("metadata.managedFields must be nil"));
    }
    Ok(())
}
