//! Server-side apply of the manifests' objects.
//!
//! One pass applies them in order. After it, or as soon as an object is slow, each file goes on by itself, so that none holds up another.

use std::{
    cell::RefCell,
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use futures::future::join_all;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::APIResource;
use kube::{
    Api, Client,
    api::{ApiResource, DynamicObject, GroupVersionKind, Patch, PatchParams},
};
use tokio::time::{sleep, timeout};

use serde_json::Value;
use xebec_installer_core::redaction;

use super::{
    directory::Manifests,
    objects::{self, Object},
};
use crate::machine::{Machine, keys::Keys, records::MANIFEST_JOBS_PREFIX, store_client::StoreClient};

/// Time after which failures are retried, and changes to the objects are undone.
const RESYNC: Duration = Duration::from_secs(10);
/// Time for which an object may hold up those of other files.
const ORDERED_WAIT_MAX: Duration = Duration::from_secs(3);
const FIELD_MANAGER: &str = "xebec-manifests";
/// Above the longest time that a webhook may take.
const OBJECT_TIMEOUT: Duration = Duration::from_secs(40);

#[derive(Debug, thiserror::Error)]
enum ApplyError {
    #[error("the cluster does not serve this kind in {0}")]
    UnknownKind(String),
    #[error("{0}")]
    Rejected(String),
    #[error(transparent)]
    Connection(Box<kube::Error>),
    #[error("no response within {OBJECT_TIMEOUT:?}")]
    Timeout,
    #[error("{0:#}")]
    Store(anyhow::Error),
}

/// The first failure of each file.
pub type Errors = RefCell<BTreeMap<String, String>>;

/// The cluster to which the objects are applied.
pub struct Target<'a> {
    client: Client,
    store: StoreClient,
    keys: &'a Keys,
}

impl<'a> Target<'a> {
    pub async fn open(machine: &Machine, keys: &'a Keys) -> anyhow::Result<Self> {
        Ok(Self { client: machine.client().await?, store: StoreClient::local(machine)?, keys })
    }
}

/// The objects of one state of the directory, in the order in which they are applied.
#[derive(Default)]
pub struct Applier {
    entries: Vec<Entry>,
    /// By file: why it, or one of its objects, is left out.
    invalid: BTreeMap<String, String>,
}

struct Entry {
    file: String,
    object: Object,
    /// The resourceVersion after the last apply. While that stands, another apply would change nothing.
    applied_version: Option<String>,
}

/// The resources of each `apiVersion`, for one round.
type Discovery = HashMap<String, Vec<APIResource>>;

impl Applier {
    pub fn new(manifests: &Manifests) -> Self {
        let mut applier = Self::default();
        let mut owners = HashMap::new();

        for (file, content) in &manifests.0 {
            let objects = objects::parse(&content.text).unwrap_or_else(|error| {
                applier.invalid.insert(file.clone(), error.to_string());
                Vec::new()
            });

            for object in objects {
                // Two definitions would overwrite each other in every round.
                if !object.is_create_only()
                    && let Some(owner) = owners.insert(object.key(), file)
                {
                    applier.invalid.insert(file.clone(), format!("{} {} is also in {owner}", object.kind, object.name));
                } else {
                    applier.entries.push(Entry { file: file.clone(), object, applied_version: None });
                }
            }
        }

        applier.entries.sort_by_key(|entry| (!entry.object.is_prerequisite(), entry.object.is_create_only()));
        applier
    }

    /// Never returns.
    pub async fn keep_applied(mut self, target: &Target<'_>, errors: &Errors) {
        errors.replace(self.invalid.clone());

        // A failure is met again, and reported, below.
        let mut discovery = Discovery::new();
        for entry in &mut self.entries {
            if timeout(ORDERED_WAIT_MAX, entry.apply(target, &mut discovery)).await.is_err() {
                break;
            }
        }

        let mut files = BTreeMap::<String, Vec<Entry>>::new();
        for entry in self.entries {
            files.entry(entry.file.clone()).or_default().push(entry);
        }
        let invalid = &self.invalid;
        let keep_file = async |(file, mut entries): (String, Vec<Entry>)| {
            loop {
                let failure = apply_all(&mut entries, target).await;
                match invalid.get(&file).cloned().or(failure) {
                    Some(error) => errors.borrow_mut().insert(file.clone(), error),
                    None => errors.borrow_mut().remove(&file),
                };
                sleep(RESYNC).await;
            }
        };
        join_all(files.into_iter().map(keep_file)).await;
        std::future::pending().await
    }
}

/// Returns the first failure.
async fn apply_all(entries: &mut [Entry], target: &Target<'_>) -> Option<String> {
    let mut discovery = Discovery::new();
    let mut failure = None;
    for entry in entries {
        let applied = timeout(OBJECT_TIMEOUT, entry.apply(target, &mut discovery)).await;
        if let Err(error) = applied.unwrap_or(Err(ApplyError::Timeout)) {
            failure.get_or_insert_with(|| format!("{} {}: {error}", entry.object.kind, entry.object.name));
        }
    }
    failure
}

