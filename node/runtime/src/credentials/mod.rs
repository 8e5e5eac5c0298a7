//! The registry credentials that are configured on the node: a Docker configuration file, and credential provider plugins
//! (KEP-2133).

mod config;
mod provider;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::Pod;
use xebec_node_core::credentials::{self, Credential};

use self::provider::Provider;
use crate::objects::ObjectSource;

/// The node's sources of credentials. Every pod may pull with them, except with those that a provider has issued for a
/// ServiceAccount.
#[derive(Debug, Default)]
pub struct NodeCredentials {
    docker_config: Option<PathBuf>,
    providers: Vec<Provider>,
}

/// A credential from one of those sources.
pub(crate) struct NodeCredential {
    pub(crate) credential: Credential,
    /// The ServiceAccount for whose token it was issued.
    pub(crate) account_uid: Option<String>,
}

impl NodeCredentials {
    /// Credentials from a Docker `config.json`, which is read at each pull and need not exist.
    pub fn from_file(docker_config: PathBuf) -> Self {
        Self { docker_config: Some(docker_config), ..Self::default() }
    }

    /// Adds the plugins of a `CredentialProviderConfig` file, or of a directory of them; their programs are in `bin_dir`.
    ///
    /// # Errors
    /// A file is invalid, has a field that is not supported, or names a program that does not exist.
    pub fn with_providers(self, config: &Path, bin_dir: &Path) -> Result<Self, String> {
        let providers = config::read(config, bin_dir)?.into_iter().map(|each| Provider::new(each, bin_dir)).collect();
        Ok(Self { providers, ..self })
    }

    /// The credentials for a pod's image. A source that fails is logged and skipped: the image may be public.
    pub(crate) async fn lookup(&self, image: &str, pod: &Pod, objects: &dyn ObjectSource) -> Vec<NodeCredential> {
        let mut found = Vec::new();
        if let Some(document) = self.docker_config.as_ref().and_then(|path| std::fs::read(path).ok()) {
            match credentials::parse(&document) {
                Ok(keyring) => found.extend(NodeCredential::all_for(image, &keyring, None)),
                Err(error) => tracing::warn!(source = "config.json", error, "failed to get registry credentials"),
            }
        }

        for provider in &self.providers {
            match provider.credentials(image, pod, objects).await {
                Ok(provided) => found.extend(provided),
                Err(error) => tracing::warn!(source = provider.name(), error, "failed to get registry credentials"),
            }
        }
        found
    }

    /// The UID of the pod's ServiceAccount, if a provider of this image would get its token. Runs no plugin.
    pub(crate) async fn account_uid(&self, image: &str, pod: &Pod, objects: &dyn ObjectSource) -> Option<String> {
        for provider in &self.providers {
            match provider.account_uid(image, pod, objects).await {
                Ok(Some(uid)) => return Some(uid),
                Ok(None) => {}
                Err(error) => tracing::warn!(source = provider.name(), %error, "failed to get a pod's ServiceAccount"),
            }
        }
        None
    }
}

impl NodeCredential {
    fn all_for(image: &str, keyring: &credentials::Keyring, account_uid: Option<&str>) -> Vec<Self> {
        let matching = credentials::lookup(keyring, image).into_iter();
        matching.map(|credential| Self { credential, account_uid: account_uid.map(str::to_owned) }).collect()
    }
}
