//! Server-side apply of the manifests' objects.

use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::APIResource;
use kube::{
    Api, Client,
    api::{ApiResource, DynamicObject, GroupVersionKind, Patch, PatchParams},
};

use serde_json::Value;
use xebec_installer_core::redaction;

use super::{
    directory::Manifests,
    objects::{self, Object},
};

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

    /// Applies the files that are this master's to apply, and returns the first failure of each.
    pub async fn apply(&mut self, client: &Client, is_own: impl Fn(&str) -> bool) -> BTreeMap<String, String> {
        let mut errors = self.invalid.clone();
        errors.retain(|file, _| is_own(file));

        let mut discovery = Discovery::new();
        for entry in self.entries.iter_mut().filter(|entry| is_own(&entry.file)) {
            let applied = tokio::time::timeout(OBJECT_TIMEOUT, entry.apply(client, &mut discovery)).await;
            if let Err(error) = applied.unwrap_or(Err(ApplyError::Timeout)) {
                let Object { kind, name, .. } = &entry.object;
                errors.entry(entry.file.clone()).or_insert_with(|| format!("{kind} {name}: {error}"));
            }
        }
        errors
    }
}

impl Entry {
    async fn apply(&mut self, client: &Client, discovery: &mut Discovery) -> Result<(), ApplyError> {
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

        // A role's name may have spaces, and kube does not encode them.
        let name = object.name.replace(' ', "%20");
        if let Some(found) = api.get_metadata_opt(&name).await.map_err(failed)?
            && (object.is_create_only() || found.metadata.resource_version == self.applied_version)
        {
            return Ok(());
        }

        let options = PatchParams::apply(FIELD_MANAGER).force().validation_strict();
        let applied = api.patch(&name, &options, &Patch::Apply(&object.body)).await.map_err(failed)?;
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
