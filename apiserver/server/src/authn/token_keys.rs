//! Where the keys of ServiceAccount tokens are: in files, or with an external signer.

use super::external_signer::{ExternalSigner, SignerError};
use super::keys::{KeySet, SigningKey, read_verifying_keys};
use super::legacy_token;
use super::token::{Claims, ObjectName};
use crate::Error;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use xebec_api::Status;

/// The `--service-account-*` flags that name keys.
pub struct TokenKeysConfig<'a> {
    pub signing_file: Option<&'a Path>,
    pub verifying_files: &'a [PathBuf],
    /// The socket of an external signer, which replaces the files.
    pub signing_endpoint: Option<&'a str>,
    /// The longest lifetime of a token; 0 is no bound.
    pub seconds_max: u64,
}

/// Signs tokens, and has the keys that verify them.
pub struct TokenKeys(Source);

enum Source {
    Files { signing: Box<SigningKey>, verifying: Arc<KeySet>, seconds_max: u64 },
    External(Box<ExternalSigner>),
}

impl TokenKeys {
    /// Reads the files. An external signer is not asked yet.
    pub(super) fn new(config: &TokenKeysConfig<'_>) -> Result<Self, Error> {
        let invalid = |flag, reason: &str| Error::Flag { flag, reason: reason.to_owned() };
        let TokenKeysConfig { signing_file, verifying_files, signing_endpoint, seconds_max } = *config;

        if let Some(endpoint) = signing_endpoint {
            if signing_file.is_some() || !verifying_files.is_empty() {
                let reason = "cannot be used with --service-account-signing-key-file or --service-account-key-file";
                return Err(invalid("service-account-signing-endpoint", reason));
            }
            return Ok(Self(Source::External(Box::new(ExternalSigner::new(endpoint, seconds_max)?))));
        }

        let required = |flag| invalid(flag, "is required without --service-account-signing-endpoint");
        let signing_file = signing_file.ok_or_else(|| required("service-account-signing-key-file"))?;
        if verifying_files.is_empty() {
            return Err(required("service-account-key-file"));
        }

        let signing = Box::new(SigningKey::read(signing_file)?);
        let mut keys = vec![signing.public.clone()];
        for path in verifying_files {
            keys.extend(read_verifying_keys(path)?);
        }
        Ok(Self(Source::Files { signing, verifying: Arc::new(KeySet { keys, refresh_at: None }), seconds_max }))
    }

    /// Whether the external signer has given its keys. `None` if there is none.
    pub fn has_external_keys(&self) -> Option<bool> {
        match &self.0 {
            Source::Files { .. } => None,
            Source::External(signer) => Some(signer.has_keys()),
        }
    }

    /// Keeps an external signer's keys current, for ever. Returns at once without one.
    pub(super) async fn follow(&self) {
        if let Source::External(signer) = &self.0 {
            signer.follow().await;
        }
    }

    /// The keys to verify a token with, whose header has this `kid`. It may be empty.
    ///
    /// # Errors
    /// 503 while there are none: a 401 would make clients discard valid tokens.
    pub(super) async fn verifying(&self, id: &str) -> Result<Arc<KeySet>, Status> {
        match &self.0 {
            Source::Files { verifying, .. } => Ok(Arc::clone(verifying)),
            // Boxed, to keep its state out of the future of every request.
            Source::External(signer) => Box::pin(signer.keys(id)).await.map_err(|_| {
                Status::service_unavailable("the external token signer has not given its keys yet")
                    .with_retry_after_seconds(1)
            }),
        }
    }

    /// The longest lifetime of a token in seconds; 0 is no bound.
    pub async fn seconds_max(&self) -> Result<u64, Status> {
        match &self.0 {
            Source::Files { seconds_max, .. } => Ok(*seconds_max),
            Source::External(signer) => signer.seconds_max().await.map_err(not_signed),
        }
    }

    /// A token with these claims.
    pub async fn sign(&self, claims: &Claims) -> Result<String, Status> {
        let claims = json!(claims).to_string();
        match &self.0 {
            Source::Files { signing, .. } => sign_with(signing, claims),
            Source::External(signer) => Box::pin(signer.sign(&claims)).await.map_err(not_signed),
        }
    }

    /// A token without an expiry, which is valid while this Secret holds it. `None` with an external signer, which bounds every
    /// token's lifetime.
    pub fn sign_legacy(&self, namespace: &str, account: &ObjectName, secret: &str) -> Result<Option<String>, Status> {
        let Source::Files { signing, .. } = &self.0 else { return Ok(None) };
        sign_with(signing, legacy_token::claims(namespace, account, secret).to_string()).map(Some)
    }
}

fn sign_with(key: &SigningKey, claims: String) -> Result<String, Status> {
    let header = json!({"alg": key.signer.name, "kid": key.public.id});
    key.signer.token(header.to_string(), claims).map_err(|error| Status::internal_error(&error.to_string()))
}

fn not_signed(error: SignerError) -> Status {
    Status::internal_error(&format!("failed to generate token: {error}"))
}
