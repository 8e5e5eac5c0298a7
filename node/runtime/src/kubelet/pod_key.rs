//! The private key of a `podCertificate` source, and the PKCS #10 request that proves its possession.
//!
//! The request is a stub: it has no subject and no extensions, since the signer decides those.

use p521::{
    SecretKey,
    ecdsa::{Signature, SigningKey, signature::Signer as _},
    elliptic_curve::Generate as _,
    pkcs8::{self, EncodePrivateKey as _, EncodePublicKey as _},
};
use rcgen::{CertificateParams, DistinguishedName, KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384};
use tokio::{sync::Semaphore, task::JoinError};
use xebec_node_core::pem;

/// An Ed25519 key in PKCS #8 version 1, up to its seed (RFC 8410). ring generates version 2, which OpenSSL 3.0 cannot read.
const ED25519_HEADER: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
/// The parts of a request before and after its public key (RFC 2986).
const VERSION_AND_EMPTY_SUBJECT: &[u8] = b"\x02\x01\x00\x30\x00";
const EMPTY_ATTRIBUTES: &[u8] = b"\xa0\x00";
/// The algorithm ecdsa-with-SHA512 (RFC 5758).
const ECDSA_SHA512: &[u8] = b"\x30\x0a\x06\x08\x2a\x86\x48\xce\x3d\x04\x03\x04";
const NO_UNUSED_BITS: &[u8] = b"\x00";
const BIT_STRING: u8 = 0x03;
const SEQUENCE: u8 = 0x30;
const PEM_LABEL: &str = "PRIVATE KEY";
/// An RSA key takes seconds of a core, which pods with many sources must not take from the agent's other work.
const RSA_GENERATIONS_MAX: usize = 1;

static RSA_GENERATIONS: Semaphore = Semaphore::const_new(RSA_GENERATIONS_MAX);

#[derive(Debug, thiserror::Error)]
pub(super) enum KeyError {
    #[error("key type {0:?} is not supported; use RSA3072, RSA4096, ECDSAP256, ECDSAP384, ECDSAP521 or ED25519")]
    Unsupported(String),
    #[error("failed to generate a key: {0}")]
    Generate(#[from] rcgen::Error),
    #[error("failed to generate an RSA key: {0}")]
    GenerateRsa(#[from] rsa::Error),
    #[error("the generation of a key was interrupted: {0}")]
    Interrupted(#[from] JoinError),
    #[error("failed to encode a private key: {0}")]
    EncodePrivate(#[from] pkcs8::Error),
    #[error("failed to encode a public key: {0}")]
    EncodePublic(#[from] pkcs8::spki::Error),
}

pub(super) struct PodKey {
    /// PKCS #8.
    pub(super) pem: String,
    /// DER.
    pub(super) stub_request: Vec<u8>,
}

impl PodKey {
    pub(super) async fn generate(key_type: &str) -> Result<Self, KeyError> {
        let pair = match key_type {
            "RSA3072" => generate_rsa(3072).await?,
            "RSA4096" => generate_rsa(4096).await?,
            "ECDSAP256" => KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?,
            "ECDSAP384" => KeyPair::generate_for(&PKCS_ECDSA_P384_SHA384)?,
            "ECDSAP521" => return Self::generate_p521(),
            "ED25519" => {
                let seed: [u8; 32] = rand::random();
                KeyPair::try_from([ED25519_HEADER, seed.as_slice()].concat())?
            }
            other => return Err(KeyError::Unsupported(other.to_owned())),
        };

        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        let stub_request = params.serialize_request(&pair)?.der().to_vec();
        Ok(Self { pem: pem::encode(PEM_LABEL, &pair.serialize_der()), stub_request })
    }

    /// ring lacks this curve, so rcgen cannot write its request.
    fn generate_p521() -> Result<Self, KeyError> {
        let secret = SecretKey::generate();
        let public = secret.public_key().to_public_key_der()?;
        let info = der(SEQUENCE, &[VERSION_AND_EMPTY_SUBJECT, public.as_bytes(), EMPTY_ATTRIBUTES]);

        let signature: Signature = SigningKey::from(&secret).sign(info.as_slice());
        let signature = der(BIT_STRING, &[NO_UNUSED_BITS, signature.to_der().as_bytes()]);
        let stub_request = der(SEQUENCE, &[info.as_slice(), ECDSA_SHA512, signature.as_slice()]);

        let private = secret.to_pkcs8_der()?;
        Ok(Self { pem: pem::encode(PEM_LABEL, private.as_bytes()), stub_request })
    }
}

async fn generate_rsa(bits: usize) -> Result<KeyPair, KeyError> {
    let permit = RSA_GENERATIONS.acquire().await.expect("the semaphore is never closed");
    tokio::task::spawn_blocking(move || {
        // Held by the thread, which goes on if the pod is deleted.
        let _permit = permit;
        let key = rsa::PrivateKey::new(&mut rand::rng(), bits)?;
        Ok(KeyPair::try_from(key.to_pkcs8_der()?.as_bytes())?)
    })
    .await?
}

fn der(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let length = u16::try_from(content.len()).expect("a stub request has a few hundred bytes");
    let header = match length.to_be_bytes() {
        [0, low @ 0..=0x7f] => vec![tag, low],
        [0, low] => vec![tag, 0x81, low],
        [high, low] => vec![tag, 0x82, high, low],
    };
    [header, content].concat()
}

#[cfg(test)]
mod tests {
    use std::{fs, process::Command};

    use super::*;

    #[tokio::test]
    async fn openssl_verifies_each_request_and_finds_its_key() {
        let dir = tempfile::tempdir().unwrap();
        let openssl =
            |args: &str| Command::new("openssl").current_dir(dir.path()).args(args.split(' ')).output().unwrap();

        for key_type in ["RSA3072", "RSA4096", "ECDSAP256", "ECDSAP384", "ECDSAP521", "ED25519"] {
            let key = PodKey::generate(key_type).await.unwrap();
            fs::write(dir.path().join("key"), key.pem).unwrap();
            fs::write(dir.path().join("request"), key.stub_request).unwrap();

            let request = openssl("req -in request -inform DER -verify -pubkey -noout");
            let public = String::from_utf8(openssl("pkey -in key -pubout").stdout).unwrap();

            // Which stream has the verdict depends on OpenSSL's version.
            let output = String::from_utf8([request.stdout, request.stderr].concat()).unwrap();
            assert!(output.contains("verify OK"), "{key_type}: {output}");
            assert!(!public.is_empty() && output.contains(&public), "{key_type}: {output}");
        }
    }
}
