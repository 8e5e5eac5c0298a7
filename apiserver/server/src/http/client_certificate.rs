//! The certificate that a client has presented in the TLS handshake.

use rustls::pki_types::CertificateDer;
use sha2::{Digest as _, Sha256};
use std::sync::OnceLock;
use x509_parser::prelude::{FromDer as _, X509Certificate};
use xebec_pki::{CertificateSummary, Identity};

/// The subject's attribute that Kubernetes reads as the user's UID.
const UID_OID: &str = "1.3.6.1.4.1.57683.2";

/// The certificate chain of a connection, verified by the handshake against either CA.
#[derive(Clone, Debug)]
pub struct ClientCertificate {
    /// The leaf's subject.
    pub identity: Identity,
    /// Names the leaf in audit events and policies.
    pub credential_id: String,
    /// Empty if the subject has none. `None` if it is malformed.
    pub uid: Option<String>,
    pub summary: CertificateSummary,
    /// The leaf first.
    pub chain: Vec<CertificateDer<'static>>,
    /// Determined by authentication, once per connection: it costs signature checks.
    pub issuer: OnceLock<Issuer>,
}

impl ClientCertificate {
    /// Reads a chain, leaf first. `None` if it is empty or its subject is malformed.
    pub fn new(chain: &[CertificateDer<'static>]) -> Option<Self> {
        let identity = Identity::from_der(chain.first()?)
            .inspect_err(|error| tracing::debug!(%error, "failed to read a client certificate"))
            .ok()?;
        let credential_id = format!("X509SHA256={}", data_encoding::HEXLOWER.encode(&Sha256::digest(chain.first()?)));
        let uid = subject_uid(chain.first()?);
        let summary = CertificateSummary::from_der(chain.first()?).ok()?;
        Some(Self { identity, credential_id, uid, summary, chain: chain.to_vec(), issuer: OnceLock::new() })
    }
}

fn subject_uid(der: &[u8]) -> Option<String> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    let attributes = certificate.subject().iter_attributes();
    let uids = attributes.filter(|attribute| attribute.attr_type().to_id_string() == UID_OID);
    let texts: Vec<Option<&str>> = uids.map(|attribute| attribute.as_str().ok()).collect();
    only_uid(&texts).map(str::to_owned)
}

/// A subject may have one UID, which is text and not empty.
fn only_uid<'a>(texts: &[Option<&'a str>]) -> Option<&'a str> {
    match *texts {
        [] => Some(""),
        [Some(uid)] if !uid.is_empty() => Some(uid),
        _ => None,
    }
}

/// Which CA issued a client certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Issuer {
    ClientCa,
    FrontProxyCa,
    /// Both or neither, because a bundle changed or one CA signed the other. The certificate proves nothing.
    Ambiguous,
}

#[cfg(test)]
mod tests {
    use super::only_uid;

    #[test]
    fn a_uid_is_absent_or_one_text() {
        assert_eq!([only_uid(&[]), only_uid(&[Some("7")])], [Some(""), Some("7")]);
        for malformed in [&[Some("")][..], &[None], &[Some("7"), Some("7")]] {
            assert_eq!(only_uid(malformed), None);
        }
    }
}
