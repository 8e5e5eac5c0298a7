//! Why the dashboard cannot start.

use std::net::SocketAddr;

/// A failure at start. An API server that cannot be reached is none: the pages say so, and recover.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The flags or the kubeconfig ask for something that is not served.
    #[error("{0}")]
    Configuration(String),
    /// The kubeconfig is missing or invalid.
    #[error("failed to load the kubeconfig; set KUBECONFIG or --kubeconfig")]
    Kubeconfig(#[from] kube::config::KubeconfigError),
    /// The kubeconfig's server or credentials cannot be used.
    #[error(transparent)]
    Connect(#[from] xebec_client::ConnectError),
    /// The serving certificate or its key cannot be used.
    #[error("failed to load the serving certificate")]
    Tls(#[from] xebec_pki::Error),
    /// The address cannot be listened on.
    #[error("failed to listen on {address}; choose another address with --listen")]
    Listen {
        /// The value of `--listen`.
        address: SocketAddr,
        /// The system's reason.
        #[source]
        source: std::io::Error,
    },
}
