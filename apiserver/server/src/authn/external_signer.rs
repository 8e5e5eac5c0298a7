//! The client of an external signer of ServiceAccount tokens (KEP-740), which keeps the private keys.
//!
//! The server is not ready until it has the signer's longest lifetime and its public keys. It fetches the keys again when the
//! signer's hint is over, and when a token names a key that it lacks.
//!
//! - A response replaces all keys, so a withdrawn key stops verifying. After a failure the previous keys stay.
//! - Any client can name an unknown key. Fetches are therefore shared, and spaced by [`FETCH_INTERVAL_MIN`].
//! - No token is issued under a key that discovery does not publish: relying parties could not verify it.

use super::keys::{KeySet, VerifyingKey};
use crate::Error;
use arc_swap::ArcSwapOption;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};
use xebec_apiserver_core::authn::external_signer::{SignerViolation, check_key_id, signing_key_id, token_seconds_max};
use xebec_jwt::PublicKey;
use xebec_pki::TlsConnector;
use xebec_proto::external_jwt::external_jwt_signer_client::ExternalJwtSignerClient;
use xebec_proto::external_jwt::{FetchKeysRequest, FetchKeysResponse, MetadataRequest, SignRequest};

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const FETCH_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Longest time between two fetches, whatever the signer's hint.
const REFRESH_INTERVAL_MAX: Duration = Duration::from_hours(24);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Why the signer is of no use at the moment. No variant holds a token.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum SignerError {
    #[error("the external signer's {method} failed: {message}")]
    Rpc { method: &'static str, message: String },
    #[error(transparent)]
    Violation(#[from] SignerViolation),
    #[error("the external signer's response lacks {0}")]
    Incomplete(&'static str),
    #[error("the key {0:?} is neither an RSA key nor one on P-256, P-384 or P-521")]
    UnsupportedKey(String),
    #[error("key used for signing JWT (kid: {0}) is excluded from OIDC discovery docs")]
    Unpublished(String),
}

/// The signer at `--service-account-signing-endpoint`.
pub struct ExternalSigner {
    client: ExternalJwtSignerClient<Channel>,
    /// The operator's longest lifetime in seconds; 0 is none.
    configured_seconds_max: u64,
    seconds_max: OnceLock<u64>,
    keys: ArcSwapOption<KeySet>,
    fetches: Mutex<Fetches>,
}

struct Fetches {
    next_allowed: Instant,
    /// When the last finished one began, and its result.
    last: Option<(Instant, Result<Arc<KeySet>, SignerError>)>,
}

impl ExternalSigner {
    /// Connects when first used. `endpoint` is a path, or `@` and the name of an abstract socket.
    pub(super) fn new(endpoint: &str, configured_seconds_max: u64) -> Result<Self, Error> {
        if matches!(endpoint, "" | "@") || endpoint.contains("://") {
            let reason = format!("{endpoint:?} is neither the path of a Unix socket nor @NAME");
            return Err(Error::Flag { flag: "service-account-signing-endpoint", reason });
        }

        // The address of an abstract socket begins with a null byte.
        let socket = endpoint.strip_prefix('@').map_or_else(|| endpoint.to_owned(), |name| format!("\0{name}"));
        let connector = TlsConnector::plaintext().through_socket(Path::new(&socket));
        let channel = Endpoint::from_static("http://localhost").connect_with_connector_lazy(connector);
        Ok(Self {
            client: ExternalJwtSignerClient::new(channel),
            configured_seconds_max,
            seconds_max: OnceLock::new(),
            keys: ArcSwapOption::empty(),
            fetches: Mutex::new(Fetches { next_allowed: Instant::now(), last: None }),
        })
    }

    pub(super) fn has_keys(&self) -> bool {
        self.keys.load().is_some()
    }

    /// Keeps the keys current, for ever.
    pub(super) async fn follow(&self) {
        let mut logged = None;
        loop {
            let fetched = self.fetch_shared().await;
            let due = fetched.as_ref().ok().and_then(|keys| keys.refresh_at);

            let error = fetched.err();
            if let Some(error) = &error
                && logged.as_ref() != Some(error)
            {
                tracing::error!(%error, "failed to fetch the keys of the external token signer");
            }
            logged = error;

            tokio::time::sleep_until(due.unwrap_or_else(|| Instant::now() + RETRY_PAUSE)).await;
        }
    }

    /// The keys, fetched again if none has this ID. The empty ID is any key's.
    ///
    /// # Errors
    /// The signer has never given its keys.
    pub(super) async fn keys(&self, id: &str) -> Result<Arc<KeySet>, SignerError> {
        let known = self.keys.load_full();
        if let Some(known) = &known
            && (id.is_empty() || known.keys.iter().any(|key| key.id == id))
        {
            return Ok(Arc::clone(known));
        }
        self.fetch_shared().await.or_else(|error| known.ok_or(error))
    }

    /// The longest lifetime of a token, in seconds. The signer is asked once.
    pub(super) async fn seconds_max(&self) -> Result<u64, SignerError> {
        if let Some(seconds) = self.seconds_max.get() {
            return Ok(*seconds);
        }

        let metadata = call("Metadata", self.client.clone().metadata(MetadataRequest {})).await?;
        let seconds = token_seconds_max(metadata.max_token_expiration_seconds, self.configured_seconds_max)?;
        Ok(*self.seconds_max.get_or_init(|| seconds))
    }

    /// A token with these claims, which are JSON.
    pub(super) async fn sign(&self, claims: &str) -> Result<String, SignerError> {
        let claims = URL_SAFE_NO_PAD.encode(claims);
        let signed = call("Sign", self.client.clone().sign(SignRequest { claims: claims.clone() })).await?;
        if signed.signature.is_empty() {
            return Err(SignerError::Incomplete("a signature"));
        }

        let id = signing_key_id(&signed.header)?;
        let set = self.keys(&id).await?;
        if set.keys.iter().any(|key| key.id == id && !key.is_published) {
            return Err(SignerError::Unpublished(id));
        }
        Ok(format!("{}.{claims}.{}", signed.header, signed.signature))
    }

    /// The result of a fetch that begins after this call.
    async fn fetch_shared(&self) -> Result<Arc<KeySet>, SignerError> {
        let asked = Instant::now();
        let mut fetches = self.fetches.lock().await;
        if let Some((began, result)) = &fetches.last
            && *began > asked
        {
            return result.clone();
        }

        tokio::time::sleep_until(fetches.next_allowed).await;
        let began = Instant::now();
        fetches.next_allowed = began + FETCH_INTERVAL_MIN;
        let result = self.fetch().await;
        fetches.last = Some((began, result.clone()));
        result
    }

    async fn fetch(&self) -> Result<Arc<KeySet>, SignerError> {
        self.seconds_max().await?;
        let response = call("FetchKeys", self.client.clone().fetch_keys(FetchKeysRequest {})).await?;

        let keys = Arc::new(key_set(response, Instant::now())?);
        self.keys.store(Some(Arc::clone(&keys)));
        Ok(keys)
    }
}

async fn call<T>(
    method: &'static str,
    response: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T, SignerError> {
    match tokio::time::timeout(CALL_TIMEOUT, response).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(SignerError::Rpc { method, message: status.message().to_owned() }),
        Err(_) => Err(SignerError::Rpc { method, message: format!("no response within {CALL_TIMEOUT:?}") }),
    }
}

fn key_set(response: FetchKeysResponse, now: Instant) -> Result<KeySet, SignerError> {
    let hint = u64::try_from(response.refresh_hint_seconds).ok().filter(|seconds| *seconds > 0);
    let hint = Duration::from_secs(hint.ok_or(SignerError::Incomplete("a positive refresh hint"))?);
    if response.keys.is_empty() {
        return Err(SignerError::Incomplete("keys"));
    }
    if response.data_timestamp.is_none() {
        return Err(SignerError::Incomplete("the time of its data"));
    }

    let mut keys = Vec::new();
    for given in response.keys {
        check_key_id(&given.key_id)?;
        let Some(public) = PublicKey::from_spki(&given.key) else {
            return Err(SignerError::UnsupportedKey(given.key_id));
        };

        let mut key = VerifyingKey::new(public);
        key.id = given.key_id;
        key.is_published = !given.exclude_from_oidc_discovery;
        keys.push(key);
    }
    Ok(KeySet { keys, refresh_at: Some(now + hint.min(REFRESH_INTERVAL_MAX)) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use xebec_proto::external_jwt::{Key, Timestamp};

    #[test]
    fn an_incomplete_or_unreadable_response_replaces_no_key() {
        let key = |id: &str| Key { key_id: id.to_owned(), key: "no DER".into(), exclude_from_oidc_discovery: false };
        let error = |keys, refresh_hint_seconds| {
            let response = FetchKeysResponse { keys, data_timestamp: Some(Timestamp::default()), refresh_hint_seconds };
            key_set(response, Instant::now()).err()
        };

        assert_eq!(error(vec![key("a")], 0), Some(SignerError::Incomplete("a positive refresh hint")));
        assert_eq!(error(Vec::new(), 1), Some(SignerError::Incomplete("keys")));
        assert_eq!(error(vec![key("")], 1), Some(SignerError::Violation(SignerViolation::KeyId)));
        assert_eq!(error(vec![key("a")], 1), Some(SignerError::UnsupportedKey("a".into())));
    }
}