impl Entry {
    /// A Job runs once for each of its definitions. Its `ttlSecondsAfterFinished` may delete it before anyone has seen it finish, so
    /// the store notes that it was created.
    async fn apply(&mut self, target: &Target<'_>, discovery: &mut Discovery) -> Result<(), ApplyError> {
        if !self.object.is_job() {
            return self.apply_object(&target.client, discovery).await;
        }

        let key = format!("{MANIFEST_JOBS_PREFIX}{}/{}", self.object.namespace(), self.object.name);
        let digest = target.keys.digest(&self.object.body.to_string());
        if target
            .store
            .get(&key)
            .await
            .map_err(ApplyError::Store)?
            .is_some_and(|noted| noted.value == digest.as_bytes())
        {
            return Ok(());
        }

        if self.applied_version.is_none() {
            self.apply_object(&target.client, discovery).await?;
        }
        target.store.put(&key, digest.into_bytes()).await.map_err(ApplyError::Store)
    }

    async fn apply_object(&mut self, client: &Client, discovery: &mut Discovery) -> Result<(), ApplyError> {
        let object = &self.object;
        let failed = |error| match error {
            // The message may quote a value.
            kube::Error::Api(status) if object.kind == "Secret" && status.code != 404 => {
                ApplyError::Rejected(format!("rejected with status {}; `kubectl apply` shows why", status.code))
            }
            kube::Error::Api(status) => ApplyError::Rejected(without_values(&status.message, &object.body)),
            other => ApplyError::Connection(other.into()),
        };
        let api = api_of(object, client, discovery).await.map_err(failed)?;
        let api = api.ok_or_else(|| ApplyError::UnknownKind(object.api_version.clone()))?;

        if let Some(found) = api.get_metadata_opt(&object.name).await.map_err(failed)?
            && (object.is_create_only() || found.metadata.resource_version == self.applied_version)
        {
            return Ok(());
        }

        let options = PatchParams::apply(FIELD_MANAGER).force().validation_strict();
        let applied = api.patch(&object.name, &options, &Patch::Apply(&object.body)).await.map_err(failed)?;
        self.applied_version = applied.metadata.resource_version;
        Ok(())
    }
}

/// A message may quote any value, such as a password in `env` that YAML has read as a number. It goes into logs and reports.
fn without_values(message: &str, body: &Value) -> String {
    let mut values = Vec::new();
    let public = ["apiVersion", "kind", "metadata"];
    let mut pending: Vec<_> = body
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(key, _)| !public.contains(&key.as_str()))
        .map(|(_, value)| value)
        .collect();
    while let Some(value) = pending.pop() {
        match value {
            Value::Object(map) => pending.extend(map.iter().filter(|(key, _)| *key != "name").map(|(_, value)| value)),
            Value::Array(items) => pending.extend(items),
            Value::String(text) => values.push(text.clone()),
            Value::Number(number) => values.push(number.to_string()),
            Value::Bool(_) | Value::Null => {}
        }
    }
    redaction::redact(message, &values)
}

async fn api_of(
    object: &Object,
    client: &Client,
    discovery: &mut Discovery,
) -> kube::Result<Option<Api<DynamicObject>>> {
    let (group, version) = object.api_version.split_once('/').unwrap_or(("", &object.api_version));
    if !discovery.contains_key(&object.api_version) {
        let listed = if group.is_empty() {
            client.list_core_api_resources(version).await
        } else {
            client.list_api_group_resources(&object.api_version).await
        };
        let resources = match listed {
            Err(kube::Error::Api(status)) if status.code == 404 => Vec::new(),
            listed => listed?.resources,
        };
        discovery.insert(object.api_version.clone(), resources);
    }

    let mut served = discovery[&object.api_version].iter();
    let Some(found) = served.find(|each| each.kind == object.kind && !each.name.contains('/')) else { return Ok(None) };

    let resource = ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk(group, version, &object.kind), &found.name);
    Ok(Some(if found.namespaced {
        Api::namespaced_with(client.clone(), object.namespace(), &resource)
    } else {
        Api::all_with(client.clone(), &resource)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifests::directory::ManifestFile;

    #[test]
    fn a_rejection_quotes_no_value() {
        let body =
            serde_json::json!({"kind": "Pod", "spec": {"env": [{"name": "PASSWORD", "value": 73_914_682_055_u64}]}});
        let message = without_values("env[name=PASSWORD].value: expected string, got 73914682055", &body);
        assert_eq!(message, "env[name=PASSWORD].value: expected string, got REDACTED");
    }

    #[test]
    fn namespaces_come_first_and_an_object_has_one_file() {
        let files = [("a", "ConfigMap"), ("b", "ConfigMap"), ("c", "Namespace")].map(|(file, kind)| {
            let text = format!("{{apiVersion: v1, kind: {kind}, metadata: {{name: x}}}}");
            (file.to_owned(), ManifestFile { modified: jiff::Timestamp::UNIX_EPOCH, text })
        });

        let applier = Applier::new(&Manifests(files.into()));
        assert_eq!(Vec::from_iter(applier.entries.iter().map(|entry| &entry.file)), ["c", "a"]);
        assert_eq!(applier.invalid["b"], "ConfigMap x is also in a");
    }
}
