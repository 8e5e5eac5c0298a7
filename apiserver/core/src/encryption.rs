//! `EncryptionConfiguration`: which providers encrypt which resources at rest.

use crate::config_file::{self, ConfigError, optional_duration};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;
use xebec_api::GroupResource;

const KMS_TIMEOUT_DEFAULT: Duration = Duration::from_secs(3);
/// Stored values without a REST API. They are never encrypted.
const INTERNAL_RESOURCES: [&str; 3] = ["apiserveripinfo", "serviceipallocations", "servicenodeportallocations"];

/// A validated configuration. It has no `Debug`, because it holds keys.
#[derive(Default)]
pub struct EncryptionConfig {
    /// Every provider of the file. One with several keys appears once per key.
    pub providers: Vec<Provider>,
    /// Indexes into `providers`, by group and resource; either may be `*`.
    rules: BTreeMap<(String, String), Vec<usize>>,
}

/// One way to store a value.
pub enum Provider {
    /// Unencrypted.
    Identity,
    /// With a key from the file.
    Local {
        /// The cipher.
        algorithm: Algorithm,
        /// The key's name, which stored values carry.
        name: String,
        /// Key material, decoded from base64.
        secret: Vec<u8>,
    },
    /// Envelope encryption through a KMS v2 plugin.
    Kms {
        /// The provider's name, which stored values carry.
        name: String,
        /// The path of the plugin's unix socket.
        socket: String,
        /// The time limit of one RPC.
        timeout: Duration,
    },
}

/// A cipher with local keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Algorithm {
    /// AES-CBC with PKCS #7 padding.
    AesCbc,
    /// AES-GCM.
    AesGcm,
    /// XSalsa20 and Poly1305.
    Secretbox,
}

impl Algorithm {
    /// Its name in the file and in stored values.
    pub fn name(self) -> &'static str {
        match self {
            Self::AesCbc => "aescbc",
            Self::AesGcm => "aesgcm",
            Self::Secretbox => "secretbox",
        }
    }

    fn key_bytes(self) -> &'static [usize] {
        match self {
            Self::AesCbc => &[16, 24, 32],
            // ring has no AES-192.
            Self::AesGcm => &[16, 32],
            Self::Secretbox => &[32],
        }
    }
}

