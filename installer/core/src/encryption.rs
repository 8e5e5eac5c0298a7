//! EncryptionConfigurations: which keys they have for a resource, and which of them a change takes away.
//!
//! A resource is named as in the file: `secrets`, `deployments.apps`.

use serde_json::Value;

const ENCRYPTED_PREFIX: &str = "k8s:enc:";
/// The fields of `k8s:enc:PROVIDER:VERSION:KEY:`.
const PREFIX_FIELDS: usize = 5;
const SECRETS: &str = "secrets";

/// What a change does to the key of a stored value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyLoss {
    Removed,
    /// Its name stays, with another secret.
    Replaced,
}

/// It has no `Debug`, so that it cannot be logged.
#[derive(PartialEq, Eq)]
struct Key<'a> {
    prefix: String,
    /// Empty for `identity` and a KMS provider.
    secret: &'a str,
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// The plural and the group.
pub fn split_resource(resource: &str) -> (&str, &str) {
    resource.split_once('.').unwrap_or((resource, ""))
}

fn resources_of(entry: &Value) -> impl Iterator<Item = &str> {
    items(&entry["resources"]).filter_map(Value::as_str)
}

/// The indexes of the entries that apply to a resource: those with the most specific pattern, as in the API server.
fn entries(config: &Value, resource: &str) -> Vec<usize> {
    let (plural, group) = split_resource(resource);
    let matching = |pattern: (&str, &str)| -> Vec<usize> {
        let entries = items(&config["resources"]).enumerate();
        entries
            .filter(|(_, entry)| resources_of(entry).any(|name| split_resource(name) == pattern))
            .map(|(index, _)| index)
            .collect()
    };
    [(plural, group), ("*", group), ("*", "*")]
        .into_iter()
        .map(matching)
        .find(|found| !found.is_empty())
        .unwrap_or_default()
}

pub fn covers_secrets(config: &Value) -> bool {
    !entries(config, SECRETS).is_empty()
}

/// The operator's configuration with the installer's keys last, so that Secrets under them stay readable. If it does not cover
/// Secrets, the installer's keys go on encrypting them.
pub fn merge(mut own: Value, installer: &Value) -> Value {
    let entry = &installer["resources"][0];
    let (list, addition) = match entries(&own, SECRETS).last() {
        Some(index) => (format!("/resources/{index}/providers"), &entry["providers"][0]),
        None => ("/resources".to_owned(), entry),
    };

    // A file without that list is left for the API server to reject.
    if let Some(Value::Array(list)) = own.pointer_mut(&list) {
        list.push(addition.clone());
    }
    own
}

/// The operator's configuration that [`merge`] was given.
pub fn unmerge(mut merged: Value) -> Value {
    let Some(index) = entries(&merged, SECRETS).pop() else { return merged };
    let Some(list) = merged["resources"].as_array_mut() else { return merged };

    // The installer's key ends an entry of the operator's, and `identity` the installer's own entry.
    let last = list[index]["providers"].as_array_mut().and_then(Vec::pop);
    if last.is_some_and(|provider| provider.get("identity").is_some()) {
        list.remove(index);
    }
    merged
}

/// The prefixes of the stored Secrets that a configuration reads; it writes with the first. That of `identity` is empty.
pub fn readable_prefixes(config: &Value) -> Vec<String> {
    keys(providers_of(config, SECRETS)).into_iter().map(|key| key.prefix).collect()
}

/// The prefixes that a configuration reads for any resource.
pub fn all_prefixes(config: &Value) -> Vec<String> {
    let providers = items(&config["resources"]).flat_map(|entry| items(&entry["providers"]));
    keys(providers).into_iter().map(|key| key.prefix).collect()
}

/// Whether a configuration has a key of this name for a resource.
pub fn has_key(config: &Value, resource: &str, prefix: &str) -> bool {
    keys_of(config, resource).iter().any(|key| key.prefix == prefix)
}

/// Whether a value that `before` reads could be unreadable under `after`.
pub fn drops_keys(before: &Value, after: &Value) -> bool {
    // A wildcard stands for the resources that neither file names.
    let mut named = items(&before["resources"]).chain(items(&after["resources"])).flat_map(resources_of);
    named.any(|resource| {
        let kept = keys_of(after, resource);
        keys_of(before, resource).iter().any(|key| !kept.contains(key))
    })
}

/// What going from `before` to `after` does to the key of a resource's values with this prefix.
pub fn key_loss(before: &Value, after: &Value, resource: &str, prefix: &str) -> Option<KeyLoss> {
    let kept = keys_of(after, resource);
    if keys_of(before, resource).iter().all(|key| key.prefix != prefix || kept.contains(key)) {
        return None;
    }
    Some(if kept.iter().any(|key| key.prefix == prefix) { KeyLoss::Replaced } else { KeyLoss::Removed })
}

fn providers_of<'a>(config: &'a Value, resource: &str) -> Vec<&'a Value> {
    entries(config, resource).into_iter().flat_map(|index| items(&config["resources"][index]["providers"])).collect()
}

