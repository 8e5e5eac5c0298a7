//! EncryptionConfigurations, as far as they concern Secrets.

use serde_json::Value;

const ENCRYPTED_PREFIX: &str = "k8s:enc:";
/// The fields of `k8s:enc:PROVIDER:VERSION:KEY:`.
const PREFIX_FIELDS: usize = 5;
/// The resource patterns that match Secrets, the most specific first.
const PATTERNS: [&str; 3] = ["secrets", "*.", "*.*"];

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// The indexes of the entries that apply to Secrets.
fn entries(config: &Value) -> Vec<usize> {
    let matching = |pattern: &&str| -> Vec<usize> {
        let entries = items(&config["resources"]).enumerate();
        entries
            .filter(|(_, entry)| items(&entry["resources"]).any(|name| name == pattern))
            .map(|(index, _)| index)
            .collect()
    };
    PATTERNS.iter().map(matching).find(|found| !found.is_empty()).unwrap_or_default()
}

pub fn covers_secrets(config: &Value) -> bool {
    !entries(config).is_empty()
}

/// The operator's configuration with the installer's keys last, so that Secrets under them stay readable. If it does not cover
/// Secrets, the installer's keys go on encrypting them.
pub fn merge(mut own: Value, installer: &Value) -> Value {
    let entry = &installer["resources"][0];
    let (list, addition) = match entries(&own).last() {
        Some(index) => (format!("/resources/{index}/providers"), &entry["providers"][0]),
        None => ("/resources".to_owned(), entry),
    };

    // A file without that list is left for the API server to reject.
    if let Some(Value::Array(list)) = own.pointer_mut(&list) {
        list.push(addition.clone());
    }
    own
}

/// The prefixes of the stored Secrets that a configuration reads; it writes with the first. That of `identity` is empty.
pub fn readable_prefixes(config: &Value) -> Vec<String> {
    prefixes(entries(config).into_iter().flat_map(|index| items(&config["resources"][index]["providers"])))
}

/// The prefixes that a configuration reads for any resource.
pub fn all_prefixes(config: &Value) -> Vec<String> {
    prefixes(items(&config["resources"]).flat_map(|entry| items(&entry["providers"])))
}

fn prefixes<'a>(providers: impl Iterator<Item = &'a Value>) -> Vec<String> {
    let name = |named: &Value| named["name"].as_str().unwrap_or_default().to_owned();

    let mut prefixes = Vec::new();
    for (kind, provider) in providers.filter_map(Value::as_object).flatten() {
        match kind.as_str() {
            "identity" => prefixes.push(String::new()),
            "kms" => prefixes.push(format!("{ENCRYPTED_PREFIX}kms:v2:{}:", name(provider))),
            _ => prefixes
                .extend(items(&provider["keys"]).map(|key| format!("{ENCRYPTED_PREFIX}{kind}:v1:{}:", name(key)))),
        }
    }
    prefixes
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
        for pattern in PATTERNS {
            assert_eq!(merged(pattern), ["k8s:enc:kms:v2:vault:", INSTALLERS]);
        }
        assert_eq!(merged("configmaps"), [INSTALLERS, ""]);
    }

    #[test]
    fn a_prefix_holds_nothing_of_the_value() {
        assert_eq!(prefix_of(b"k8s:enc:secretbox:v1:key-0:\xff:x"), INSTALLERS);
        assert_eq!(prefix_of(b"k8s\0a:b:c:d:e:f"), "");
    }
}
