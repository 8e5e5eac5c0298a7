//! A server certificate with `CA:TRUE`, as `openssl req -x509 -CA` makes by default. Go accepts it, and webpki does not.
//!
//! webpki gets a copy with that one byte cleared, and so makes all its other checks. The issuer's signature is verified
//! over the original bytes.

use rustls::RootCertStore;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm, UnixTime,
};
use rustls::server::ParsedCertificate;
use std::ops::Range;
use x509_parser::oid_registry::OID_X509_EXT_BASIC_CONSTRAINTS;
use xebec_pki::PROVIDER;

#[derive(Debug)]
pub(super) struct CaLeaf<'a> {
    original: &'a [u8],
    cleared: Vec<u8>,
    /// The part of either that the issuer signs.
    signed: Range<usize>,
}

impl<'a> CaLeaf<'a> {
    /// `None` for any other certificate.
    pub(super) fn of(original: &'a [u8]) -> Option<Self> {
        let (_, parsed) = x509_parser::parse_x509_certificate(original).ok()?;
        let constraints = parsed.get_extension_unique(&OID_X509_EXT_BASIC_CONSTRAINTS).ok()??.value;
        // SEQUENCE { BOOLEAN TRUE, ... }
        let [0x30, _, 0x01, 0x01, is_ca @ 0xff, ..] = constraints else { return None };

        let mut cleared = original.to_vec();
        cleared[original.element_offset(is_ca)?] = 0;

        let signed: &[u8] = parsed.tbs_certificate.as_ref();
        let start = original.element_offset(signed.first()?)?;
        Some(Self { original, cleared, signed: start..start + signed.len() })
    }

    pub(super) fn verify_chain(
        &self,
        roots: &RootCertStore,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let all = PROVIDER.signature_verification_algorithms.all;
        let algorithms: Vec<_> = all.iter().map(|inner| OverOriginal { leaf: self, inner: *inner }).collect();
        let algorithms: Vec<&dyn SignatureVerificationAlgorithm> = algorithms.iter().map(|one| one as _).collect();

        let cleared = CertificateDer::from(&self.cleared[..]);
        verify_server_cert_signed_by_trust_anchor(
            &ParsedCertificate::try_from(&cleared)?,
            roots,
            intermediates,
            now,
            &algorithms,
        )
    }
}

#[derive(Debug)]
struct OverOriginal<'a> {
    leaf: &'a CaLeaf<'a>,
    inner: &'static dyn SignatureVerificationAlgorithm,
}

impl SignatureVerificationAlgorithm for OverOriginal<'_> {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let CaLeaf { original, cleared, signed } = self.leaf;
        let message = if *message == cleared[signed.clone()] { &original[signed.clone()] } else { message };
        self.inner.verify_signature(key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.signature_alg_id()
    }
}
