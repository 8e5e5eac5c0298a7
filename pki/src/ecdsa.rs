//! The ECDSA signatures that Go verifies and ring does not: those with P-521 or with SHA-512.

use p521::ecdsa::signature::hazmat::PrehashVerifier as _;
use ring::digest::{self, SHA256, SHA384, SHA512};
use rustls::SignatureScheme;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::alg_id::{ECDSA_P256, ECDSA_P384, ECDSA_P521, ECDSA_SHA256, ECDSA_SHA384, ECDSA_SHA512};
use rustls::pki_types::{AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm};
use std::sync::{Arc, LazyLock};
use x509_parser::certification_request::X509CertificationRequest;

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

/// TLS 1.3 uses only the first one of a scheme.
static WITH_SHA512: [Algorithm; 3] = [
    &Ecdsa { curve: ECDSA_P521, signature: ECDSA_SHA512, hash: &SHA512 },
    &Ecdsa { curve: ECDSA_P384, signature: ECDSA_SHA512, hash: &SHA512 },
    &Ecdsa { curve: ECDSA_P256, signature: ECDSA_SHA512, hash: &SHA512 },
];
static IN_CERTIFICATES_ONLY: [Algorithm; 2] = [
    &Ecdsa { curve: ECDSA_P521, signature: ECDSA_SHA256, hash: &SHA256 },
    &Ecdsa { curve: ECDSA_P521, signature: ECDSA_SHA384, hash: &SHA384 },
];

/// ring's provider, which prefers X25519 as Go does. Its own first choice is P-384, which ring computes many times more slowly:
/// the nodes of a failed master would saturate the others with their handshakes.
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but builds without CMake and serves all our cryptography"
)]
pub fn ring_provider() -> CryptoProvider {
    use rustls::crypto::ring::{default_provider, kx_group};

    CryptoProvider { kx_groups: vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1], ..default_provider() }
}

/// ring's provider with these algorithms.
pub static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    let mut provider = ring_provider();
    let of_ring = provider.signature_verification_algorithms;
    provider.signature_verification_algorithms = WebPkiSupportedAlgorithms {
        all: [of_ring.all, &WITH_SHA512, &IN_CERTIFICATES_ONLY].concat().leak(),
        mapping: [of_ring.mapping, &[(SignatureScheme::ECDSA_NISTP521_SHA512, &WITH_SHA512[..])]].concat().leak(),
    };
    Arc::new(provider)
});

/// Whether a request's signature was made with the key in it.
pub fn is_self_signed(request: &X509CertificationRequest<'_>) -> bool {
    if request.verify_signature().is_ok() {
        return true;
    }

    let info = &request.certification_request_info;
    let Some(curve) = info.subject_pki.algorithm.parameters().and_then(|parameters| parameters.as_oid().ok()) else {
        return false;
    };
    // An identifier is DER, and ends with the OID of its curve or its hash.
    let fits = |algorithm: &&Algorithm| {
        algorithm.public_key_alg_id().ends_with(curve.as_bytes())
            && algorithm.signature_alg_id().ends_with(request.signature_algorithm.algorithm.as_bytes())
    };
    WITH_SHA512.iter().chain(&IN_CERTIFICATES_ONLY).filter(fits).any(|algorithm| {
        let key = &info.subject_pki.subject_public_key.data;
        algorithm.verify_signature(key, info.raw, &request.signature_value.data).is_ok()
    })
}

#[derive(Debug)]
struct Ecdsa {
    curve: AlgorithmIdentifier,
    signature: AlgorithmIdentifier,
    hash: &'static digest::Algorithm,
}

impl Ecdsa {
    fn verify(&self, key: &[u8], hash: &[u8], der: &[u8]) -> Result<(), p521::ecdsa::Error> {
        if self.curve == ECDSA_P256 {
            p256::ecdsa::VerifyingKey::from_sec1_bytes(key)?
                .verify_prehash(hash, &p256::ecdsa::Signature::from_der(der)?)
        } else if self.curve == ECDSA_P384 {
            p384::ecdsa::VerifyingKey::from_sec1_bytes(key)?
                .verify_prehash(hash, &p384::ecdsa::Signature::from_der(der)?)
        } else {
            // The same number, in a length that the crate accepts for this curve.
            let padded = [&[0; digest::MAX_OUTPUT_LEN][hash.len()..], hash].concat();
            p521::ecdsa::VerifyingKey::from_sec1_bytes(key)?
                .verify_prehash(&padded, &p521::ecdsa::Signature::from_der(der)?)
        }
    }
}

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        self.verify(key, digest::digest(self.hash, message).as_ref(), signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.curve
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.signature
    }
}

#[cfg(test)]
mod tests {
    use rustls::NamedGroup;

    #[test]
    fn a_handshake_begins_with_the_cheapest_key_exchange() {
        let groups: Vec<_> = super::PROVIDER.kx_groups.iter().map(|group| group.name()).collect();
        assert_eq!(groups, [NamedGroup::X25519, NamedGroup::secp256r1, NamedGroup::secp384r1]);
    }
}
