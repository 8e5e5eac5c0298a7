//! The stored objects, of any kind, whose key a change of the EncryptionConfiguration takes away.

use std::{collections::BTreeMap, fmt, time::Duration};

use anyhow::{Context as _, Result};
use serde_json::Value;
use xebec_api::resource::{REGISTRY, releases::all_resources};
use xebec_api::url::Url;
use xebec_installer_core::encryption::{self, KeyLoss};

use super::{Machine, store_client::StoreClient};
use crate::wait::within;

/// For a list that decrypts all objects of one resource.
const LIST_TIMEOUT: Duration = Duration::from_secs(60);

/// A key that a change takes away, and the objects of one resource that are stored under it.
#[derive(Debug, PartialEq, Eq)]
pub struct NeededKey {
    pub loss: KeyLoss,
    prefix: String,
    resource: String,
    /// The store's key of one object, below the API servers' prefix.
    example: String,
    count: usize,
}

/// Reads the whole store, but only if the change takes a key away.
///
/// # Errors
/// The store cannot be read, so nothing is proved.
pub async fn lost_by(machine: &Machine, before: &Value, after: &Value) -> Result<Vec<NeededKey>> {
    if !encryption::drops_keys(before, after) {
        return Ok(Vec::new());
    }

    let mut usage = Usage::default();
    let visit = |key: String, value: &[u8]| {
        usage.add(key, value);
        Ok(())
    };
    StoreClient::local(machine)?.scan(&machine.registry_key(""), visit).await.context(
        "the encryption-provider-config drops a key, and the store cannot be asked whether an object needs it",
    )?;
    Ok(usage.lost_by(before, after))
}

/// The keys that `config` lacks for these objects. Each is its key below the API servers' prefix, and the start of its value.
pub fn missing(config: &Value, objects: BTreeMap<String, String>) -> Vec<NeededKey> {
    let mut usage = Usage::default();
    for (key, prefix) in objects {
        usage.add(key, prefix.as_bytes());
    }

    let lacking = usage.0.into_iter().filter(|((resource, prefix), _)| !encryption::has_key(config, resource, prefix));
    let needed =
        |((resource, prefix), (example, count))| NeededKey { loss: KeyLoss::Removed, prefix, resource, example, count };
    lacking.map(needed).collect()
}

/// By resource and prefix: the first object, and how many there are.
#[derive(Default)]
struct Usage(BTreeMap<(String, String), (String, usize)>);

impl Usage {
    fn add(&mut self, key: String, value: &[u8]) {
        if let Some(resource) = resource_of(&key) {
            self.0.entry((resource, encryption::prefix_of(value))).or_insert((key, 0)).1 += 1;
        }
    }

    fn lost_by(self, before: &Value, after: &Value) -> Vec<NeededKey> {
        let needed = |((resource, prefix), (example, count)): ((String, String), (String, usize))| {
            let loss = encryption::key_loss(before, after, &resource, &prefix)?;
            Some(NeededKey { loss, prefix, resource, example, count })
        };
        self.0.into_iter().filter_map(needed).collect()
    }
}

/// The name that an EncryptionConfiguration has for the resource of a key, as the API server's `KeyLayout` finds it. `None` for
/// a key that holds no object.
fn resource_of(key: &str) -> Option<String> {
    let path = format!("{REGISTRY}/{key}");
    let is_below = |prefix: &str| path.strip_prefix(prefix).is_some_and(|rest| rest.starts_with('/'));
    let built_in = all_resources()
        .iter()
        .map(|(resource, _)| resource)
        .filter(|found| found.storage_prefix().is_some_and(is_below));
    // Events are configured under their name in the core group.
    if let Some(resource) = built_in.min_by_key(|resource| !resource.group.is_empty()) {
        return Some(resource.group_resource().to_string());
    }

    // Custom resources are stored under `GROUP/PLURAL`, and their groups have a dot.
    let mut segments = key.split('/');
    let group = segments.next().filter(|group| group.contains('.'))?;
    Some(format!("{}.{group}", segments.next()?))
}

impl NeededKey {
    /// Whether this master's API server fails to decrypt the resource now. Only that shows which of two secrets with one name is
    /// the right one.
    pub async fn is_unreadable(&self, machine: &Machine) -> bool {
        let listed = within(LIST_TIMEOUT, self.list(machine)).await;
        listed.is_err_and(|error| matches!(error.downcast_ref(), Some(kube::Error::Api(status)) if status.code == 500))
    }

    async fn list(&self, machine: &Machine) -> Result<()> {
        let client = machine.client().await?;
        let get =
            async |url: Url| anyhow::Ok(client.request::<Value>(http::Request::get(&*url).body(Vec::new())?).await?);

        let (plural, group) = encryption::split_resource(&self.resource);
        let mut api_version = "v1".to_owned();
        if !group.is_empty() {
            let discovered = get(Url::from_escaped("/apis").segment(group)).await?;
            let version = discovered["preferredVersion"]["version"].as_str().context("the group has no version")?;
            api_version = format!("{group}/{version}");
        }
        get(Url::collection(&api_version, "", plural).query("labelSelector", "xebec.io/status-probe")).await.map(drop)
    }
}

impl fmt::Display for NeededKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { loss, prefix, resource, example, count } = self;
        let key = if prefix.is_empty() { "identity" } else { prefix };
        let fault = match loss {
            KeyLoss::Removed => "lacks",
            KeyLoss::Replaced => "has another secret for",
        };
        write!(
            out,
            "the encryption-provider-config {fault} `{key}`, which {resource} need ({count} in all, such as {example}); \
             keep it until they are rewritten"
        )
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn keys_of_the_store_have_the_resource_names_of_the_configuration() {
        for (key, expected) in [
            ("secrets/ns/a", Some("secrets")),
            ("minions/a", Some("nodes")),
            ("events/ns/a", Some("events")),
            ("services/endpoints/ns/a", Some("endpoints")),
            ("controllerrevisions/ns/a", Some("controllerrevisions.apps")),
            ("example.com/widgets/ns/a", Some("widgets.example.com")),
            ("masterleases/10.0.0.1", None),
            ("revokedclients", None),
        ] {
            assert_eq!(resource_of(key).as_deref(), expected, "{key}");
        }
    }

    #[test]
    fn a_key_is_dropped_only_if_no_stored_object_of_any_kind_needs_it() {
        let providers = json!([{"secretbox": {"keys": [{"name": "a", "secret": "1"}]}}, {"identity": {}}]);
        let before = json!({"resources": [{"resources": ["configmaps", "*.example.com"], "providers": providers}]});
        let lost = |stored: &[(&str, &str)]| {
            let mut usage = Usage::default();
            for (key, value) in stored {
                usage.add((*key).to_owned(), value.as_bytes());
            }
            Vec::from_iter(usage.lost_by(&before, &json!({})).iter().map(ToString::to_string))
        };

        assert!(lost(&[("configmaps/ns/a", "k8s"), ("example.com/dbs/ns/a", "{}")]).is_empty());

        let encrypted = "k8s:enc:secretbox:v1:a:data";
        let found = lost(&[("example.com/dbs/ns/a", encrypted), ("example.com/dbs/ns/b", encrypted)]);
        assert_eq!(found.len(), 1);
        assert!(
            found[0].contains("lacks `k8s:enc:secretbox:v1:a:`, which dbs.example.com need (2 in all"),
            "{found:?}"
        );
    }
}
