//! rustls configurations from files.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    crypto::{CryptoProvider, ring},
    pki_types::{CertificateDer, pem::PemObject as _},
    server::NoServerSessionStorage,
};

use crate::{
    Error,
    policy::TlsPolicy,
    reload::ReloadingKey,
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
    let provider = policy.provider()?;
    let builder = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&policy.versions()?)
        .map_err(Error::Tls)?;
    let builder = match &tls.client_ca {
        None => builder.with_no_client_auth(),
        Some(ca) => {
            let verifier = ClientVerifier::load(ca, tls.require_client_cert, policy, provider)?;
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
    let verifier = ServerVerifier::load(&tls.ca, policy, policy.provider()?)?;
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
    client_config_of(ServerVerifier::of_system(policy, policy.provider()?)?, own, alpn, policy)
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
        // Not dangerous: it is rustls's own verifier, rebuilt when the CAs change.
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

/// A client configuration without a client certificate that trusts the authorities in `ca_pem`.
///
/// # Errors
/// [`Error::Parse`] if there is no certificate in it.
pub fn client_config_from_pem(ca_pem: &str, alpn: Vec<Vec<u8>>) -> Result<Arc<ClientConfig>, Error> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(ca_pem.as_bytes()) {
        roots.add(certificate.map_err(|e| Error::Parse(e.to_string()))?).map_err(Error::Tls)?;
    }
    let mut config = client_builder()?.with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = alpn;
    Ok(Arc::new(config))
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

fn client_builder() -> Result<rustls::ConfigBuilder<ClientConfig, rustls::WantsVerifier>, Error> {
    ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions().map_err(Error::Tls)
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
