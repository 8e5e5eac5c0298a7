//! The fields of a certificate that decide whether it must be issued again.

use std::{collections::BTreeSet, net::IpAddr};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

use crate::{Error, spki_sha256};

/// Characters in a line of PEM (RFC 7468).
const PEM_LINE_LENGTH: usize = 64;

/// A summary of a certificate. Its signature is not verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateSummary {
    /// The subject's distinguished name.
    pub subject: String,
    /// The issuer's distinguished name.
    pub issuer: String,
    /// DNS names and IP addresses.
    pub alternative_names: BTreeSet<String>,
    /// Start of the validity, in seconds since the epoch.
    pub not_before_unix_seconds: i64,
    /// End of the validity, in seconds since the epoch.
    pub not_after_unix_seconds: i64,
    /// SHA-256 of the public key, in hex: kubeadm's discovery hash.
    pub key_hash: String,
}

impl CertificateSummary {
    /// Summarizes a DER certificate.
    ///
    /// # Errors
    /// [`Error::Parse`] for bytes that are not a certificate.
    pub fn from_der(der: &[u8]) -> Result<Self, Error> {
        let (_, certificate) = X509Certificate::from_der(der).map_err(|e| Error::Parse(e.to_string()))?;
        let names = certificate.subject_alternative_name().map_err(|e| Error::Parse(e.to_string()))?;
        Ok(Self {
            subject: certificate.subject().to_string(),
            issuer: certificate.issuer().to_string(),
            alternative_names: names
                .iter()
                .flat_map(|names| &names.value.general_names)
                .filter_map(name_text)
                .collect(),
            not_before_unix_seconds: certificate.validity().not_before.timestamp(),
            not_after_unix_seconds: certificate.validity().not_after.timestamp(),
            key_hash: data_encoding::HEXLOWER.encode(&spki_sha256(der)?),
        })
    }

    /// Summarizes the first certificate of a PEM text.
    ///
    /// # Errors
    /// [`Error::Parse`] if there is none.
    pub fn from_pem(pem: &str) -> Result<Self, Error> {
        Self::from_der(&CertificateDer::from_pem_slice(pem.as_bytes()).map_err(|e| Error::Parse(e.to_string()))?)
    }

    /// Whether two thirds of the validity have passed.
    pub fn is_due_for_renewal(&self, now_unix_seconds: i64) -> bool {
        (self.not_after_unix_seconds - now_unix_seconds) * 3
            < self.not_after_unix_seconds - self.not_before_unix_seconds
    }
}

fn name_text(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok().map(|address| address.to_string())
        }
        _ => None,
    }
}

/// A DER certificate as PEM.
pub fn certificate_pem(der: &[u8]) -> String {
    let text = STANDARD.encode(der);
    let lines: Vec<_> = text.as_bytes().chunks(PEM_LINE_LENGTH).map(String::from_utf8_lossy).collect();
    format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"))
}
