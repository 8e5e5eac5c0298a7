//! TLS without certificate verification, and servers with self-signed certificates.

use std::{path::Path, sync::Arc};

use rustls::{
    ClientConfig, DigitallySignedStruct, Error, ServerConfig, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject as _},
};

use crate::{Authority, CertificateRequest, PROVIDER, TlsPolicy, tls::present_certificate_files, verifier};

/// A client configuration that accepts any certificate whose key the server holds. For five uses only: fetching a chain
/// that is checked against a hash before anything is sent; probes, which upstream does not verify either (kubernetes
/// `pkg/probe/http/http.go`); store peers under `--peer-auto-tls`; kubelets under `--kubelet-insecure-tls`; and a
/// kubeconfig with `insecure-skip-tls-verify`.
pub fn unverified_client_config() -> Arc<ClientConfig> {
    let builder = ClientConfig::builder_with_provider(PROVIDER.clone())
        .with_safe_default_protocol_versions()
        .expect("ring supports the default protocol versions");
    Arc::new(builder.dangerous().with_custom_certificate_verifier(Arc::new(Unverified)).with_no_client_auth())
}

/// As [`unverified_client_config`], presenting `own`, a certificate and key that reload.
///
/// # Errors
/// A file is missing or malformed.
pub fn unverified_client_config_with(
    own: Option<(&Path, &Path)>,
    alpn: &[Vec<u8>],
) -> Result<Arc<ClientConfig>, crate::Error> {
    let mut config = ClientConfig::clone(&unverified_client_config());
    config.alpn_protocols = alpn.to_vec();
    if let Some((cert, key)) = own {
        present_certificate_files(&mut config, cert, key)?;
    }
    Ok(Arc::new(config))
}

/// A server configuration with a self-signed certificate kept in memory. It protects against eavesdropping, not
/// impersonation.
///
/// # Errors
/// A name is not valid in a certificate, or the policy cannot be satisfied.
pub fn self_signed_server_config(
    request: &CertificateRequest,
    alpn: Vec<Vec<u8>>,
    policy: &TlsPolicy,
) -> Result<Arc<ServerConfig>, crate::Error> {
    let issued = Authority::create(&request.common_name)?.issue(request)?;
    let malformed = |error: rustls::pki_types::pem::Error| crate::Error::Parse(error.to_string());
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(issued.certificate_pem.as_bytes()).collect();
    let key = PrivateKeyDer::from_pem_slice(issued.key_pem.as_bytes()).map_err(malformed)?;

    let mut config = ServerConfig::builder_with_provider(policy.provider()?)
        .with_protocol_versions(&policy.versions()?)?
        .with_no_client_auth()
        .with_single_cert(chain.map_err(malformed)?, key)?;
    config.alpn_protocols = alpn;
    Ok(Arc::new(config))
}

#[derive(Debug)]
struct Unverified;

impl ServerCertVerifier for Unverified {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verifier::verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verifier::verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        verifier::supported_schemes()
    }
}
