//! The same writes to kube-apiserver and to Xebec: each manifest, and each change of one of its fields, as a create and as an update.

mod manifests;
mod mutations;
mod response;
mod tally;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result};
use clap::Args;
use futures::future::{join, try_join};
use http::Method;
use serde_json::Value;
use xebec_api::meta;

use crate::{
    api::{Api, until},
    compare::side::{Programs, Side},
    credentials::Credentials,
    objects::named,
};
use response::Response;
use tally::Tally;

/// Every namespaced object goes here.
const NAMESPACE: &str = "default";
/// Kinds without which others are not admitted. They are compared and stored first.
const PREREQUISITES: [&str; 4] = ["CustomResourceDefinition", "ServiceAccount", "PriorityClass", "RuntimeClass"];
/// Kinds that are never stored: the servers would call webhooks, or admit later objects by what their caches have seen so far.
const DRY_RUN_ONLY: [&str; 7] = [
    "APIService",
    "MutatingWebhookConfiguration",
    "ValidatingWebhookConfiguration",
    "ValidatingAdmissionPolicyBinding",
    "MutatingAdmissionPolicyBinding",
    "LimitRange",
    "ResourceQuota",
];
/// Time for a new CRD to appear in discovery.
const DISCOVERY_WAIT: Duration = Duration::from_secs(10);

#[derive(Args)]
pub struct Flags {
    /// The etcd binary of the stock side
    #[arg(long)]
    etcd: PathBuf,
    /// The directory of kube-apiserver
    #[arg(long)]
    kubernetes: PathBuf,
    /// YAML or JSON files, or directories of them
    #[arg(long, num_args = 1.., required = true)]
    manifests: Vec<PathBuf>,
    /// Also print the cases that differ only in their causes or messages
    #[arg(long)]
    verbose: bool,
}

pub async fn run(xebec: &Path, dir: &Path, flags: &Flags) -> Result<()> {
    let mut objects = manifests::read(&flags.manifests)?;
    objects.insert(0, named("v1", "ServiceAccount", "default"));
    objects.sort_by_key(|object| !PREREQUISITES.contains(&meta::kind(object)));

    let credentials = Credentials::create(dir)?;
    let stock =
        Side::start(Programs::Stock { etcd: &flags.etcd, kubernetes: &flags.kubernetes }, dir, &credentials).await?;
    let ours = Side::start(Programs::Xebec(xebec), dir, &credentials).await?;
    println!("stock: kube-apiserver {}", meta::str_at(&stock.api(0).get("/version").await?, &["gitVersion"]));

    let mut tally = Tally::new(flags.verbose);
    for object in &objects {
        compare([stock.api(0), ours.api(0)], object, &mut tally).await?;
    }
    tally.conclude()
}

async fn compare([stock, ours]: [&Api; 2], object: &Value, tally: &mut Tally) -> Result<()> {
    let both = async |method: Method, path: &str, body: &Value| {
        let (expected, actual) =
            join(Response::to(stock, &method, path, body), Response::to(ours, &method, path, body)).await;
        // kube-apiserver panics on some invalid objects, and then resets the stream.
        let expected = match expected {
            Ok(response) => response,
            Err(error) => stock.until_ready().await.map(|()| Response::aborted(&error))?,
        };
        anyhow::Ok((expected, actual?))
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
