//! OIDC authentication: ID tokens are verified with the keys that their issuer publishes.

use super::jwk::Jwk;
use super::jws::Jws;
use crate::egress::{self, Egress, WebhookClient};
use arc_swap::ArcSwap;
use bytes::Bytes;
use http::Request;
use http::header::ACCEPT;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;
use xebec_api::meta;
use xebec_apiserver_core::User;
use xebec_apiserver_core::authn::config::Issuer;
use xebec_apiserver_core::authn::jwt::{ClaimsError, JwtRules};

/// Least time between two fetches of an issuer's keys. Any client can cause one with a forged token.
const FETCH_INTERVAL_MIN: Duration = Duration::from_secs(2);
/// Age at which keys are fetched again, so that a withdrawn key stops working.
const REFRESH_AGE: Duration = Duration::from_secs(300);
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
const DOCUMENT_BYTES_MAX: usize = 1 << 20;
/// Keys of one issuer. A token without a key ID is checked against each.
const KEYS_MAX: usize = 128;

/// An issuer's `certificateAuthority` cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("the CA of issuer {url}: {source}")]
pub(super) struct IssuerCaError {
    url: String,
    source: egress::tls::TrustError,
}

/// Why an ID token is rejected.
#[derive(Debug, thiserror::Error)]
pub(super) enum TokenError {
    #[error("the signature algorithm is not allowed")]
    Algorithm,
    #[error("no key of the issuer matches the signature")]
    Signature,
    #[error(transparent)]
    Claims(ClaimsError),
}

/// The authenticator of one issuer.
pub(super) struct Oidc {
    rules: JwtRules,
    keys: Arc<KeySet>,
}

impl Oidc {
    /// Takes over the keys of an unchanged issuer from `previous`, so that a reload does not depend on the issuer.
    pub(super) fn new(rules: JwtRules, previous: &[Self], egress: &Egress) -> Result<Self, IssuerCaError> {
        let keys = match previous.iter().find(|other| other.rules.issuer == rules.issuer) {
            Some(same) => Arc::clone(&same.keys),
            None => Arc::new(KeySet::new(rules.issuer.clone(), egress)?),
        };
        Ok(Self { rules, keys })
    }

    pub(super) fn issuer(&self) -> &str {
        &self.rules.issuer.url
    }

    /// The token's user, or why it is rejected.
    pub(super) async fn user(&self, jws: &Jws<'_>, algorithms: &[String], now: i64) -> Result<User, TokenError> {
        if !algorithms.iter().any(|allowed| allowed == jws.algorithm()) {
            return Err(TokenError::Algorithm);
        }
        if !self.keys.verify(jws).await {
            return Err(TokenError::Signature);
        }
        self.rules.authenticate(&jws.claims, now).map_err(TokenError::Claims)
    }
}

#[derive(Debug, thiserror::Error)]
enum FetchError {
    #[error("GET {url}: {reason}")]
    Get { url: String, reason: String },
    #[error("the discovery document names the issuer {0}")]
    OtherIssuer(Value),
    #[error("the discovery document's jwks_uri is not an https URL")]
    KeysUrl,
    #[error("the key set is not a list of at most {KEYS_MAX} keys")]
    KeySet,
}

/// An issuer's keys, fetched when first needed. While the issuer is down, the last ones stay in use.
struct KeySet {
    issuer: Issuer,
    client: WebhookClient,
    keys: ArcSwap<Vec<Jwk>>,
    /// When the last fetch ended. Locked during a fetch.
    fetched: Arc<Mutex<Option<Instant>>>,
}

impl KeySet {
    fn new(issuer: Issuer, egress: &Egress) -> Result<Self, IssuerCaError> {
        let tls = egress::tls::verifying(issuer.certificate_authority.as_bytes());
        let tls = tls.map_err(|source| IssuerCaError { url: issuer.url.clone(), source })?;
        let client = WebhookClient::new(egress, issuer.discovery_url(), None, Arc::new(tls));
        Ok(Self { issuer, client, keys: ArcSwap::default(), fetched: Arc::default() })
    }

    async fn verify(self: &Arc<Self>, jws: &Jws<'_>) -> bool {
        let known = self.keys.load_full();
        if known.iter().any(|key| key.has_signed(jws)) {
            if let Ok(fetched) = Arc::clone(&self.fetched).try_lock_owned() {
                self.refresh_in_background(fetched, REFRESH_AGE);
            }
            return true;
        }

        // The issuer may have rotated its keys. The second lock waits for the fetch that the first one started.
        self.refresh_in_background(Arc::clone(&self.fetched).lock_owned().await, FETCH_INTERVAL_MIN);
        drop(self.fetched.lock().await);
        let current = self.keys.load_full();
        !Arc::ptr_eq(&known, &current) && current.iter().any(|key| key.has_signed(jws))
    }

    /// In a task of its own, so that a client that disconnects can neither cancel a fetch nor reset the rate limit.
    fn refresh_in_background(
        self: &Arc<Self>,
        mut fetched: tokio::sync::OwnedMutexGuard<Option<Instant>>,
        age: Duration,
    ) {
        if fetched.is_some_and(|at| at.elapsed() < age) {
            return;
        }

        let this = Arc::clone(self);
        tokio::spawn(async move {
            match this.fetch().await {
                Ok(keys) => this.keys.store(Arc::new(keys)),
                Err(error) => {
                    tracing::warn!(issuer = this.issuer.url, %error, "failed to fetch the OIDC issuer's keys")
                }
            }
            *fetched = Some(Instant::now());
        });
    }

    async fn fetch(&self) -> Result<Vec<Jwk>, FetchError> {
        let discovery = self.get(&self.issuer.discovery_url()).await?;
        if discovery["issuer"] != self.issuer.url.as_str() {
            return Err(FetchError::OtherIssuer(discovery["issuer"].clone()));
        }

        let url = meta::str_at(&discovery, &["jwks_uri"]);
        if !url.starts_with("https://") {
            return Err(FetchError::KeysUrl);
        }

        let key_set = self.get(url).await?;
        let keys = key_set["keys"].as_array().filter(|keys| keys.len() <= KEYS_MAX);
        let keys = keys.ok_or(FetchError::KeySet)?;
        Ok(keys.iter().filter_map(Jwk::parse).collect())
    }

    async fn get(&self, url: &str) -> Result<Value, FetchError> {
        let failed = |why: &dyn std::fmt::Display| FetchError::Get { url: url.to_owned(), reason: why.to_string() };
        let request = Request::get(url).header(ACCEPT, "application/json, application/jwk-set+json").body(Bytes::new());
        let request = request.map_err(|error| failed(&error))?;
        let response = self.client.send_redirected(request, FETCH_TIMEOUT, DOCUMENT_BYTES_MAX).await;
        let response = response.map_err(|error| failed(&error))?;

        if !response.status().is_success() {
            return Err(failed(&response.status()));
        }
        serde_json::from_slice(response.body()).map_err(|error| failed(&error))
    }
}
