//! One credential provider plugin: for whom it runs, and its cached responses.
//!
//! A plugin runs for the node, or with `tokenAttributes` for a pod's ServiceAccount (KEP-4412). Each scope has a cache and a lock
//! of its own. So pods that start together cause one run, and no pod gets, or waits for, the response for another account.

use std::{
    collections::HashMap,
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

use k8s_openapi::api::core::v1::Pod;
use serde::Deserialize;
use serde_json::json;
use tokio::{process::Command, sync::Mutex, time::Instant};
use xebec_node_core::{
    credentials::{self, Keyring},
    pod,
    token_attributes::{Account, AccountToken, CacheScope, TokenAttributes},
};

use super::{NodeCredential, config::ProviderConfig};
use crate::{
    go_duration::GoDuration,
    objects::{ObjectError, ObjectSource},
    process,
};

/// Accounts and tokens with cached responses. At this number, all that are not in use are dropped.
const SCOPES_MAX: usize = 1000;

/// Keyrings and their expiry, by repository, by registry, or under the empty key for all images.
type Responses = HashMap<String, (Keyring, Instant)>;

pub(super) struct Provider {
    config: ProviderConfig,
    program: PathBuf,
    /// The node's own responses have no scope.
    cache: parking_lot::Mutex<HashMap<Option<CacheScope>, Arc<Mutex<Responses>>>>,
}

impl fmt::Debug for Provider {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name())
    }
}

/// For whom a plugin runs.
enum Subject<'a> {
    Node,
    Account(&'a TokenAttributes, Account),
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Response {
    cache_key_type: String,
    cache_duration: Option<String>,
    auth: Option<Keyring>,
}

impl Provider {
    pub(super) fn new(config: ProviderConfig, bin_dir: &Path) -> Self {
        Self { program: bin_dir.join(&config.name), config, cache: parking_lot::Mutex::default() }
    }

    pub(super) fn name(&self) -> &str {
        &self.config.name
    }

    /// The credentials for a pod's image. The error holds no token.
    pub(super) async fn credentials(
        &self,
        image: &str,
        pod: &Pod,
        objects: &dyn ObjectSource,
    ) -> Result<Vec<NodeCredential>, String> {
        match self.subject(image, pod, objects).await.map_err(|error| error.to_string())? {
            None => Ok(Vec::new()),
            Some(Subject::Node) => Ok(NodeCredential::all_for(image, &self.keyring(image, None).await?, None)),
            Some(Subject::Account(attributes, account)) => {
                let token = objects.token(pod, &attributes.token_request()).await.map_err(|error| error.to_string())?;
                let token = attributes.with_token(account, token);

                let keyring = self.keyring(image, Some(&token)).await.map_err(|error| token.redact(&error))?;
                Ok(NodeCredential::all_for(image, &keyring, Some(token.account_uid())))
            }
        }
    }

    /// The UID of the ServiceAccount for which the plugin would run.
    pub(super) async fn account_uid(
        &self,
        image: &str,
        pod: &Pod,
        objects: &dyn ObjectSource,
    ) -> Result<Option<String>, ObjectError> {
        match self.subject(image, pod, objects).await? {
            Some(Subject::Account(_, account)) => Ok(Some(account.uid)),
            Some(Subject::Node) | None => Ok(None),
        }
    }

    /// `None` if the plugin does not run for this image and this pod.
    async fn subject(
        &self,
        image: &str,
        pod: &Pod,
        objects: &dyn ObjectSource,
    ) -> Result<Option<Subject<'_>>, ObjectError> {
        if !self.config.match_images.iter().any(|pattern| credentials::matches(pattern, image)) {
            return Ok(None);
        }
        let Some(attributes) = &self.config.token_attributes else { return Ok(Some(Subject::Node)) };
        if pod::service_account_name(pod).is_none() {
            return Ok(if attributes.require_service_account { None } else { Some(Subject::Node) });
        }

        let service_account = objects.service_account(pod).await?;
        Ok(attributes.account(&service_account).map(|account| Subject::Account(attributes, account)))
    }

    async fn keyring(&self, image: &str, token: Option<&AccountToken>) -> Result<Keyring, String> {
        let repository = credentials::repository(image);
        let registry = repository.split('/').next().unwrap_or_default();
        let keys = [("Image", repository.as_str()), ("Registry", registry), ("Global", "")];

        let responses = self.responses(token.map(AccountToken::cache_scope));
        // Otherwise each pod would wait out the runs of all before it, while the plugin hangs.
        let locked = tokio::time::timeout(process::TIMEOUT, responses.lock()).await;
        let mut responses = locked.map_err(|_| "timed out waiting for its run for another pod")?;
        responses.retain(|_, (_, expiry)| Instant::now() < *expiry);
        if let Some((keyring, _)) = keys.iter().find_map(|(_, key)| responses.get(*key)) {
            return Ok(keyring.clone());
        }

        let response = self.run(&repository, token).await?;
        let keyring = response.auth.unwrap_or_default();
        if let Some(token) = token {
            token.check(&keyring)?;
        }

        let (_, key) = keys.iter().find(|(kind, _)| *kind == response.cache_key_type).ok_or("invalid cacheKeyType")?;
        let lifetime = response.cache_duration.as_ref().unwrap_or(&self.config.default_cache_duration);
        let expiry =
            Instant::now().checked_add(lifetime.parse::<GoDuration>()?.0).ok_or("cacheDuration is too long")?;
        responses.insert((*key).to_owned(), (keyring.clone(), expiry));
        Ok(keyring)
    }

    /// The cache of one scope. Also drops the scopes that have expired.
    fn responses(&self, scope: Option<CacheScope>) -> Arc<Mutex<Responses>> {
        let mut cache = self.cache.lock();
        let is_full = cache.len() >= SCOPES_MAX;
        cache.retain(|_, responses| match Arc::get_mut(responses) {
            Some(idle) => !is_full && idle.get_mut().values().any(|(_, expiry)| Instant::now() < *expiry),
            None => true,
        });
        Arc::clone(cache.entry(scope).or_default())
    }

    async fn run(&self, repository: &str, token: Option<&AccountToken>) -> Result<Response, String> {
        let config = &self.config;
        let mut request =
            json!({"apiVersion": config.api_version, "kind": "CredentialProviderRequest", "image": repository});
        if let Some(token) = token {
            token.add_to(&mut request);
        }

        let mut command = Command::new(&self.program);
        command.args(&config.args).envs(config.env.iter().map(|variable| (&variable.name, &variable.value)));
        let output = process::output(&mut command, request.to_string().as_bytes(), process::TIMEOUT).await;

        // The parser's error could quote a password.
        serde_json::from_slice(&output.map_err(|error| error.to_string())?)
            .map_err(|_| "the output is not a CredentialProviderResponse".to_owned())
    }
}
