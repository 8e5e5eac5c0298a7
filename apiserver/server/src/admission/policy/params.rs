//! The params of policies: reading them, and the permission that referring to them takes.

use crate::admission::authorizer::decide;
use crate::authz::Authorizer;
use crate::objects::Objects;
use crate::registry::ServedResource;
use crate::request::ResourceRequest;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use xebec_api::field::{Error, Path};
use xebec_api::selector::LabelSelector;
use xebec_api::{GroupVersionKind, Status, meta};
use xebec_apiserver_core::admission::Attributes;
use xebec_apiserver_core::admission::policy::{Binding, ParamQuery, param_kind};
use xebec_apiserver_core::cel::AccessCheck;

/// Time a request waits for the cache of a param kind.
const CACHE_WAIT: Duration = Duration::from_secs(15);
/// Params that one binding may select: each is one evaluation of the policy.
const SELECTED_PARAMS_MAX: usize = 1000;

/// The stored resource of a kind, even if its CRD was only just established through another master.
pub async fn served_kind(objects: &Objects, kind: &GroupVersionKind) -> Option<Arc<ServedResource>> {
    let is_it = |served: &&Arc<ServedResource>| served.descriptor.gvk == *kind && served.is_stored();
    let known = objects.registry.all().chain(objects.crd_registry().all()).find(is_it).cloned();
    if known.is_some() {
        return known;
    }
    objects.current_crd_registry().await.all().find(is_it).cloned()
}

/// The values of `params` for one binding, as they were when the request began or later.
pub(super) async fn collect_params(
    request: &ResourceRequest,
    served: &Arc<ServedResource>,
    binding: &Binding,
    namespace: &str,
) -> Result<Vec<Value>, String> {
    let objects = &request.objects;
    let query = binding.locate_params(served.descriptor.namespaced, namespace).map_err(|error| error.to_string())?;
    let found = match query {
        None => return Ok(vec![Value::Null]),
        Some(ParamQuery::Named(namespace, name)) => {
            objects.get(served, namespace, name).await.map(|found| Vec::from_iter(found.map(|stored| stored.object)))
        }
        Some(ParamQuery::Selected(namespace, selector)) => select(objects, served, namespace, &selector).await,
    };

    let params = found.map_err(|status| status.message)?;
    binding.check_param_count(params.len()).map_err(|error| error.to_string())?;
    Ok(params)
}

async fn select(
    objects: &Objects,
    served: &Arc<ServedResource>,
    namespace: &str,
    selector: &LabelSelector,
) -> Result<Vec<Value>, Status> {
    let cache = objects.cache(served);
    let revision = if cache.is_exact() { objects.store.current_revision().await? } else { 1 };
    if !cache.wait(revision, CACHE_WAIT).await {
        let kind = &served.descriptor.gvk;
        return Err(Status::service_unavailable(format!(
            "paramKind kind `{kind}` not yet synced to use for admission"
        )));
    }

    let prefix = served.local_prefix(namespace);
    let (snapshot, _) = cache.snapshot();
    let range = snapshot.range(Arc::<str>::from(prefix.as_str())..).take_while(|(key, _)| key.starts_with(&prefix));
    let mut selected: Vec<_> =
        range.map(|(_, entry)| entry).filter(|entry| selector.matches(Some(&entry.labels))).cloned().collect();
    if selected.len() > SELECTED_PARAMS_MAX {
        return Err(Status::bad_request(format!(
            "paramRef selects more than the limit of {SELECTED_PARAMS_MAX} params"
        )));
    }

    objects.convert_entries(served, &mut selected).await?;
    Ok(selected.into_iter().map(|entry| served.read(&entry)).collect())
}

/// Rejects a policy or binding that refers to params which its author may not read: a message expression could
/// reveal them. For writes to `admissionregistration.k8s.io`.
///
/// # Errors
/// 422, as upstream.
pub async fn authorize_params(
    authorizer: &Authorizer,
    request: &ResourceRequest,
    attributes: &Attributes<'_>,
    object: &Value,
) -> Result<(), Status> {
    let resource = attributes.request.resource;
    if !attributes.request.subresource.is_empty() {
        return Ok(());
    }

    let spec = &object["spec"];
    let is_changed = |field: &str| attributes.request.old.is_none_or(|old| old["spec"][field] != spec[field]);
    let objects = &request.objects;
    let user = &request.ctx.user.name;
    let (field, kind, detail) = if spec["paramKind"].is_object() && is_changed("paramKind") {
        let kind = meta::kind(&spec["paramKind"]);
        let api_version = meta::api_version(&spec["paramKind"]);
        let what = format!("all objects of the referenced paramKind (kind={kind}, apiVersion={api_version})");
        ("spec.paramKind", param_kind(spec), format!("user {user} must have \"get\" permission on {what}"))
    } else if spec["paramRef"].is_object() && (is_changed("paramRef") || is_changed("policyName")) {
        let policies = resource.resource.replace("policybindings", "policies");
        let policy = objects.live(&resource.group, &policies, "", meta::str_at(spec, &["policyName"])).await?;
        let kind = policy.and_then(|(policy, _)| param_kind(&policy["spec"]));
        (
            "spec.paramRef",
            kind,
            format!("user {user} does not have permission to read the objects referenced by paramRef"),
        )
    } else {
        return Ok(());
    };

    // A kind that is not served yet may become any resource, so it takes the wildcard permission.
    let mut group = "*".to_owned();
    let mut plural = "*".to_owned();
    if let Some(kind) = kind {
        plural = served_kind(objects, &kind).await.map_or(plural, |served| served.api.plural.clone());
        group = kind.group;
    }

    let stated = |key: &str| meta::str_at(spec, &["paramRef", key]).to_owned();
    let verb = if spec["paramRef"]["selector"].is_object() { "list" } else { "get" };
    let namespace = stated("namespace");
    let name = stated("name");
    let check = AccessCheck { verb: verb.into(), group, resource: plural, namespace, name, ..AccessCheck::default() };

    if decide(authorizer, request, &check).await.allowed {
        return Ok(());
    }
    request.served.descriptor.invalid_unless_empty(object, &[Error::forbidden(&Path::new(field), detail)])
}
