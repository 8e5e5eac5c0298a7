//! Chooses the action that a form asks for; and those on workloads and on any object.

use http::Method;
use jiff::Timestamp;
use serde::Serialize;
use serde_json::{Value, json};

use super::{manifest, node};
use crate::{
    client::{ApiError, Collection, Selection, User},
    model::{
        discovery::{Resource, api_path},
        url::{ObjectRef, Parameters, Route, list_url},
        workload::{self, Kind},
    },
};

pub const MERGE_PATCH: &str = "application/merge-patch+json";

/// What the browser does after an action.
#[derive(Debug, Default, Serialize)]
pub struct Outcome {
    /// Shown for a moment.
    pub message: String,
    /// The page to go to.
    pub location: Option<String>,
    /// For the editor: a diff, or the errors.
    pub html: Option<String>,
    /// For the editor: the lines that have errors.
    pub lines: Vec<usize>,
}

impl Outcome {
    pub fn message(message: String, warnings: &[String]) -> Self {
        let message = warnings.iter().fold(message, |text, warning| format!("{text} Warning: {warning}"));
        Self { message, ..Self::default() }
    }
}

/// The object of an action.
pub struct Target<'a> {
    pub user: &'a User,
    pub resource: Resource,
    pub object: &'a ObjectRef,
}

impl Target<'_> {
    pub fn path(&self) -> String {
        self.resource.object_path(&self.object.namespace, &self.object.name)
    }

    /// Returns the server's warnings.
    pub async fn patch(&self, subresource: &str, content_type: &str, patch: &Value) -> Result<Vec<String>, ApiError> {
        let url = format!("{}{subresource}?fieldManager=xebec-dashboard", self.path());
        Ok(self.user.api.write(Method::PATCH, &url, content_type, patch).await?.1)
    }
}

pub async fn perform(user: &User, route: &Route, form: &Parameters) -> Result<Outcome, ApiError> {
    let unknown = || ApiError::rejected(404, "there is no such action");
    let (object, action) = match route {
        Route::Create => return manifest::create(user, form).await,
        Route::Object(object, action) => (object, action.as_str()),
        _ => return Err(unknown()),
    };
    let target = Target { user, resource: user.resource_by_id(&object.resource).await?, object };
    match (action, Kind::of_resource(&object.resource).filter(|kind| kind.rolls_out())) {
        ("edit", _) => manifest::update(&target, form).await,
        ("delete", _) => delete(&target, form.get("uid")).await,
        ("scale", _) => scale(&target, form.get("replicas")).await,
        ("restart", Some(_)) => restart(&target).await,
        ("roll-back", Some(kind)) => roll_back(&target, kind, form.get("revision")).await,
        ("cordon", _) if object.resource == "nodes" => node::cordon(&target, true).await,
        ("uncordon", _) if object.resource == "nodes" => node::cordon(&target, false).await,
        ("drain", _) if object.resource == "nodes" => node::drain(&target, form).await,
        _ => Err(unknown()),
    }
}

/// The uid keeps a page from deleting a newer object of the same name.
async fn delete(target: &Target<'_>, uid: &str) -> Result<Outcome, ApiError> {
    let mut options = json!({"apiVersion": "v1", "kind": "DeleteOptions", "propagationPolicy": "Background"});
    if !uid.is_empty() {
        options["preconditions"] = json!({"uid": uid});
    }
    let (_, warnings) = target.user.api.write(Method::DELETE, &target.path(), "application/json", &options).await?;
    let ObjectRef { resource, namespace, name } = target.object;
    let outcome = Outcome::message(format!("Deleted {} {name}.", target.resource.kind), &warnings);
    Ok(Outcome { location: Some(list_url(resource, namespace)), ..outcome })
}

async fn scale(target: &Target<'_>, replicas: &str) -> Result<Outcome, ApiError> {
    let invalid = |_| ApiError::bad_request(format!("{replicas:?} is not a number of replicas"));
    let replicas: u32 = replicas.trim().parse().map_err(invalid)?;
    let warnings = target.patch("/scale", MERGE_PATCH, &json!({"spec": {"replicas": replicas}})).await?;
    Ok(Outcome::message(format!("Scaled {} to {replicas}.", target.object.name), &warnings))
}

/// As kubectl, which refuses too: a paused Deployment would take the change and do nothing.
async fn unpaused(target: &Target<'_>) -> Result<Value, ApiError> {
    let object = target.user.api.get(&target.path()).await?;
    if object["spec"]["paused"] == true {
        return Err(ApiError::rejected(409, format!("{} is paused; resume its rollout first", target.object.name)));
    }
    Ok(object)
}

async fn restart(target: &Target<'_>) -> Result<Outcome, ApiError> {
    unpaused(target).await?;
    let warnings = target.patch("", MERGE_PATCH, &workload::restart_patch(Timestamp::now())).await?;
    Ok(Outcome::message(format!("Restarting {}.", target.object.name), &warnings))
}

async fn roll_back(target: &Target<'_>, kind: Kind, wanted: &str) -> Result<Outcome, ApiError> {
    let object = unpaused(target).await?;
    let path = api_path("apps/v1", &target.object.namespace, workload::revision_resource(kind));
    let (candidates, _) = Collection::<Value>::list(&target.user.api, &Selection::of(path)).await?;
    let revisions = workload::revisions(&object, candidates.iter());
    let Some((number, revision)) = revisions.into_iter().find(|(number, _)| wanted.parse() == Ok(*number)) else {
        return Err(ApiError::rejected(404, format!("{} has no revision {wanted}", target.object.name)));
    };
    let (content_type, patch) = workload::rollback_patch(kind, &object, revision);
    let warnings = target.patch("", content_type, &patch).await?;
    Ok(Outcome::message(format!("Rolling {} back to revision {number}.", target.object.name), &warnings))
}
