//! Creating and updating from YAML: first as a dry run whose result is shown as a diff, then for real.

use http::Method;
use serde_json::Value;
use xebec_api::meta;

use super::object::{Outcome, Target};
use crate::{
    client::{ApiError, User},
    model::{
        discovery::{Resource, api_path},
        url::{Parameters, is_segment, with_query},
        yaml::{self, FieldError, Manifest},
    },
    pages::editor,
};

/// Attempts of an update that conflicts only with writes of the status.
const UPDATE_ATTEMPTS_MAX: usize = 5;

/// A write as the server took it.
struct Written {
    resource: Resource,
    /// Null for a new object.
    before: Value,
    after: Value,
    warnings: Vec<String>,
}

enum Failure {
    /// Shown at the manifest's lines.
    Fields(Vec<FieldError>),
    Request(ApiError),
}

impl From<ApiError> for Failure {
    fn from(error: ApiError) -> Self {
        Self::Request(error)
    }
}

impl From<FieldError> for Failure {
    fn from(error: FieldError) -> Self {
        Self::Fields(vec![error])
    }
}

pub async fn create(user: &User, form: &Parameters) -> Result<Outcome, ApiError> {
    outcome(post(user, form).await, form, "Created")
}

pub async fn update(target: &Target<'_>, form: &Parameters) -> Result<Outcome, ApiError> {
    outcome(put(target, form).await, form, "Saved")
}

async fn post(user: &User, form: &Parameters) -> Result<Written, Failure> {
    let manifest = Manifest::parse(form.get("manifest"))?;
    let api_version = meta::api_version(&manifest.object);
    let kind = meta::kind(&manifest.object);
    let unknown = || manifest.error("kind", format!("the cluster has no kind {kind} in {api_version}"));
    let resource = user.resource(|resource| resource.is_kind(api_version, kind)).await?.ok_or_else(unknown)?;
    if !api_version.split('/').all(is_segment) {
        return Err(unknown().into());
    }

    let namespace = match (resource.is_namespaced, meta::namespace(&manifest.object)) {
        (false, _) => "",
        (true, "") => form.get("namespace"),
        (true, given) => given,
    };
    if resource.is_namespaced && !is_segment(namespace) {
        return Err(manifest.error("metadata.namespace", "not a valid namespace").into());
    }

    // The manifest's version, which need not be the preferred one.
    let url = write_url(&api_path(api_version, namespace, &resource.plural), form);
    let result = user.api.write(Method::POST, &url, "application/json", &manifest.object).await;
    let (after, warnings) = result.map_err(|error| at_fields(&manifest, error))?;
    Ok(Written { resource, before: Value::Null, after, warnings })
}

/// The form's `digest` is that of the object that the editor began with.
async fn put(target: &Target<'_>, form: &Parameters) -> Result<Written, Failure> {
    let mut manifest = Manifest::parse(form.get("manifest"))?;
    let api = &target.user.api;

    let mut attempts = 0;
    loop {
        let before = api.get(&target.path()).await?;
        if yaml::digest(&yaml::editable(&before, target.resource.has_subresource("status"))) != form.get("digest") {
            let message =
                "The object was changed by someone else after this page was opened. Copy your text, and reload.";
            return Err(FieldError::at(None, message).into());
        }

        meta::set_str(&mut manifest.object, "resourceVersion", meta::resource_version(&before));
        attempts += 1;
        match api.write(Method::PUT, &write_url(&target.path(), form), "application/json", &manifest.object).await {
            Ok((after, warnings)) => return Ok(Written { resource: target.resource.clone(), before, after, warnings }),
            Err(error) if error.code() == 409 && attempts < UPDATE_ATTEMPTS_MAX => {}
            Err(error) => return Err(at_fields(&manifest, error)),
        }
    }
}

fn write_url(path: &str, form: &Parameters) -> String {
    let dry_run = if form.has("save") { "" } else { "All" };
    with_query(path, [("fieldManager", "xebec-dashboard"), ("fieldValidation", "Strict"), ("dryRun", dry_run)])
}

fn at_fields(manifest: &Manifest, error: ApiError) -> Failure {
    match &error {
        ApiError::Rejected { code: 400..=499, message, details, .. } => {
            Failure::Fields(manifest.errors(message, details))
        }
        _ => Failure::Request(error),
    }
}

fn outcome(result: Result<Written, Failure>, form: &Parameters, verb: &str) -> Result<Outcome, ApiError> {
    match result {
        Ok(Written { resource, after, warnings, .. }) if form.has("save") => {
            let outcome = Outcome::message(format!("{verb} {} {}.", resource.kind, meta::name(&after)), &warnings);
            Ok(Outcome {
                location: Some(resource.object(meta::namespace(&after), meta::name(&after)).to_string()),
                ..outcome
            })
        }
        Ok(Written { resource, before, after, warnings }) => {
            let text = |object: &Value| match object {
                Value::Null => String::new(),
                _ => yaml::write(&yaml::editable(object, resource.has_subresource("status"))),
            };
            Ok(Outcome {
                html: Some(editor::diff(&text(&before), &text(&after), &warnings).into_string()),
                ..Outcome::default()
            })
        }
        Err(Failure::Fields(errors)) => {
            let lines = errors.iter().filter_map(|error| error.line).collect();
            Ok(Outcome { html: Some(editor::errors(&errors).into_string()), lines, ..Outcome::default() })
        }
        Err(Failure::Request(error)) => Err(error),
    }
}
