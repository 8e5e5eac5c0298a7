//! The TLS settings of an outgoing connection.

use rustls::ClientConfig;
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

/// Why there are no CAs to verify a server with.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    #[error("unable to load root certificates: unable to parse bytes as PEM block")]
    Bundle,
    #[error(transparent)]
    System(#[from] xebec_pki::Error),
}

/// A configuration without a client certificate that trusts the certificates of a PEM bundle, or the machine's CAs if
/// the bundle is empty.
///
/// # Errors
/// The bundle holds no usable certificate.
pub fn verifying(bundle: &[u8]) -> Result<ClientConfig, TrustError> {
    if bundle.is_empty() {
        let config = xebec_pki::system_client_config(None, &[], &xebec_pki::TlsPolicy::default());
        return Ok(Arc::unwrap_or_clone(config?));
    }

    let config = xebec_pki::client_config_from_pem(&String::from_utf8_lossy(bundle), Vec::new());
    Ok(Arc::unwrap_or_clone(config.map_err(|_| TrustError::Bundle)?))
}
