//! The keys of ServiceAccount tokens.

use crate::Error;
use crate::config_file::file_error;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use quick_cache::sync::Cache;
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};
use std::path::Path;
use std::sync::Arc;
use tokio::time::Instant;
use xebec_jwt::{Components, PublicKey, Signer};

/// Valid signatures that a key remembers.
const VERIFIED_MAX: usize = 4096;

/// All keys that verify tokens.
pub struct KeySet {
    pub(super) keys: Vec<VerifyingKey>,
    /// When they are fetched again, if they are an external signer's.
    pub(super) refresh_at: Option<Instant>,
}

/// A public key with its `kid`.
#[derive(Clone, Debug)]
pub struct VerifyingKey {
    pub(super) id: String,
    pub(super) key: PublicKey,
    /// Whether issuer discovery lists it.
    pub(super) is_published: bool,
    /// The digests of a message and of its valid signature.
    verified: Arc<Cache<Vec<u8>, ()>>,
}

impl VerifyingKey {
    pub(super) fn new(key: PublicKey) -> Self {
        Self { id: key.id(), key, is_published: true, verified: Arc::new(Cache::new(VERIFIED_MAX)) }
    }

    /// Whether this key signed the message. A client sends one token many times, so a valid signature is remembered. Expiry
    /// and revocation are still checked for every request.
    pub(super) fn verifies(&self, message: &[u8], signature: &[u8]) -> bool {
        let digests = [digest(&SHA256, message).as_ref(), digest(&SHA256, signature).as_ref()].concat();
        if self.verified.get(&digests).is_some() {
            return true;
        }

        let is_valid = self.key.verifies(self.key.algorithm(), message, signature);
        if is_valid {
            self.verified.insert(digests, ());
        }
        is_valid
    }

    /// The key as a JSON Web Key (RFC 7517).
    pub fn jwk(&self) -> Option<Value> {
        let encode = |bytes| URL_SAFE_NO_PAD.encode(bytes);
        let mut jwk = match self.key.components()? {
            Components::Ec { curve, x, y } => json!({"kty": "EC", "crv": curve, "x": encode(x), "y": encode(y)}),
            Components::Rsa { n, e } => json!({"kty": "RSA", "n": encode(n), "e": encode(e)}),
            _ => return None,
        };

        jwk["use"] = json!("sig");
        jwk["alg"] = json!(self.key.algorithm());
        jwk["kid"] = json!(self.id);
        Some(jwk)
    }
}

/// The key of `--service-account-signing-key-file`.
pub struct SigningKey {
    pub(super) signer: Signer,
    pub(super) public: VerifyingKey,
}

impl SigningKey {
    /// Reads an RSA or ECDSA private key in PEM.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let (signer, public) = read(path, Signer::from_private_pem)?;
        Ok(Self { signer, public: VerifyingKey::new(public) })
    }
}

/// Reads the verifying keys of a PEM file of public keys, private keys or certificates.
pub fn read_verifying_keys(path: &Path) -> Result<Vec<VerifyingKey>, Error> {
    Ok(read(path, PublicKey::all_in_pem)?.into_iter().map(VerifyingKey::new).collect())
}

fn read<T>(path: &Path, parse: fn(&[u8]) -> Result<T, xebec_jwt::Error>) -> Result<T, Error> {
    let pem = std::fs::read(path).map_err(|error| file_error(path, error.to_string()))?;
    parse(&pem).map_err(|error| file_error(path, error.to_string()))
}
