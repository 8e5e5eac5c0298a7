//! The TLS settings of an outgoing connection.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use std::sync::Arc;

/// How a server is verified, and which client certificate it gets, if any.
#[derive(Clone)]
pub struct Tls {
    pub(super) config: Arc<ClientConfig>,
    pub(super) server_name: String,
}

impl Tls {
    /// `server_name` is sent as SNI and is the name that the server's certificate must have.
    pub fn new(config: Arc<ClientConfig>, server_name: &str) -> Self {
        Self { config, server_name: server_name.to_owned() }
    }

    /// Encryption without identities, for `pods/proxy` and `services/proxy`: no CA signs what a pod serves, and a pod
    /// must never see a certificate of the API server.
    pub fn anonymous(server_name: &str) -> Self {
        Self::new(xebec_pki::unverified_client_config(), server_name)
    }
}

/// A configuration without a client certificate that trusts the certificates of a PEM bundle, or the machine's CAs if
/// the bundle is empty.
///
/// # Errors
/// The bundle holds no usable certificate.
pub fn verifying(bundle: &[u8]) -> Result<ClientConfig, String> {
    if bundle.is_empty() {
        let config = xebec_pki::system_client_config(None, &[], &xebec_pki::TlsPolicy::default());
        return config.map(Arc::unwrap_or_clone).map_err(|error| error.to_string());
    }
    let certificates: Vec<_> = CertificateDer::pem_slice_iter(bundle).filter_map(Result::ok).collect();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates.iter().cloned());
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let chains = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider)).build();
    let chains = chains.map_err(|_| "unable to load root certificates: unable to parse bytes as PEM block")?;
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| error.to_string())?.dangerous();
    Ok(builder
        .with_custom_certificate_verifier(Arc::new(BundleVerifier { chains, certificates }))
        .with_no_client_auth())
}

/// Verifies as Go does, where a server may present the self-signed CA certificate of the bundle itself. webpki alone
/// rejects a CA certificate in that place.
#[derive(Debug)]
struct BundleVerifier {
    chains: Arc<WebPkiServerVerifier>,
    certificates: Vec<CertificateDer<'static>>,
}

impl ServerCertVerifier for BundleVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let is_current = || {
            let end = xebec_pki::Identity::from_der(leaf).map_or(0, |identity| identity.not_after_unix_seconds);
            u64::try_from(end).is_ok_and(|end| end > now.as_secs())
        };
        if self.certificates.iter().any(|trusted| trusted == leaf) && is_current() {
            verify_server_name(&ParsedCertificate::try_from(leaf)?, name)?;
            return Ok(ServerCertVerified::assertion());
        }
        self.chains.verify_server_cert(leaf, intermediates, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chains.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chains.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}
