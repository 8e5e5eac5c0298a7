//! A peer's own certificate, in a form that webpki parses.
//!
//! Go accepts two kinds of leaf that webpki rejects, and `openssl` makes both by default: X.509 version 1 (`x509 -req` without
//! extensions), and one with `CA:TRUE` (`req -x509`). webpki gets a copy of version 3, or with that flag cleared, and so makes all
//! its other checks. The issuer's signature is verified over the original bytes.

use rustls::pki_types::{AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm};
use x509_parser::{oid_registry::OID_X509_EXT_BASIC_CONSTRAINTS, parse_x509_certificate, x509::X509Version};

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
        Self { original, copy: Rewritten::of(original) }
    }

    /// It has the original's key, names, dates and usages.
    pub fn for_webpki(&self) -> &CertificateDer<'_> {
        self.copy.as_ref().map_or(self.original, |copy| &copy.der)
    }

    /// `inner`, for the signatures in a chain that begins with [`Self::for_webpki`].
    pub fn algorithm(&self, inner: &'static dyn SignatureVerificationAlgorithm) -> OverOriginal<'_> {
        OverOriginal { copy: self.copy.as_ref(), inner }
    }
}

impl<'a> Rewritten<'a> {
    /// `None` if the original will do, or is no certificate.
    fn of(original: &'a [u8]) -> Option<Self> {
        let ([], parsed) = parse_x509_certificate(original).ok()? else { return None };
        let [signed, algorithm, signature] = elements(original)?[..] else { return None };

        let unsigned = if parsed.version() == X509Version::V1 {
            // Extensions would count in the copy, although Go ignores them in this version.
            if !parsed.extensions().is_empty() {
                return None;
            }
            encode(SEQUENCE, &[VERSION_3, &elements(signed)?.concat()].concat())
        } else {
            let constraints = parsed.get_extension_unique(&OID_X509_EXT_BASIC_CONSTRAINTS).ok()??.value;
            // SEQUENCE { BOOLEAN TRUE, ... }
            let [SEQUENCE, _, 0x01, 0x01, is_ca @ 0xff, ..] = constraints else { return None };
            let mut cleared = signed.to_vec();
            cleared[signed.element_offset(is_ca)?] = 0;
            cleared
        };

        let der = encode(SEQUENCE, &[&unsigned, algorithm, signature].concat()).into();
        Some(Self { der, unsigned, signed })
    }
}

#[derive(Debug)]
pub(crate) struct OverOriginal<'a> {
    copy: Option<&'a Rewritten<'a>>,
    inner: &'static dyn SignatureVerificationAlgorithm,
}

impl SignatureVerificationAlgorithm for OverOriginal<'_> {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let message = match self.copy {
            Some(copy) if copy.unsigned == message => copy.signed,
            _ => message,
        };
        self.inner.verify_signature(key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.signature_alg_id()
    }
}
