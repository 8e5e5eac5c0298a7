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
