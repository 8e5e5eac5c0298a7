//! Self-signed CA certificates used as leaf certificates.
//!
//! `openssl req -x509` creates a CA certificate, which is often used directly as a server or client certificate. Go accepts
//! a certificate that is itself a trusted root as a chain of one (`crypto/x509`, `Certificate.Verify`), and so do etcd and
//! kubectl; webpki rejects a CA certificate as a leaf.

use std::sync::Arc;

use rustls::{
    CertificateError, Error as TlsError,
    pki_types::{CertificateDer, UnixTime},
};
use x509_parser::prelude::{FromDer as _, X509Certificate};

use crate::Usage;

/// A chain verifier, and the roots that are also accepted as leaf certificates.
#[derive(Debug)]
pub(crate) struct Trusted<V: ?Sized> {
    authorities: Vec<CertificateDer<'static>>,
    pub chains: Arc<V>,
}

impl<V: ?Sized> Trusted<V> {
    /// `authorities` must be the roots of `chains`.
    pub fn new(authorities: Vec<CertificateDer<'static>>, chains: Arc<V>) -> Self {
        Self { authorities, chains }
    }

    /// Whether a certificate is itself one of the roots.
    ///
    /// # Errors
    /// It is, but it is outside its validity period or lacks this usage.
    pub fn includes(&self, certificate: &CertificateDer<'_>, usage: Usage, now: UnixTime) -> Result<bool, TlsError> {
        if !self.authorities.iter().any(|authority| authority == certificate) {
            return Ok(false);
        }

        let (_, parsed) = X509Certificate::from_der(certificate).map_err(|_| CertificateError::BadEncoding)?;
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        if now < parsed.validity().not_before.timestamp() {
            return Err(CertificateError::NotValidYet.into());
        }
        if now > parsed.validity().not_after.timestamp() {
            return Err(CertificateError::Expired.into());
        }

        let usages = parsed.extended_key_usage().map_err(|_| CertificateError::BadEncoding)?;
        let is_allowed = usages.is_none_or(|usages| {
            let usages = usages.value;
            usages.any
                || match usage {
                    Usage::Server => usages.server_auth,
                    Usage::Client => usages.client_auth,
                }
        });
        if is_allowed { Ok(true) } else { Err(CertificateError::InvalidPurpose.into()) }
    }
}
