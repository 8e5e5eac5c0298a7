//! TLS policy: versions, cipher suites, allowed names and revocation.

use std::{
    path::PathBuf,
    sync::{Arc, Once},
};

use rustls::{
    SupportedCipherSuite, SupportedProtocolVersion,
    crypto::CryptoProvider,
    version::{TLS12, TLS13},
};

use crate::Error;

/// Suites of TLS 1.3 by Go's names. They are always offered.
const TLS13_SUITES: [&str; 3] = ["TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"];
/// Suites that Go has and rustls has not: with CBC, RC4 or 3DES, or without forward secrecy (Go `crypto/tls/cipher_suites.go`,
/// `CipherSuites` and `InsecureCipherSuites`). etcd takes their names (`client/pkg/tlsutil/cipher_suites.go`).
const GO_ONLY_SUITES: [&str; 16] = [
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
];
/// Logs the warning about unsupported suites once, although every listener and dialer builds its own provider.
static UNSUPPORTED_SUITES_WARNING: Once = Once::new();

/// A version of TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsVersion {
    /// TLS 1.2.
    Tls12,
    /// TLS 1.3.
    Tls13,
}

/// Restrictions on peers, versions and cipher suites. The default adds none.
#[derive(Clone, Debug, Default)]
pub struct TlsPolicy {
    /// Revoked certificates (PEM or DER), for servers only.
    pub crl: Option<PathBuf>,
    /// The peer's certificate must have one of these common names, or one of the host names; empty: any.
    pub allowed_common_names: Vec<String>,
    /// Host names that the other side's certificate may have.
    pub allowed_host_names: Vec<String>,
    /// TLS 1.2 cipher suites by IANA name; empty: all safe ones. As in Go, TLS 1.3 suites are not configurable. Suites that
    /// only Go supports are skipped if another one remains.
    pub cipher_suites: Vec<String>,
    /// The lowest version.
    pub min: Option<TlsVersion>,
    /// The highest version.
    pub max: Option<TlsVersion>,
}

impl TlsPolicy {
    pub(crate) fn versions(&self) -> Result<Vec<&'static SupportedProtocolVersion>, Error> {
        let all = [(TlsVersion::Tls13, &TLS13), (TlsVersion::Tls12, &TLS12)];
        let allowed = |version: TlsVersion| {
            self.min.is_none_or(|min| version >= min) && self.max.is_none_or(|max| version <= max)
        };
        let versions: Vec<_> = all.into_iter().filter(|(version, _)| allowed(*version)).map(|(_, tls)| tls).collect();
        match versions.is_empty() {
            true => Err(Error::Policy("the minimum TLS version is above the maximum".to_owned())),
            false => Ok(versions),
        }
    }

    pub(crate) fn provider(&self) -> Result<Arc<CryptoProvider>, Error> {
        let mut provider = crate::ring_provider();
        if self.cipher_suites.is_empty() {
            return Ok(Arc::new(provider));
        }
        if self.min == Some(TlsVersion::Tls13) {
            return Err(Error::Policy("cipher suites cannot be chosen for TLS 1.3".to_owned()));
        }

        // Go knows the ChaCha suites without their hash too.
        let is_named = |suite: &SupportedCipherSuite, name: &str| {
            let known = name_of(suite);
            known == name || known.strip_suffix("_SHA256").is_some_and(|short| short == name && short.ends_with("1305"))
        };
        let is_offered =
            |name: &str| provider.cipher_suites.iter().any(|suite| suite.tls13().is_none() && is_named(suite, name));
        let names = self.cipher_suites.iter().map(String::as_str).filter(|name| !TLS13_SUITES.contains(name));
        let (offered, others): (Vec<&str>, Vec<&str>) = names.partition(|name| is_offered(name));

        // With only TLS 1.3 left, clients that etcd serves would be rejected: fail at startup instead.
        let unknown = others.iter().find(|name| !GO_ONLY_SUITES.contains(name));
        let rejected = if offered.is_empty() { unknown.or(others.first()) } else { unknown };
        if let Some(name) = rejected {
            let known = provider.cipher_suites.iter().filter(|suite| suite.tls13().is_none()).map(name_of);
            let known = known.collect::<Vec<_>>().join(", ");
            return Err(Error::Policy(format!("cipher suite {name} is not supported; supported suites: {known}")));
        }
        if !others.is_empty() {
            UNSUPPORTED_SUITES_WARNING.call_once(|| {
                tracing::warn!(suites = ?others, "ignoring unsupported cipher suites");
            });
        }

        provider
            .cipher_suites
            .retain(|suite| suite.tls13().is_some() || offered.iter().any(|name| is_named(suite, name)));
        Ok(Arc::new(provider))
    }
}

fn name_of(suite: &SupportedCipherSuite) -> &'static str {
    suite.suite().as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn suites(names: &[&str]) -> Result<usize, Error> {
        let cipher_suites = names.iter().map(|name| (*name).to_owned()).collect();
        Ok(TlsPolicy { cipher_suites, ..TlsPolicy::default() }.provider()?.cipher_suites.len())
    }

    #[test]
    fn cipher_suites_are_chosen_by_gos_names_and_unknown_ones_refused() {
        // Three of TLS 1.3 stay.
        assert_eq!(suites(&["TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"]).unwrap(), 4);
        assert_eq!(suites(&["TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305"]).unwrap(), 4);
        let error = suites(&["TLS_RSA_WITH_AES_128_CBC_SHA"]).unwrap_err().to_string();
        assert!(error.contains("TLS_RSA_WITH_AES_128_CBC_SHA is not supported"), "{error}");
    }

    #[test]
    fn suites_that_only_go_has_are_left_out_as_long_as_there_is_another() {
        let usual = "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256";
        assert_eq!(suites(&["TLS_RSA_WITH_AES_128_CBC_SHA", usual, "TLS_RSA_WITH_RC4_128_SHA"]).unwrap(), 4);
        assert_eq!(suites(&["TLS_AES_128_GCM_SHA256", usual]).unwrap(), 4);
        assert_eq!(suites(&TLS13_SUITES).unwrap(), 3, "which is TLS 1.3 alone, as in Go");
        let error = suites(&[usual, "TLS_RSA_WITH_AES_128_CBC_SHA", "TLS_NONSENSE"]).unwrap_err().to_string();
        assert!(error.contains("TLS_NONSENSE is not supported"), "{error}");
    }

    #[test]
    fn versions_lie_between_the_bounds() {
        let count = |min, max| TlsPolicy { min, max, ..TlsPolicy::default() }.versions().map(|versions| versions.len());
        assert_eq!(count(None, None).unwrap(), 2);
        assert_eq!(count(Some(TlsVersion::Tls13), None).unwrap(), 1);
        assert!(count(Some(TlsVersion::Tls13), Some(TlsVersion::Tls12)).is_err());
    }
}
