//! rustls configurations from files.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use rustls::{
    ClientConfig, ServerConfig,
    crypto::ring::sign::any_supported_type,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    server::NoServerSessionStorage,
    sign::SingleCertAndKey,
};

use crate::{
    Error,
    policy::TlsPolicy,
    reload::{ReloadingKey, certified},
    roots::Roots,
    verifier::{ClientVerifier, ServerVerifier},
};

/// TLS files and options of a listener.
#[derive(Clone, Debug)]
pub struct ServerTls {
    /// The serving certificate (PEM, chain allowed).
    pub cert: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// CA bundle for client certificates; without it no client certificate is requested.
    pub client_ca: Option<PathBuf>,
    /// Reject clients without a certificate (needs `client_ca`).
    pub require_client_cert: bool,
    /// Application protocols offered, best first.
    pub alpn: Vec<Vec<u8>>,
}

/// TLS files and options of a client.
#[derive(Clone, Debug)]
pub struct ClientTls {
    /// CA bundle for the server's certificate.
    pub ca: PathBuf,
    /// The client certificate, if the server asks for one.
    pub cert: Option<PathBuf>,
    /// Its private key.
    pub key: Option<PathBuf>,
    /// Application protocols offered, best first.
    pub alpn: Vec<Vec<u8>>,
}

/// A server configuration whose certificate and CAs reload when their files change.
///
/// # Errors
/// A file is missing or malformed, or rustls rejects the configuration.
pub fn server_config(tls: &ServerTls) -> Result<Arc<ServerConfig>, Error> {
    server_config_with(tls, &TlsPolicy::default())
}

/// As [`server_config`], with a policy.
///
/// # Errors
/// As [`server_config`], or the policy cannot be satisfied.
pub fn server_config_with(tls: &ServerTls, policy: &TlsPolicy) -> Result<Arc<ServerConfig>, Error> {
    let builder = ServerConfig::builder_with_provider(policy.provider()?)
        .with_protocol_versions(&policy.versions()?)
        .map_err(Error::Tls)?;
    let builder = match &tls.client_ca {
        None => builder.with_no_client_auth(),
        Some(ca) => {
            let verifier = ClientVerifier::load(ca, tls.require_client_cert, policy)?;
            builder.with_client_cert_verifier(Arc::new(verifier))
        }
    };

    let mut config = builder.with_cert_resolver(Arc::new(ReloadingKey::load(&tls.cert, &tls.key)?));
    if tls.client_ca.is_some() {
        // A resumed session would not be verified again, whatever was revoked or renewed since.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
    }
    config.alpn_protocols.clone_from(&tls.alpn);
    Ok(Arc::new(config))
}

/// A client configuration whose certificate and CAs reload when their files change.
///
/// # Errors
/// A file is missing or malformed, or rustls rejects the configuration.
pub fn client_config(tls: &ClientTls) -> Result<Arc<ClientConfig>, Error> {
    client_config_with(tls, &TlsPolicy::default())
}

/// As [`client_config`], with a policy.
///
/// # Errors
/// As [`client_config`], or the policy cannot be satisfied.
pub fn client_config_with(tls: &ClientTls, policy: &TlsPolicy) -> Result<Arc<ClientConfig>, Error> {
    let verifier = ServerVerifier::load(&tls.ca, policy)?;
    client_config_of(verifier, tls.cert.as_deref().zip(tls.key.as_deref()), &tls.alpn, policy)
}

/// A client configuration that trusts the system's CAs, read once, and presents `own`, a certificate and key that reload. As
/// with OpenSSL and Go, `SSL_CERT_FILE` and `SSL_CERT_DIR` override the location of the CAs.
///
/// # Errors
/// The system has no CAs, a file is missing or malformed, or the policy cannot be satisfied.
pub fn system_client_config(
    own: Option<(&Path, &Path)>,
    alpn: &[Vec<u8>],
    policy: &TlsPolicy,
) -> Result<Arc<ClientConfig>, Error> {
    let roots = Roots::of_system();
    if roots.is_empty() {
        return Err(Error::Policy("no system CA certificates found; set SSL_CERT_FILE or SSL_CERT_DIR".to_owned()));
    }
    client_config_of(ServerVerifier::of(roots, policy)?, own, alpn, policy)
}

