//! What Go's `crypto/x509` requires of the issuers in a chain, and webpki does not.
//!
//! webpki takes only a name, a key and name constraints from a trust anchor, and ignores every issuer's key usage.

use rustls::pki_types::UnixTime;
use webpki::Error;
use x509_parser::{
    certificate::X509Certificate, extensions::ParsedExtension, parse_x509_certificate, x509::X509Version,
};

use crate::{Usage, authority::CLOCK_SKEW_ALLOWED};

pub(crate) fn parse(der: &[u8]) -> Result<X509Certificate<'_>, Error> {
    parse_x509_certificate(der).map(|(_, parsed)| parsed).map_err(|_| Error::BadDer)
}

/// Whether it may sign certificates, with so many intermediates below it.
pub(crate) fn check_may_sign(issuer: &X509Certificate<'_>, intermediates: usize) -> Result<(), Error> {
    let constraints = issuer.basic_constraints().map_err(|_| Error::BadDer)?.map(|extension| extension.value);
    let key_usage = issuer.key_usage().map_err(|_| Error::BadDer)?.map(|extension| extension.value);

    // Earlier versions have no extensions with which to say so.
    let is_ca = constraints.map_or(issuer.version() != X509Version::V3, |constraints| constraints.ca);
    if !is_ca || key_usage.is_some_and(|usage| usage.flags != 0 && !usage.key_cert_sign()) {
        return Err(Error::EndEntityUsedAsCa);
    }

    let most = constraints.and_then(|constraints| constraints.path_len_constraint);
    if most.is_some_and(|most| intermediates > most as usize) {
        return Err(Error::PathLenConstraintViolated);
    }
    Ok(())
}

/// webpki checks this in all certificates but the root.
pub(crate) fn check_critical_extensions(root: &X509Certificate<'_>) -> Result<(), Error> {
    let mut critical = root.extensions().iter().filter(|extension| extension.critical);
    if critical.any(|extension| matches!(extension.parsed_extension(), ParsedExtension::UnsupportedExtension { .. })) {
        return Err(Error::UnsupportedCriticalExtension);
    }
    Ok(())
}

pub(crate) fn check_dates(certificate: &X509Certificate<'_>, time: UnixTime) -> Result<(), Error> {
    let at = |seconds: i64| UnixTime::since_unix_epoch(std::time::Duration::from_secs(seconds.max(0).unsigned_abs()));
    let not_before = at(certificate.validity().not_before.timestamp());
    let not_after = at(certificate.validity().not_after.timestamp());

    if time < not_before {
        return Err(Error::CertNotValidYet { time, not_before });
    }
    if time > not_after {
        return Err(Error::CertExpired { time, not_after });
    }
    Ok(())
}

/// Whether a certificate was issued before its CA's end, and so has ended with it. Both times are in seconds since the epoch.
/// Xebec backdates what it issues.
pub(crate) fn is_from_before_the_end(not_before: i64, end_of_ca: i64) -> bool {
    not_before.saturating_add_unsigned(CLOCK_SKEW_ALLOWED.as_secs()) < end_of_ca
}

/// Whether its extended key usages, if it has any, include this one.
pub(crate) fn allows(certificate: &X509Certificate<'_>, usage: Usage) -> Result<bool, Error> {
    let Some(usages) = certificate.extended_key_usage().map_err(|_| Error::BadDer)? else { return Ok(true) };
    let has_usage = match usage {
        Usage::Server => usages.value.server_auth,
        Usage::Client => usages.value.client_auth,
    };
    Ok(has_usage || usages.value.any)
}