/// A resource without an entry is read as with `identity`.
fn keys_of<'a>(config: &'a Value, resource: &str) -> Vec<Key<'a>> {
    let providers = providers_of(config, resource);
    if providers.is_empty() { vec![Key { prefix: String::new(), secret: "" }] } else { keys(providers) }
}

fn keys<'a>(providers: impl IntoIterator<Item = &'a Value>) -> Vec<Key<'a>> {
    let text = |object: &'a Value, field: &str| object[field].as_str().unwrap_or_default().trim();

    let mut keys = Vec::new();
    for (kind, provider) in providers.into_iter().filter_map(Value::as_object).flatten() {
        let prefix = |version: &str, named: &'a Value| {
            format!("{ENCRYPTED_PREFIX}{kind}:{version}:{}:", named["name"].as_str().unwrap_or_default())
        };
        match kind.as_str() {
            "identity" => keys.push(Key { prefix: String::new(), secret: "" }),
            "kms" => keys.push(Key { prefix: prefix("v2", provider), secret: "" }),
            _ => keys.extend(
                items(&provider["keys"]).map(|key| Key { prefix: prefix("v1", key), secret: text(key, "secret") }),
            ),
        }
    }
    keys
}

/// The part of a stored value that names its provider and key; empty if it is not encrypted.
pub fn prefix_of(stored: &[u8]) -> String {
    if !stored.starts_with(ENCRYPTED_PREFIX.as_bytes()) {
        return String::new();
    }
    stored.split_inclusive(|byte| *byte == b':').take(PREFIX_FIELDS).map(String::from_utf8_lossy).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const INSTALLERS: &str = "k8s:enc:secretbox:v1:key-0:";

    fn merged(resource: &str) -> Vec<String> {
        let config = |resource, providers| json!({"resources": [{"resources": [resource], "providers": providers}]});
        let installer = config("secrets", json!([{"secretbox": {"keys": [{"name": "key-0"}]}}, {"identity": {}}]));
        readable_prefixes(&merge(config(resource, json!([{"kms": {"name": "vault"}}])), &installer))
    }

    #[test]
    fn the_installers_key_keeps_reading_and_writes_only_if_no_other_does() {
        for pattern in ["secrets", "*.", "*.*"] {
            assert_eq!(merged(pattern), ["k8s:enc:kms:v2:vault:", INSTALLERS]);
        }
        assert_eq!(merged("configmaps"), [INSTALLERS, ""]);
    }

    #[test]
    fn a_prefix_holds_nothing_of_the_value() {
        assert_eq!(prefix_of(b"k8s:enc:secretbox:v1:key-0:\xff:x"), INSTALLERS);
        assert_eq!(prefix_of(b"k8s\0a:b:c:d:e:f"), "");
    }

    /// Each entry has one resource, and keys as `NAME=SECRET` or `identity`.
    fn config(entries: &[(&str, &str)]) -> Value {
        let provider = |key: &str| match key.split_once('=') {
            Some((name, secret)) => json!({"aesgcm": {"keys": [{"name": name, "secret": secret}]}}),
            None => json!({"identity": {}}),
        };
        let entry = |(resource, keys): &(&str, &str)| json!({"resources": [resource], "providers": Vec::from_iter(keys.split(' ').map(provider))});
        json!({"resources": Vec::from_iter(entries.iter().map(entry))})
    }

    #[test]
    fn a_key_is_lost_however_a_change_takes_it_from_a_resource() {
        let before = config(&[("*.example.com", "a=1 identity")]);
        for (after, expected) in [
            (config(&[("*.example.com", "b=2 a=1 identity")]), None),
            (config(&[("*.*", "identity a=1")]), None),
            (config(&[]), Some(KeyLoss::Removed)),
            (config(&[("secrets", "a=1 identity")]), Some(KeyLoss::Removed)),
            (config(&[("dbs.example.com", "identity"), ("*.example.com", "a=1 identity")]), Some(KeyLoss::Removed)),
            (config(&[("*.example.com", "a=2 identity")]), Some(KeyLoss::Replaced)),
        ] {
            assert_eq!(key_loss(&before, &after, "dbs.example.com", "k8s:enc:aesgcm:v1:a:"), expected, "{after}");
            assert_eq!(drops_keys(&before, &after), expected.is_some(), "{after}");
        }
    }

    #[test]
    fn unencrypted_objects_need_the_identity_provider_once_their_resource_is_covered() {
        let after = config(&[("configmaps", "a=1")]);
        assert!(drops_keys(&config(&[]), &after));
        assert_eq!(key_loss(&config(&[]), &after, "configmaps", ""), Some(KeyLoss::Removed));
        assert_eq!(key_loss(&config(&[]), &after, "pods", ""), None);
    }

    #[test]
    fn a_merge_is_undone_exactly() {
        let installer = config(&[("secrets", "key-0=0 identity")]);
        for own in [
            config(&[]),
            config(&[("configmaps", "a=1")]),
            config(&[("secrets", "a=1 identity"), ("pods", "b=2")]),
            config(&[("*.*", "identity")]),
        ] {
            assert_eq!(unmerge(merge(own.clone(), &installer)), own);
        }
    }
}
