//! The listener's TLS: certificates by server name, versions and cipher suites.

use crate::Error;
use crate::authn::ClientCas;
use crate::config_file::file_error;
use rustls::ServerConfig;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use xebec_pki::{TlsPolicy, TlsVersion};

#[derive(Clone, Debug, Default, clap::Args, serde::Serialize)]
pub struct ServingFlags {
    /// Directory with apiserver.crt and apiserver.key, used without --tls-cert-file and --tls-private-key-file.
    #[arg(long)]
    cert_dir: Option<PathBuf>,
    /// Lowest version of TLS [default: VersionTLS12].
    #[arg(long, value_parser = ["VersionTLS12", "VersionTLS13"])]
    tls_min_version: Option<String>,
    /// Cipher suites of TLS 1.2, by their IANA names and separated by commas [default: all with ECDHE and AEAD].
    #[arg(long, value_delimiter = ',')]
    tls_cipher_suites: Vec<String>,
    /// A further serving certificate, for its own DNS names or the listed ones; may be repeated.
    #[arg(long, value_name = "CERT,KEY[:NAME,...]")]
    tls_sni_cert_key: Vec<String>,
}

impl ServingFlags {
    pub(crate) fn tls(&self, cert: &Path, key: &Path, client_cas: &ClientCas) -> Result<Arc<ServerConfig>, Error> {
        let policy = match self.tls_min_version.as_deref() {
            Some("VersionTLS13") => TlsPolicy { min: Some(TlsVersion::Tls13), ..TlsPolicy::default() },
            _ => TlsPolicy { cipher_suites: self.tls_cipher_suites.clone(), ..TlsPolicy::default() },
        };
        let load = |cert: &Path, key: &Path| client_cas.server_config(cert, key, &policy);

        let mut named = Vec::new();
        for value in &self.tls_sni_cert_key {
            let (files, names) = value.split_once(':').unwrap_or((value, ""));
            let invalid =
                || Error::Flag { flag: "tls-sni-cert-key", reason: format!("{value:?} is not CERT,KEY[:NAME,...]") };
            let (cert, key) = files.split_once(',').ok_or_else(invalid)?;
            named.push(NamedCertificate {
                resolver: load(cert.as_ref(), key.as_ref())?.cert_resolver.clone(),
                chain: xebec_pki::read_certificates(cert.as_ref())
                    .map_err(|error| file_error(cert.as_ref(), error.to_string()))?,
                names: names.split_terminator(',').map(|name| name.trim().to_ascii_lowercase()).collect(),
            });
        }
        // Listed names take precedence over those in certificates.
        named.sort_by_key(|certificate| certificate.names.is_empty());

        let cert = self.cert_file(cert)?;
        let key = self.in_cert_dir("tls-private-key-file", key)?;
        let mut config = Arc::unwrap_or_clone(load(&cert, &key)?);
        config.cert_resolver = Arc::new(BySni { named, default: config.cert_resolver });
        Ok(Arc::new(config))
    }

    pub(crate) fn cert_file(&self, path: &Path) -> Result<PathBuf, Error> {
        self.in_cert_dir("tls-cert-file", path)
    }

    /// Resolves a flag's default value.
    fn in_cert_dir(&self, flag: &'static str, path: &Path) -> Result<PathBuf, Error> {
        match (path.strip_prefix("CERT_DIR"), &self.cert_dir) {
            (Err(_), _) => Ok(path.to_owned()),
            (Ok(name), Some(dir)) => Ok(dir.join(name)),
            (Ok(_), None) => Err(Error::Flag { flag, reason: "required without --cert-dir".into() }),
        }
    }
}

#[derive(Debug)]
struct NamedCertificate {
    resolver: Arc<dyn ResolvesServerCert>,
    /// As it was at the start; the resolver follows the file.
    chain: Vec<CertificateDer<'static>>,
    names: Vec<String>,
}

impl NamedCertificate {
    fn serves(&self, name: &str) -> bool {
        if !self.names.is_empty() {
            let wildcard = name.split_once('.').map(|(_, parent)| format!("*.{parent}"));
            return self.names.iter().any(|listed| listed == name || Some(listed) == wildcard.as_ref());
        }

        let Some(Ok(leaf)) = self.chain.first().map(ParsedCertificate::try_from) else { return false };
        ServerName::try_from(name).is_ok_and(|name| verify_server_name(&leaf, &name).is_ok())
    }
}

#[derive(Debug)]
struct BySni {
    named: Vec<NamedCertificate>,
    default: Arc<dyn ResolvesServerCert>,
}

impl ResolvesServerCert for BySni {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let named = hello.server_name().and_then(|name| self.named.iter().find(|certificate| certificate.serves(name)));
        named.map_or(&self.default, |certificate| &certificate.resolver).resolve(hello)
    }
}
