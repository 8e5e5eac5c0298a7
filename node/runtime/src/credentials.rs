//! The node's own registry credentials: a Docker configuration file, and credential provider plugins (KEP-2133).

use std::{
    collections::HashMap,
    path::{Path, PathBuf},
};

use serde::Deserialize;
use serde_json::json;
use tokio::{process::Command, sync::Mutex, time::Instant};
use xebec_node_core::credentials::{self, Credential, Keyring};

use crate::{go_duration::GoDuration, process};

const API_VERSION: &str = "credentialprovider.kubelet.k8s.io/v1";

/// Credentials that every pod of the node may pull with.
#[derive(Debug, Default)]
pub struct NodeCredentials {
    docker_config: Option<PathBuf>,
    bin_dir: PathBuf,
    providers: Vec<Provider>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct ProviderConfig {
    api_version: String,
    kind: String,
    providers: Vec<Provider>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Provider {
    name: String,
    api_version: String,
    match_images: Vec<String>,
    default_cache_duration: String,
    #[serde(default)]
    args: Vec<String>,
    #[serde(default)]
    env: Vec<Variable>,
    /// Responses by cache key, with their expiry. The lock also keeps pods that start together to one run of the plugin.
    #[serde(skip)]
    cache: Mutex<HashMap<String, (Keyring, Instant)>>,
}

impl std::fmt::Debug for Provider {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.name)
    }
}

#[derive(Deserialize)]
struct Variable {
    name: String,
    value: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Response {
    cache_key_type: String,
    cache_duration: Option<String>,
    auth: Option<Keyring>,
}

impl NodeCredentials {
    /// Credentials from a Docker `config.json`, which is read at each pull and need not exist.
    pub fn from_file(docker_config: PathBuf) -> Self {
        Self { docker_config: Some(docker_config), ..Self::default() }
    }

    /// Adds the plugins of a `CredentialProviderConfig` file; their programs are in `bin_dir`.
    ///
    /// # Errors
    /// The file is invalid, has a field that is not supported, or names a program that does not exist.
    pub fn with_providers(self, config: &Path, bin_dir: &Path) -> Result<Self, String> {
        let bytes = std::fs::read(config).map_err(|error| format!("{}: {error}", config.display()))?;
        let document = xebec_yaml::read(&bytes).map_err(|error| error.to_string())?;
        let config: ProviderConfig = serde_json::from_value(document.value).map_err(|error| error.to_string())?;
        if (config.api_version.as_str(), config.kind.as_str())
            != ("kubelet.config.k8s.io/v1", "CredentialProviderConfig")
        {
            return Err("the file is not a kubelet.config.k8s.io/v1 CredentialProviderConfig".into());
        }

        for Provider { name, api_version, default_cache_duration, .. } in &config.providers {
            default_cache_duration.parse::<GoDuration>()?;
            if api_version != API_VERSION {
                return Err(format!("provider {name:?}: apiVersion must be {API_VERSION}"));
            }
            if name.contains('/') || !bin_dir.join(name).is_file() {
                return Err(format!("provider {name:?}: no such program in {}", bin_dir.display()));
            }
        }

        Ok(Self { bin_dir: bin_dir.to_owned(), providers: config.providers, ..self })
    }

    /// The credentials for an image. A source that fails is logged and skipped: the image may be public.
    pub(crate) async fn lookup(&self, image: &str) -> Vec<Credential> {
        let mut keyrings = Vec::new();
        if let Some(document) = self.docker_config.as_ref().and_then(|path| std::fs::read(path).ok()) {
            keyrings.push(("config.json", credentials::parse(&document).map_err(str::to_owned)));
        }
        for provider in &self.providers {
            if provider.match_images.iter().any(|pattern| credentials::matches(pattern, image)) {
                keyrings.push((&provider.name, provider.keyring(&self.bin_dir, image).await));
            }
        }

        let mut found = Vec::new();
        for (source, keyring) in keyrings {
            match keyring {
                Ok(keyring) => found.extend(credentials::lookup(&keyring, image)),
                Err(error) => tracing::warn!(source, error, "failed to get registry credentials"),
            }
        }
        found
    }
}

impl Provider {
    async fn keyring(&self, bin_dir: &Path, image: &str) -> Result<Keyring, String> {
        let repository = credentials::repository(image);
        let registry = repository.split('/').next().unwrap_or_default();
        let keys = [("Image", repository.as_str()), ("Registry", registry), ("Global", "")];

        let mut cache = self.cache.lock().await;
        cache.retain(|_, (_, expiry)| Instant::now() < *expiry);
        if let Some((keyring, _)) = keys.iter().find_map(|(_, key)| cache.get(*key)) {
            return Ok(keyring.clone());
        }

        let request = json!({"apiVersion": API_VERSION, "kind": "CredentialProviderRequest", "image": repository});
        let mut command = Command::new(bin_dir.join(&self.name));
        command.args(&self.args).envs(self.env.iter().map(|variable| (&variable.name, &variable.value)));
        let output = process::output(&mut command, request.to_string().as_bytes(), process::TIMEOUT).await;
        // The parser's error could quote a password.
        let response: Response = serde_json::from_slice(&output.map_err(|error| error.to_string())?)
            .map_err(|_| "the output is not a CredentialProviderResponse")?;

        let (_, key) = keys.iter().find(|(kind, _)| *kind == response.cache_key_type).ok_or("invalid cacheKeyType")?;
        let lifetime =
            response.cache_duration.as_ref().unwrap_or(&self.default_cache_duration).parse::<GoDuration>()?.0;
        let keyring = response.auth.unwrap_or_default();
        let expiry = Instant::now().checked_add(lifetime).ok_or("cacheDuration is too long")?;
        cache.insert((*key).to_owned(), (keyring.clone(), expiry));
        Ok(keyring)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_provider_is_run_for_its_images_and_cached_by_registry() {
        let dir = tempfile::tempdir().unwrap();
        let response = r#"{\"cacheKeyType\": \"Registry\", \"auth\": {\"*.example\": {\"username\": \"$WHO-$1\"}}}"#;
        process::script(dir.path(), "plugin", &format!("cat >> \"$0.log\"; echo >> \"$0.log\"; echo \"{response}\""));
        let mut config = json!({"apiVersion": "kubelet.config.k8s.io/v1", "kind": "CredentialProviderConfig",
            "providers": [{"name": "plugin", "apiVersion": API_VERSION, "matchImages": ["*.example"],
                "defaultCacheDuration": "1h", "args": ["arg"], "env": [{"name": "WHO", "value": "me"}]}]});
        let load = |config: &serde_json::Value| {
            std::fs::write(dir.path().join("providers"), config.to_string()).unwrap();
            NodeCredentials::default().with_providers(&dir.path().join("providers"), dir.path())
        };
        let credentials = load(&config).unwrap();
        for image in ["a.example/one:1", "a.example/two", "b.example/one"] {
            assert_eq!(credentials.lookup(image).await[0].username, "me-arg");
        }
        assert_eq!(credentials.lookup("nginx").await, []);
        let log = std::fs::read_to_string(dir.path().join("plugin.log")).unwrap();
        let asked = log.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap()["image"].clone());
        assert_eq!(asked.collect::<Vec<_>>(), ["a.example/one", "b.example/one"]);
        config["providers"][0]["tokenAttributes"] = json!({});
        assert!(load(&config).unwrap_err().contains("tokenAttributes"));
    }
}