impl Provider {
    /// What this provider's stored values begin with.
    pub fn prefix(&self) -> String {
        match self {
            Self::Identity => String::new(),
            Self::Local { algorithm, name, .. } => format!("k8s:enc:{}:v1:{name}:", algorithm.name()),
            Self::Kms { name, .. } => format!("k8s:enc:kms:v2:{name}:"),
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    resources: Vec<Entry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    resources: Vec<String>,
    providers: Vec<ProviderEntry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "lowercase")]
enum ProviderEntry {
    Identity {},
    Aescbc { keys: Vec<Key> },
    Aesgcm { keys: Vec<Key> },
    Secretbox { keys: Vec<Key> },
    Kms(KmsEntry),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Key {
    name: String,
    secret: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct KmsEntry {
    #[serde(default)]
    api_version: String,
    name: String,
    endpoint: String,
    #[serde(default, deserialize_with = "optional_duration")]
    timeout: Option<Duration>,
}

impl EncryptionConfig {
    /// Decodes and validates a document.
    ///
    /// # Errors
    /// A message for the operator that contains no key.
    pub fn from_document(document: Value) -> Result<Self, ConfigError> {
        let file: File =
            config_file::decode_document(document, "EncryptionConfiguration", &["apiserver.config.k8s.io/v1"])?;
        if file.resources.is_empty() {
            return Err(ConfigError::at("resources", "at least one entry is required"));
        }
        let mut config = Self::default();
        for (index, entry) in file.resources.into_iter().enumerate() {
            config.add(entry).map_err(|error| error.below(&format!("resources[{index}]")))?;
        }
        Ok(config)
    }

    /// Indexes of the providers of a resource. The first one writes; all of them read. Empty: not encrypted.
    pub fn providers_of(&self, resource: &GroupResource) -> &[usize] {
        let group = resource.group.as_str();
        let resource = resource.resource.as_str();
        let rules = [(group, resource), (group, "*"), ("*", "*")];
        rules.into_iter().find_map(|(group, resource)| self.rule(group, resource)).unwrap_or_default()
    }

    fn rule(&self, group: &str, resource: &str) -> Option<&[usize]> {
        self.rules.get(&(group.to_owned(), resource.to_owned())).map(Vec::as_slice)
    }

    fn add(&mut self, entry: Entry) -> Result<(), ConfigError> {
        if entry.resources.is_empty() || entry.providers.is_empty() {
            return Err(ConfigError::new("at least one resource and one provider are required"));
        }

        let first = self.providers.len();
        for provider in entry.providers {
            match provider {
                ProviderEntry::Identity {} => self.providers.push(Provider::Identity),
                ProviderEntry::Aescbc { keys } => self.add_keys(Algorithm::AesCbc, keys)?,
                ProviderEntry::Aesgcm { keys } => self.add_keys(Algorithm::AesGcm, keys)?,
                ProviderEntry::Secretbox { keys } => self.add_keys(Algorithm::Secretbox, keys)?,
                ProviderEntry::Kms(kms) => self.add_kms(kms)?,
            }
        }

        for name in &entry.resources {
            let (group, resource) = parse_resource(name)?;
            if self.rule(group, "*").or_else(|| self.rule("*", "*")).is_some() {
                return Err(ConfigError::new(format!("resource {name:?} is masked by an earlier wildcard")));
            }
            self.rules.entry((group.to_owned(), resource.to_owned())).or_default().extend(first..self.providers.len());
        }
        Ok(())
    }

    fn add_keys(&mut self, algorithm: Algorithm, keys: Vec<Key>) -> Result<(), ConfigError> {
        let provider = algorithm.name();
        let lengths = algorithm.key_bytes();
        if keys.is_empty() || keys.iter().any(|key| key.name.is_empty()) {
            return Err(ConfigError::new(format!(
                "{provider}: at least one key is required, and each key needs a name"
            )));
        }

        for Key { name, secret } in keys {
            let secret = STANDARD.decode(secret.trim()).ok().filter(|secret| lengths.contains(&secret.len()));
            let secret = secret.ok_or_else(|| {
                let lengths = config_file::alternatives(lengths);
                ConfigError::new(format!("{provider}: the secret of key {name:?} must be base64 of {lengths} bytes"))
            })?;
            self.providers.push(Provider::Local { algorithm, name, secret });
        }
        Ok(())
    }

    fn add_kms(&mut self, kms: KmsEntry) -> Result<(), ConfigError> {
        let KmsEntry { api_version, name, endpoint, timeout } = kms;
        if api_version != "v2" {
            return Err(ConfigError::new(format!("kms {name:?}: apiVersion must be v2; KMS v1 is not supported")));
        }

        let is_taken = self.providers.iter().any(|other| matches!(other, Provider::Kms { name: n, .. } if *n == name));
        if name.is_empty() || name.contains(':') || is_taken {
            return Err(ConfigError::new(format!("kms {name:?}: the name must be unique, not empty and without ':'")));
        }

        let socket = endpoint.strip_prefix("unix://").filter(|path| path.starts_with('/'));
        let socket = socket.ok_or_else(|| {
            ConfigError::new(format!(
                "kms {name:?}: endpoint must be unix:///path/of/a/socket/file or unix:///@abstract"
            ))
        })?;

        let timeout = timeout.unwrap_or(KMS_TIMEOUT_DEFAULT);
        if timeout.is_zero() {
            return Err(ConfigError::new(format!("kms {name:?}: timeout must be positive")));
        }

        self.providers.push(Provider::Kms { name, socket: socket.to_owned(), timeout });
        Ok(())
    }
}

/// Splits `resource.group` into group and resource.
fn parse_resource(name: &str) -> Result<(&str, &str), ConfigError> {
    let (resource, group) = name.split_once('.').unwrap_or((name, ""));
    let problem = match (resource, group) {
        _ if name == "*" => "use \"*.\" for the core group, or \"*.*\" for all groups",
        _ if resource.is_empty() || name.chars().any(char::is_uppercase) => "expected a lower-case resource name",
        _ if INTERNAL_RESOURCES.contains(&name) => "a resource without a REST API cannot be encrypted",
        (_, "events.k8s.io") => "these objects are stored as \"events\"; use that name",
        (_, "extensions") => "the group extensions has no stored resources",
        (_, "*") if resource != "*" => "the group may be \"*\" only in \"*.*\"",
        _ if [resource, group].iter().any(|part| part.contains('*') && *part != "*") => "\"*\" must stand alone",
        _ => return Ok((group, resource)),
    };
    Err(ConfigError::new(format!("resource {name:?}: {problem}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const KEY: &str = "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=";

    fn parse(resources: Value) -> Result<EncryptionConfig, ConfigError> {
        let kind = "EncryptionConfiguration";
        EncryptionConfig::from_document(
            json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": kind, "resources": resources}),
        )
    }

    #[test]
    fn the_most_specific_rule_applies() {
        let keys = json!({"keys": [{"name": "a", "secret": KEY}, {"name": "b", "secret": KEY}]});
        let config = parse(json!([
            {"resources": ["events"], "providers": [{"identity": {}}]},
            {"resources": ["*.", "*.apps"], "providers": [{"aesgcm": keys}, {"identity": {}}]},
            {"resources": ["*.*"], "providers": [{"kms": {"apiVersion": "v2", "name": "k", "endpoint": "unix:///s"}}]},
        ]))
        .unwrap();
        let prefixes = |group: &str, resource: &str| -> Vec<String> {
            let indexes = config.providers_of(&GroupResource::new(group, resource));
            indexes.iter().map(|index| config.providers[*index].prefix()).collect()
        };
        assert_eq!(prefixes("", "events"), [""]);
        assert_eq!(prefixes("", "secrets"), ["k8s:enc:aesgcm:v1:a:", "k8s:enc:aesgcm:v1:b:", ""]);
        assert_eq!(prefixes("apps", "deployments"), prefixes("", "secrets"));
        assert_eq!(prefixes("example.com", "widgets"), ["k8s:enc:kms:v2:k:"]);
    }

    #[test]
    fn invalid_files_are_rejected_without_showing_keys() {
        let identity = json!({"identity": {}});
        let kms =
            |version: &str, endpoint: &str| json!({"kms": {"apiVersion": version, "name": "k", "endpoint": endpoint}});

        for (resources, provider, expected) in [
            (json!(["*.*", "secrets"]), identity.clone(), "masked"),
            (json!(["*"]), identity.clone(), "core group"),
            (json!(["Secrets"]), identity.clone(), "lower-case"),
            (json!(["secrets.*"]), identity.clone(), "only in"),
            (json!(["events.events.k8s.io"]), identity, "stored as"),
            (json!(["secrets"]), json!({"identity": {"x": 1}}), "unknown field `x`"),
            (json!(["secrets"]), json!({"rot13": {}}), "unsupported value `rot13`"),
            (json!(["secrets"]), json!({"identity": {}, "aescbc": {"keys": []}}), "single key"),
            (json!(["secrets"]), json!({"aescbc": {"keys": [KEY]}}), "keys[0]: expected a map"),
            (
                json!(["secrets"]),
                json!({"secretbox": {"keys": [{"name": "a", "secret": &KEY[4..]}]}}),
                "base64 of 32 bytes",
            ),
            (json!(["secrets"]), kms("v1", "unix:///s"), "KMS v1"),
            (json!(["secrets"]), kms("v2", "tcp://s"), "unix:///"),
        ] {
            let error = parse(json!([{"resources": resources, "providers": [provider]}])).err().unwrap().to_string();
            assert!(error.contains(expected) && !error.contains(&KEY[4..]), "{error}");
        }
    }
}
