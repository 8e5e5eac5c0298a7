//! Single writes: each manifest, and each change of one of its fields, as a create and as an update.

use std::{path::PathBuf, time::Duration};

use anyhow::{Context as _, Result};
use futures::future::{join, try_join};
use http::Method;
use serde_json::Value;
use xebec_api::meta;

use super::{
    manifests, mutations,
    response::Response,
    tally::{Criteria, Tally},
};
use crate::{
    api::{Api, JSON, JSON_PATCH, until},
    objects::named,
};

/// Every namespaced object goes here.
const NAMESPACE: &str = "default";
/// Kinds without which others are not admitted. They are compared and stored first.
const PREREQUISITES: [&str; 4] = ["CustomResourceDefinition", "ServiceAccount", "PriorityClass", "RuntimeClass"];
/// Kinds that are never stored: the servers would call webhooks, or admit later objects by what their caches have seen so far.
/// Xebec's would also carry out a migration.
const DRY_RUN_ONLY: [&str; 8] = [
    "APIService",
    "MutatingWebhookConfiguration",
    "ValidatingWebhookConfiguration",
    "ValidatingAdmissionPolicyBinding",
    "MutatingAdmissionPolicyBinding",
    "LimitRange",
    "ResourceQuota",
    "StorageVersionMigration",
];
/// Time for a new CRD to appear in discovery.
const DISCOVERY_WAIT: Duration = Duration::from_secs(10);

/// Fails if a write shows a difference without an explanation.
pub async fn compare(apis: [&Api; 2], manifests: &[PathBuf], criteria: Criteria) -> Result<()> {
    let mut objects = manifests::read(manifests)?;
    objects.insert(0, named("v1", "ServiceAccount", "default"));
    objects.sort_by_key(|object| !PREREQUISITES.contains(&meta::kind(object)));

    let mut tally = Tally::new(criteria);
    for object in &objects {
        compare_object(apis, object, &mut tally).await?;
    }
    tally.conclude()
}

async fn compare_object([stock, ours]: [&Api; 2], object: &Value, tally: &mut Tally) -> Result<()> {
    let both = async |method: Method, path: &str, body: &Value| {
        let media_type = if method == Method::PATCH { JSON_PATCH } else { JSON };
        let send = |api| Response::to(api, &method, path, media_type, body);
        let (expected, actual) = join(send(stock), send(ours)).await;
        // kube-apiserver panics on some invalid objects, and then resets the stream.
        let expected = match expected {
            Ok(response) => response,
            Err(error) => stock.until_ready().await.map(|()| Response::aborted(&error))?,
        };
        anyhow::Ok((expected.without_chosen_values(), actual?.without_chosen_values()))
    };
    let subject = format!("{}/{}", meta::kind(object), meta::name(object));
    let (collection, _) = try_join(collection_of(stock, object), collection_of(ours, object)).await?;
    let mutations = mutations::of(object);

    for mutation in &mutations {
        let responses = both(Method::POST, &format!("{collection}?dryRun=All"), &mutation.apply(object)).await?;
        tally.record(&format!("create {subject} {mutation}"), &responses);
    }

    let is_stored = !DRY_RUN_ONLY.contains(&meta::kind(object));
    let query = if is_stored { "" } else { "?dryRun=All" };
    let responses = both(Method::POST, &format!("{collection}{query}"), object).await?;
    tally.record(&format!("create {subject}"), &responses);

    if is_stored && responses.0.is_success() {
        let path = format!("{collection}/{}?dryRun=All", meta::name(object));
        for mutation in &mutations {
            tally
                .record(&format!("update {subject} {mutation}"), &both(Method::PATCH, &path, &mutation.patch()).await?);
        }
    }
    Ok(())
}

/// The URL path to which an object is posted.
async fn collection_of(api: &Api, object: &Value) -> Result<String> {
    let version = meta::api_version(object);
    let base = if version == "v1" { "/api/v1".to_owned() } else { format!("/apis/{version}") };

    let find = async || {
        let discovery = api.get(&base).await?;
        let resources = meta::list_at(&discovery, &["resources"]);
        let is_its = |each: &&Value| each["kind"] == object["kind"] && !meta::str_at(each, &["name"]).contains('/');
        let resource = resources.iter().find(is_its).context("add its CRD to the manifests")?;

        let scope = if resource["namespaced"] == true { format!("/namespaces/{NAMESPACE}") } else { String::new() };
        Ok(format!("{base}{scope}/{}", meta::str_at(resource, &["name"])))
    };
    until(&format!("{version} serves {}", meta::kind(object)), DISCOVERY_WAIT, find).await
}
