//! The command line of `xebec dashboard`.

use std::{net::SocketAddr, path::PathBuf};

/// Flags of `xebec dashboard`.
#[derive(Clone, Debug, clap::Args)]
#[non_exhaustive]
pub struct Flags {
    /// Path of the kubeconfig [default: $KUBECONFIG, or ~/.kube/config]
    #[arg(long)]
    pub kubeconfig: Option<PathBuf>,
    /// Context of the kubeconfig [default: its current context]
    #[arg(long)]
    pub context: Option<String>,
    /// Address to listen on (IP:PORT); any but a loopback address needs --tls-cert-file
    #[arg(long, default_value = "127.0.0.1:8642")]
    pub listen: SocketAddr,
    /// Serving certificate (PEM). With it, each person signs in with a bearer token, and the kubeconfig's user is not used
    #[arg(long, requires = "tls_private_key_file")]
    pub tls_cert_file: Option<PathBuf>,
    /// Private key for --tls-cert-file (PEM)
    #[arg(long, requires = "tls_cert_file")]
    pub tls_private_key_file: Option<PathBuf>,
    /// A host name under which browsers reach the dashboard, beside those in --tls-cert-file. Repeatable
    #[arg(long, value_name = "NAME", requires = "tls_cert_file")]
    pub allowed_host: Vec<String>,
}
