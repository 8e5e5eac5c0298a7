//! A peer's own certificate, in a form that webpki parses.
//!
//! Go accepts two kinds of leaf that webpki rejects, and `openssl` makes both by default: X.509 version 1 (`x509 -req` without
//! extensions), and one with `CA:TRUE` (`req -x509`). webpki gets a copy of version 3, or with that flag cleared, and so makes all
//! its other checks. The issuer's signature is verified over the original bytes.
//!
//! Enterprise CAs mark their policies as critical, also in intermediates, and webpki knows none. The copy lacks that mark. Policies
//! restrict nothing unless `policyConstraints` requires one, and that extension stays critical.

use rustls::pki_types::{AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm};
use x509_parser::{
    certificate::X509Certificate,
    oid_registry::{
        OID_X509_EXT_BASIC_CONSTRAINTS, OID_X509_EXT_CERTIFICATE_POLICIES, OID_X509_EXT_INHIBIT_ANY_POLICY,
    },
    parse_x509_certificate,
    x509::X509Version,
};

use crate::der::{SEQUENCE, elements, encode};

/// The first field of a TBSCertificate of version 3 (RFC 5280, 4.1).
const VERSION_3: &[u8] = b"\xa0\x03\x02\x01\x02";

#[derive(Debug)]
pub(crate) struct Leaf<'a> {
    pub original: &'a CertificateDer<'a>,
    copy: Option<Rewritten<'a>>,
}

#[derive(Debug)]
struct Rewritten<'a> {
    der: CertificateDer<'static>,
    /// The TBSCertificate of the copy, and of the original.
    unsigned: Vec<u8>,
    signed: &'a [u8],
}

impl<'a> Leaf<'a> {
    pub fn of(original: &'a CertificateDer<'a>) -> Self {
        Self { original, copy: Rewritten::of(original, Role::Leaf) }
    }

    /// A further certificate of the peer's chain. Only its policies are rewritten.
    pub fn of_intermediate(original: &'a CertificateDer<'a>) -> Self {
        Self { original, copy: Rewritten::of(original, Role::Intermediate) }
    }

    /// It has the original's key, names, dates and usages.
    pub fn for_webpki(&self) -> &CertificateDer<'_> {
        self.copy.as_ref().map_or(self.original, |copy| &copy.der)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Leaf,
    Intermediate,
}

impl<'a> Rewritten<'a> {
    /// `None` if the original will do, or is no certificate.
    fn of(original: &'a [u8], role: Role) -> Option<Self> {
        let ([], parsed) = parse_x509_certificate(original).ok()? else { return None };
        let [signed, algorithm, signature] = elements(original)?[..] else { return None };

        let unsigned = if parsed.version() == X509Version::V1 {
            // Extensions would count in the copy, although Go ignores them in this version.
            if role != Role::Leaf || !parsed.extensions().is_empty() {
                return None;
            }
            encode(SEQUENCE, &[VERSION_3, &elements(signed)?.concat()].concat())
        } else {
            let mut flags = critical_flags_of_policies(&parsed, signed);
            if role == Role::Leaf {
                flags.extend(ca_flag(&parsed, signed));
            }
            if flags.is_empty() {
                return None;
            }

            let mut cleared = signed.to_vec();
            for offset in flags {
                cleared[offset] = 0;
            }
            cleared
        };

        let der = encode(SEQUENCE, &[&unsigned, algorithm, signature].concat()).into();
        Some(Self { der, unsigned, signed })
    }
}

/// Its offset in `signed`, if it is set.
fn ca_flag(parsed: &X509Certificate<'_>, signed: &[u8]) -> Option<usize> {
    let constraints = parsed.get_extension_unique(&OID_X509_EXT_BASIC_CONSTRAINTS).ok()??.value;
    // SEQUENCE { BOOLEAN TRUE, ... }
    let [SEQUENCE, _, 0x01, 0x01, is_ca @ 0xff, ..] = constraints else { return None };
    signed.element_offset(is_ca)
}

/// Their offsets in `signed`.
fn critical_flags_of_policies(parsed: &X509Certificate<'_>, signed: &[u8]) -> Vec<usize> {
    let policies = [OID_X509_EXT_CERTIFICATE_POLICIES, OID_X509_EXT_INHIBIT_ANY_POLICY];
    let critical =
        parsed.extensions().iter().filter(|extension| extension.critical && policies.contains(&extension.oid));

    // An extension is SEQUENCE { OBJECT IDENTIFIER, BOOLEAN TRUE, ... }
    let after_identifiers = critical.filter_map(|extension| signed.element_offset(extension.oid.as_bytes().last()?));
    after_identifiers.filter(|last| signed[last + 1..].starts_with(&[0x01, 0x01, 0xff])).map(|last| last + 3).collect()
}

/// `inner`, for the signatures in a chain of certificates that are [for webpki](Leaf::for_webpki).
#[derive(Debug)]
pub(crate) struct OverOriginals<'a> {
    pub leaf: &'a Leaf<'a>,
    pub issuers: &'a [Leaf<'a>],
    pub inner: &'static dyn SignatureVerificationAlgorithm,
}

impl SignatureVerificationAlgorithm for OverOriginals<'_> {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let mut copies = self.issuers.iter().chain([self.leaf]).filter_map(|each| each.copy.as_ref());
        let message = copies.find(|copy| copy.unsigned == message).map_or(message, |copy| copy.signed);
        self.inner.verify_signature(key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.signature_alg_id()
    }
}
