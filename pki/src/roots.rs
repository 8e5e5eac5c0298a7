//! The CAs that a verifier trusts, and the one verification of a chain, for servers and clients alike.
//!
//! It accepts what Go's `crypto/x509` does, since people have made their certificates for Go's programs. Beyond webpki's rules, that
//! is [two further kinds of leaf](crate::leaf), the extended key usage `any`, and a leaf that is itself in the bundle. It also
//! rejects the [issuers](crate::issuer) that Go rejects.

use std::{path::Path, sync::Arc};

use rustls::{
    CertificateError, Error as TlsError, OtherError, RootCertStore,
    pki_types::{CertificateDer, SignatureVerificationAlgorithm, UnixTime, pem::PemObject as _},
};
use webpki::{
    EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeId, KeyPurposeIdIter, KeyUsage, RequiredEkuNotFoundContext,
    VerifiedPath,
};
use x509_parser::certificate::X509Certificate;

use crate::{
    Error, PROVIDER, Usage, issuer,
    leaf::{Leaf, OverOriginals},
    read_certificates,
};

/// Extended key usages as DER (RFC 5280, 4.2.1.12).
const ANY_USAGE: KeyPurposeId<'_> = KeyPurposeId::new(b"\x55\x1d\x25\x00");
const SERVER_AUTH: KeyPurposeId<'_> = KeyPurposeId::new(b"\x2b\x06\x01\x05\x05\x07\x03\x01");
const CLIENT_AUTH: KeyPurposeId<'_> = KeyPurposeId::new(b"\x2b\x06\x01\x05\x05\x07\x03\x02");

#[derive(Clone, Debug)]
pub(crate) struct Roots {
    certificates: Vec<CertificateDer<'static>>,
    anchors: RootCertStore,
    /// See [`Self::of_own_cluster`].
    are_own: bool,
}

impl Roots {
    /// A file of ours or of a flag, in which every certificate must be usable.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let certificates = read_certificates(path)?;
        let mut anchors = RootCertStore::empty();
        for certificate in &certificates {
            anchors.add(certificate.clone()).map_err(|error| Error::malformed(path, error))?;
        }
        Ok(Self { certificates, anchors, are_own: false })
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
        Self { certificates, anchors, are_own: false }
    }

    /// What the cluster's own CAs issue after their end counts: the masters must start and reach each other to rotate them.
    pub fn of_own_cluster(self) -> Self {
        Self { are_own: true, ..self }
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
            return Ok(verify_chain_of_one(leaf.original, usage, now).map_err(certificate_error)?);
        }

        let issuers: Vec<_> = intermediates.iter().map(Leaf::of_intermediate).collect();
        let intermediates: Vec<_> = issuers.iter().map(|issuer| CertificateDer::from(&**issuer.for_webpki())).collect();
        let supported = PROVIDER.signature_verification_algorithms.all;
        let algorithms: Vec<_> =
            supported.iter().map(|inner| OverOriginals { leaf, issuers: &issuers, inner: *inner }).collect();
        let algorithms: Vec<&dyn SignatureVerificationAlgorithm> = algorithms.iter().map(|one| one as _).collect();

        let parsed = EndEntityCert::try_from(leaf.for_webpki()).map_err(certificate_error)?;
        let check = |path: &VerifiedPath<'_>| self.check_issuers(path, usage, now);
        let anchors = &self.anchors.roots;
        let verified =
            parsed.verify_for_usage(&algorithms, anchors, &intermediates, now, Purpose(usage), None, Some(&check));
        Ok(verified.map(drop).map_err(certificate_error)?)
    }

    /// After a failure, webpki looks for another path.
    fn check_issuers(&self, path: &VerifiedPath<'_>, usage: Usage, now: UnixTime) -> Result<(), webpki::Error> {
        let mut below = 0;
        for intermediate in path.intermediate_certificates() {
            issuer::check_may_sign(&issuer::parse(&intermediate.der())?, below)?;
            below += 1;
        }

        let is_from_before_the_end = |root: &X509Certificate<'_>| {
            let issued = issuer::parse(&path.end_entity().der())?.validity().not_before.timestamp();
            Ok::<_, webpki::Error>(issuer::is_from_before_the_end(issued, root.validity().not_after.timestamp()))
        };
        let check_root = |root: &CertificateDer<'_>| {
            let root = issuer::parse(root)?;
            issuer::check_may_sign(&root, below)?;
            issuer::check_critical_extensions(&root)?;
            match issuer::check_dates(&root, now) {
                // A master whose clock is far behind must start too.
                Err(webpki::Error::CertNotValidYet { .. }) if self.are_own => {}
                Err(webpki::Error::CertExpired { .. }) if self.are_own && !is_from_before_the_end(&root)? => {}
                dates => dates?,
            }
            if issuer::allows(&root, usage)? { Ok(()) } else { Err(wrong_usage(usage, Vec::new())) }
        };

        // A CA that was issued again for the same key is in the bundle twice, as one anchor.
        let is_anchor =
            |root: &&CertificateDer<'_>| webpki::anchor_from_trusted_cert(root).is_ok_and(|own| own == *path.anchor());
        let results = self.certificates.iter().filter(is_anchor).map(check_root);
        results.reduce(Result::or).unwrap_or(Err(webpki::Error::UnknownIssuer))
    }
}

fn verify_chain_of_one(certificate: &[u8], usage: Usage, now: UnixTime) -> Result<(), webpki::Error> {
    let parsed = issuer::parse(certificate)?;
    issuer::check_dates(&parsed, now)?;
    if issuer::allows(&parsed, usage)? { Ok(()) } else { Err(wrong_usage(usage, Vec::new())) }
}

fn wrong_usage(usage: Usage, present: Vec<Vec<usize>>) -> webpki::Error {
    let required = match usage {
        Usage::Server => KeyUsage::server_auth(),
        Usage::Client => KeyUsage::client_auth(),
    };
    webpki::Error::RequiredEkuNotFoundContext(RequiredEkuNotFoundContext { required, present })
}

/// What each certificate of a chain must allow, if it has extended key usages.
struct Purpose(Usage);

impl ExtendedKeyUsageValidator for Purpose {
    fn validate(&self, allowed: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        let wanted = match self.0 {
            Usage::Server => SERVER_AUTH,
            Usage::Client => CLIENT_AUTH,
        };

        let allowed = allowed.collect::<Result<Vec<_>, _>>()?;
        if allowed.is_empty() || allowed.contains(&wanted) || allowed.contains(&ANY_USAGE) {
            return Ok(());
        }
        Err(wrong_usage(self.0, allowed.iter().map(KeyPurposeId::to_decoded_oid).collect()))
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
