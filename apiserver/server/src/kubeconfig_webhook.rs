//! A webhook that a kubeconfig file describes: for TokenReviews, SubjectAccessReviews and audit events.

use crate::Error;
use crate::config_file::{ConfigFile, file_error};
use crate::egress::{self, Egress, EgressError, WebhookClient};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderValue, Request, StatusCode, Uri};
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use xebec_apiserver_core::kubeconfig::{self, Cluster, Credentials};
use xebec_pki::present_certificate_files;

const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// Attempts of one request that fails with a connection error, 429 or 5xx.
const ATTEMPTS_MAX: u32 = 3;
/// Pause before the second attempt of a review; it doubles.
const REVIEW_BACKOFF: Duration = Duration::from_millis(100);
/// Reviews in flight at one webhook. Unauthenticated clients cause them, before fairness applies.
const REVIEWS_IN_FLIGHT_MAX: usize = 128;
/// Memory of one webhook's cached responses, and what an entry costs beyond its text.
const CACHE_BYTES_MAX: u64 = 8 << 20;
const CACHE_ENTRY_BYTES: u64 = 256;

/// Why a request to a webhook failed. No message quotes the response: it may echo a token.
#[derive(Debug, thiserror::Error)]
pub enum WebhookError {
    #[error("tokenFile: {0}")]
    TokenFile(#[source] std::io::Error),
    #[error("the kubeconfig's token is not a valid header value")]
    Token,
    #[error(transparent)]
    Request(#[from] http::Error),
    #[error("the webhook is unreachable: {0}")]
    Unreachable(#[source] EgressError),
    #[error("the webhook did not respond within {0:?}")]
    Timeout(Duration),
    #[error("the webhook responded with {0}")]
    Status(StatusCode),
    #[error("the webhook's response is not a JSON object")]
    Malformed,
}

impl WebhookError {
    fn is_transient(&self) -> bool {
        match self {
            Self::Unreachable(_) => true,
            Self::Status(code) => code.is_server_error() || *code == StatusCode::TOO_MANY_REQUESTS,
            _ => false,
        }
    }
}

/// The client of one webhook.
pub struct KubeconfigWebhook {
    client: WebhookClient,
    url: Uri,
    token: String,
    /// Read for each request, so that the token can be rotated.
    token_file: Option<PathBuf>,
}

impl KubeconfigWebhook {
    /// Reads a kubeconfig file, and the files that it names.
    pub fn load(path: &Path, egress: &Egress) -> Result<Self, Error> {
        Self::new(path, ConfigFile::read(path)?.parse(kubeconfig::connection)?, egress)
    }

    /// As [`Self::load`]; the server may be plain http.
    pub fn load_for_audit(path: &Path, egress: &Egress) -> Result<Self, Error> {
        Self::new(path, ConfigFile::read(path)?.parse(kubeconfig::audit_connection)?, egress)
    }

    fn new(path: &Path, (cluster, user): (Cluster, Credentials), egress: &Egress) -> Result<Self, Error> {
        let directory = path.parent().unwrap_or(Path::new(""));
        let invalid = |reason: String| file_error(path, reason);
        let tls = tls_config(directory, &cluster, &user).map_err(invalid)?;

        let token_file = (!user.token_file.is_empty()).then(|| directory.join(&user.token_file));
        if let Some(file) = &token_file {
            std::fs::read(file).map_err(|error| file_error(file, error.to_string()))?;
        }

        Ok(Self {
            url: cluster.server.parse().map_err(|error| invalid(format!("server: {error}")))?,
            client: WebhookClient::new(egress, cluster.server, None, Arc::new(tls)),
            token: user.token,
            token_file,
        })
    }

    /// Posts JSON and returns the body of a successful response. `timeout` applies to each attempt.
    pub async fn post(&self, body: Bytes, timeout: Duration, mut backoff: Duration) -> Result<Bytes, WebhookError> {
        let mut attempt = 1;
        loop {
            let request = self.request(body.clone()).await?;
            let failure = match self.client.send(request, timeout, RESPONSE_BYTES_MAX).await {
                Ok(response) if response.status().is_success() => return Ok(response.into_body()),
                Ok(response) => WebhookError::Status(response.status()),
                Err(error) => WebhookError::Unreachable(error),
            };
            if !failure.is_transient() || attempt == ATTEMPTS_MAX {
                return Err(failure);
            }

            tokio::time::sleep(backoff).await;
            attempt += 1;
            backoff = backoff.saturating_mul(2);
        }
    }

    async fn request(&self, body: Bytes) -> Result<Request<Bytes>, WebhookError> {
        let token = match &self.token_file {
            Some(file) => tokio::fs::read_to_string(file).await.map_err(WebhookError::TokenFile)?,
            None => self.token.clone(),
        };

        let mut request =
            Request::post(&self.url).header(CONTENT_TYPE, "application/json").header(ACCEPT, "application/json");
        if !token.is_empty() {
            let value = HeaderValue::try_from(format!("Bearer {}", token.trim()));
            let mut value = value.map_err(|_| WebhookError::Token)?;
            value.set_sensitive(true);
            request = request.header(AUTHORIZATION, value);
        }
        Ok(request.body(body)?)
    }
}

fn tls_config(directory: &Path, cluster: &Cluster, user: &Credentials) -> Result<rustls::ClientConfig, String> {
    let pem = |field: &str, file: &str, data: &str| match (file, data) {
        ("", data) => STANDARD.decode(data.trim()).map_err(|_| format!("{field}-data is not base64")),
        (file, "") => std::fs::read(directory.join(file)).map_err(|error| format!("{field}: {file}: {error}")),
        _ => Err(format!("{field} and {field}-data are mutually exclusive")),
    };

    let ca = pem("certificate-authority", &cluster.certificate_authority, &cluster.certificate_authority_data)?;
    let mut config = egress::tls::verifying(&ca).map_err(|error| error.to_string())?;

    let certificate = pem("client-certificate", &user.client_certificate, &user.client_certificate_data)?;
    let key = pem("client-key", &user.client_key, &user.client_key_data)?;
    if !user.client_certificate.is_empty() && !user.client_key.is_empty() {
        let certificate = directory.join(&user.client_certificate);
        let followed = present_certificate_files(&mut config, &certificate, &directory.join(&user.client_key));
        followed.map_err(|error| format!("client-certificate: {error}"))?;
    } else if !certificate.is_empty() || !key.is_empty() {
        let chain: Result<_, _> = CertificateDer::pem_slice_iter(&certificate).collect();
        let chain = chain.map_err(|_| "client-certificate is not PEM")?;
        let key = PrivateKeyDer::from_pem_slice(&key).map_err(|_| "client-key is missing or not PEM")?;
        let certified = CertifiedKey::from_der(chain, key, config.crypto_provider());
        let certified = certified.map_err(|error| format!("client-certificate: {error}"))?;
        config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(certified));
    }
    Ok(config)
}

/// A webhook that fills in the `status` of reviews, with a bounded cache of its responses.
pub struct ReviewWebhook {
    webhook: KubeconfigWebhook,
    timeout: Duration,
    in_flight: Semaphore,
    /// Keyed by the digest of the review, so that no token stays in memory.
    cache: Cache<[u8; 32], CachedStatus, StatusBytes>,
}

#[derive(Clone)]
struct CachedStatus {
    json: Arc<str>,
    stored: Instant,
    ttl: Duration,
}

#[derive(Clone)]
struct StatusBytes;

impl Weighter<[u8; 32], CachedStatus> for StatusBytes {
    fn weight(&self, _: &[u8; 32], status: &CachedStatus) -> u64 {
        CACHE_ENTRY_BYTES + status.json.len() as u64
    }
}

impl ReviewWebhook {
    /// `timeout` limits one review, retries included.
    pub fn new(webhook: KubeconfigWebhook, timeout: Duration) -> Self {
        let cache =
            Cache::with_weighter((CACHE_BYTES_MAX / CACHE_ENTRY_BYTES / 2) as usize, CACHE_BYTES_MAX, StatusBytes);
        Self { webhook, timeout, in_flight: Semaphore::new(REVIEWS_IN_FLIGHT_MAX), cache }
    }

    /// The `status` for a review. `ttl` says how long a status is cached; failures never are.
    pub async fn status(&self, review: &Value, ttl: impl Fn(&Value) -> Duration) -> Result<Value, WebhookError> {
        let body = Bytes::from(review.to_string());
        let key: [u8; 32] = Sha256::digest(&body).into();
        if let Some(cached) = self.cache.get(&key).filter(|cached| cached.stored.elapsed() < cached.ttl) {
            return serde_json::from_str(&cached.json).map_err(|_| WebhookError::Malformed);
        }

        let request = async {
            let _permit = self.in_flight.acquire().await;
            self.webhook.post(body, self.timeout, REVIEW_BACKOFF).await
        };
        let timed_out = |_| WebhookError::Timeout(self.timeout);
        let response = tokio::time::timeout(self.timeout, request).await.map_err(timed_out)??;

        let response = serde_json::from_slice::<Value>(&response).ok().filter(Value::is_object);
        let status = response.ok_or(WebhookError::Malformed)?["status"].take();

        let ttl = ttl(&status);
        if !ttl.is_zero() {
            self.cache.insert(key, CachedStatus { json: status.to_string().into(), stored: Instant::now(), ttl });
        }
        Ok(status)
    }
}