/// A client configuration without a client certificate that trusts the system's CAs, if it has any, and those of each PEM bundle.
///
/// # Errors
/// A bundle holds no certificate.
pub fn system_client_config_plus(bundles: &[Vec<u8>]) -> Result<Arc<ClientConfig>, Error> {
    let mut roots = Roots::of_system();
    for bundle in bundles {
        roots.extend(Roots::of_pem(bundle)?);
    }

    let policy = TlsPolicy::default();
    client_config_of(ServerVerifier::of(roots, &policy)?, None, &[], &policy)
}

fn client_config_of(
    verifier: ServerVerifier,
    own: Option<(&Path, &Path)>,
    alpn: &[Vec<u8>],
    policy: &TlsPolicy,
) -> Result<Arc<ClientConfig>, Error> {
    let builder = ClientConfig::builder_with_provider(policy.provider()?)
        .with_protocol_versions(&policy.versions()?)
        .map_err(Error::Tls)?
        // Not dangerous: the verifier is webpki's, as rustls's own is.
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = builder.with_no_client_auth();
    config.alpn_protocols = alpn.to_vec();
    if let Some((cert, key)) = own {
        present_certificate_files(&mut config, cert, key)?;
    }
    Ok(Arc::new(config))
}

/// Makes each new connection present the certificate that is in the files at that time.
///
/// # Errors
/// A file is missing or malformed, or the key is not the certificate's.
pub fn present_certificate_files(config: &mut ClientConfig, cert: &Path, key: &Path) -> Result<(), Error> {
    config.client_auth_cert_resolver = Arc::new(ReloadingKey::load(cert, key)?);
    // A resumed session keeps the certificate that it began with, and can be resumed again without end.
    config.resumption = rustls::client::Resumption::disabled();
    Ok(())
}

/// Makes each connection present this certificate.
///
/// # Errors
/// [`Error::Parse`] if either is malformed, or the key is not the certificate's.
pub fn present_certificate(config: &mut ClientConfig, cert_pem: &[u8], key_pem: &[u8]) -> Result<(), Error> {
    let invalid = |reason: &str| Error::Parse(reason.to_owned());
    let chain =
        CertificateDer::pem_slice_iter(cert_pem).collect::<Result<_, _>>().map_err(|_| invalid("invalid PEM"))?;
    let key = PrivateKeyDer::from_pem_slice(key_pem).map_err(|_| invalid("its private key is not PEM"))?;

    let pair =
        certified(chain, any_supported_type(&key)?).ok_or_else(|| invalid("it does not belong to its private key"))?;
    config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(pair));
    Ok(())
}

/// A client configuration without a client certificate that trusts the authorities in `ca_pem`.
///
/// # Errors
/// [`Error::Parse`] if there is no certificate in it.
pub fn client_config_from_pem(ca_pem: &str, alpn: Vec<Vec<u8>>) -> Result<Arc<ClientConfig>, Error> {
    let policy = TlsPolicy::default();
    client_config_of(ServerVerifier::of(Roots::of_pem(ca_pem.as_bytes())?, &policy)?, None, &alpn, &policy)
}

/// As [`client_config_from_pem`], for the cluster's own CAs, which count after their end too.
///
/// # Errors
/// [`Error::Parse`] if there is no certificate in it.
pub fn client_config_for_own_cluster(ca_pem: &str, alpn: Vec<Vec<u8>>) -> Result<Arc<ClientConfig>, Error> {
    let policy = TlsPolicy::default();
    let roots = Roots::of_pem(ca_pem.as_bytes())?.of_own_cluster();
    client_config_of(ServerVerifier::of(roots, &policy)?, None, &alpn, &policy)
}

/// Every certificate of a PEM file, in order.
///
/// # Errors
/// The file is missing, malformed or holds none.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let pem = fs::read(path).map_err(|e| Error::file(path, e))?;
    let certificates =
        CertificateDer::pem_slice_iter(&pem).collect::<Result<Vec<_>, _>>().map_err(|e| Error::malformed(path, e))?;
    if certificates.is_empty() {
        return Err(Error::malformed(path, "holds no certificate"));
    }
    Ok(certificates)
}
