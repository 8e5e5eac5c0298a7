//! The CAs that a verifier trusts, and the one verification of a chain, for servers and clients alike.
//!
//! It accepts what Go's `crypto/x509` does, since people have made their certificates for Go's programs. Beyond webpki's rules, that
//! is [two further kinds of leaf](crate::leaf), the extended key usage `any`, and a leaf that is itself in the bundle.

use std::{path::Path, sync::Arc};

use rustls::{
    CertificateError, Error as TlsError, OtherError, RootCertStore,
    pki_types::{CertificateDer, SignatureVerificationAlgorithm, UnixTime, pem::PemObject as _},
};
use webpki::{
    EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeId, KeyPurposeIdIter, KeyUsage, RequiredEkuNotFoundContext,
};
use x509_parser::parse_x509_certificate;

use crate::{Error, PROVIDER, Usage, leaf::Leaf, read_certificates};

/// Extended key usages as DER (RFC 5280, 4.2.1.12).
const ANY_USAGE: KeyPurposeId<'_> = KeyPurposeId::new(b"\x55\x1d\x25\x00");
const SERVER_AUTH: KeyPurposeId<'_> = KeyPurposeId::new(b"\x2b\x06\x01\x05\x05\x07\x03\x01");
const CLIENT_AUTH: KeyPurposeId<'_> = KeyPurposeId::new(b"\x2b\x06\x01\x05\x05\x07\x03\x02");

#[derive(Clone, Debug)]
pub(crate) struct Roots {
    certificates: Vec<CertificateDer<'static>>,
    anchors: RootCertStore,
}

impl Roots {
    /// A file of ours or of a flag, in which every certificate must be usable.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let certificates = read_certificates(path)?;
        let mut anchors = RootCertStore::empty();
        for certificate in &certificates {
            anchors.add(certificate.clone()).map_err(|error| Error::malformed(path, error))?;
        }
        Ok(Self { certificates, anchors })
    }

    /// As Go's `AppendCertsFromPEM`, it skips what it cannot parse.
    pub fn of_pem(bundle: &[u8]) -> Result<Self, Error> {
        let roots = Self::of_usable(CertificateDer::pem_slice_iter(bundle).filter_map(Result::ok).collect());
        if roots.is_empty() {
            return Err(Error::Parse("the CA bundle holds no usable certificate".to_owned()));
        }
        Ok(roots)
    }

    /// As Go's `SystemCertPool`. There may be none.
    pub fn of_system() -> Self {
        let found = rustls_native_certs::load_native_certs();
        for error in &found.errors {
            tracing::warn!(%error, "failed to read some of the system's CA certificates");
        }
        Self::of_usable(found.certs)
    }

    pub fn of_usable(certificates: Vec<CertificateDer<'static>>) -> Self {
        let mut anchors = RootCertStore::empty();
        anchors.add_parsable_certificates(certificates.iter().cloned());
        Self { certificates, anchors }
    }

    pub fn is_empty(&self) -> bool {
        self.anchors.is_empty()
    }

    pub fn extend(&mut self, other: Self) {
        self.certificates.extend(other.certificates);
        self.anchors.extend(other.anchors.roots);
    }

    /// Verifies everything but the leaf's names.
    pub fn verify(
        &self,
        leaf: &Leaf<'_>,
        intermediates: &[CertificateDer<'_>],
        usage: Usage,
        now: UnixTime,
    ) -> Result<(), TlsError> {
        if self.certificates.iter().any(|root| root == leaf.original) {
            return Ok(verify_chain_of_one(leaf.original, usage, now)?);
        }

        let supported = PROVIDER.signature_verification_algorithms.all;
        let algorithms: Vec<_> = supported.iter().map(|algorithm| leaf.algorithm(*algorithm)).collect();
        let algorithms: Vec<&dyn SignatureVerificationAlgorithm> = algorithms.iter().map(|one| one as _).collect();

        let parsed = EndEntityCert::try_from(leaf.for_webpki()).map_err(certificate_error)?;
        let purpose = Purpose(usage);
        let verified =
            parsed.verify_for_usage(&algorithms, &self.anchors.roots, intermediates, now, purpose, None, None);
        Ok(verified.map(drop).map_err(certificate_error)?)
    }
}

fn verify_chain_of_one(certificate: &[u8], usage: Usage, now: UnixTime) -> Result<(), CertificateError> {
    let (_, parsed) = parse_x509_certificate(certificate).map_err(|_| CertificateError::BadEncoding)?;

    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now < parsed.validity().not_before.timestamp() {
        return Err(CertificateError::NotValidYet);
    }
    if now > parsed.validity().not_after.timestamp() {
        return Err(CertificateError::Expired);
    }

    let Some(usages) = parsed.extended_key_usage().map_err(|_| CertificateError::BadEncoding)? else { return Ok(()) };
    let has_usage = match usage {
        Usage::Server => usages.value.server_auth,
        Usage::Client => usages.value.client_auth,
    };
    if has_usage || usages.value.any { Ok(()) } else { Err(CertificateError::InvalidPurpose) }
}

/// What each certificate of a chain must allow, if it has extended key usages.
struct Purpose(Usage);

impl ExtendedKeyUsageValidator for Purpose {
    fn validate(&self, allowed: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        let (wanted, required) = match self.0 {
            Usage::Server => (SERVER_AUTH, KeyUsage::server_auth()),
            Usage::Client => (CLIENT_AUTH, KeyUsage::client_auth()),
        };

        let allowed = allowed.collect::<Result<Vec<_>, _>>()?;
        if allowed.is_empty() || allowed.contains(&wanted) || allowed.contains(&ANY_USAGE) {
            return Ok(());
        }
        let present = allowed.iter().map(KeyPurposeId::to_decoded_oid).collect();
        Err(webpki::Error::RequiredEkuNotFoundContext(RequiredEkuNotFoundContext { required, present }))
    }
}

/// The variant decides the TLS alert that the peer gets.
fn certificate_error(error: webpki::Error) -> CertificateError {
    use webpki::Error as Webpki;
    match error {
        Webpki::BadDer | Webpki::BadDerTime | Webpki::TrailingData(_) => CertificateError::BadEncoding,
        Webpki::CertNotValidYet { time, not_before } => CertificateError::NotValidYetContext { time, not_before },
        Webpki::CertExpired { time, not_after } => CertificateError::ExpiredContext { time, not_after },
        Webpki::InvalidCertValidity => CertificateError::Expired,
        Webpki::UnknownIssuer => CertificateError::UnknownIssuer,
        Webpki::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        Webpki::RequiredEkuNotFoundContext(_) => CertificateError::InvalidPurpose,
        other => CertificateError::Other(OtherError(Arc::new(other))),
    }
}
