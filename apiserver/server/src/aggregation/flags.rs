//! Flags of API aggregation.

use crate::Error;
use rustls::ClientConfig;
use std::path::PathBuf;
use std::sync::Arc;

/// Flags of API aggregation.
#[derive(Clone, Debug, Default, clap::Args, serde::Serialize)]
pub struct AggregationFlags {
    /// Client certificate (PEM) presented to aggregated API servers, signed by --requestheader-client-ca-file. Without it they
    /// treat proxied requests as anonymous.
    #[arg(long, requires = "proxy_client_key_file")]
    pub proxy_client_cert_file: Option<PathBuf>,
    /// Private key for --proxy-client-cert-file (PEM).
    #[arg(long, requires = "proxy_client_cert_file")]
    pub proxy_client_key_file: Option<PathBuf>,
}

impl AggregationFlags {
    /// A TLS configuration that presents the proxy client certificate, reloaded when its files change, and verifies no server.
    pub(super) fn proxy_client(&self) -> Result<Arc<ClientConfig>, Error> {
        let files = self.proxy_client_cert_file.as_deref().zip(self.proxy_client_key_file.as_deref());
        xebec_pki::unverified_client_config_with(files, &[])
            .map_err(|error| Error::Flag { flag: "proxy-client-cert-file", reason: error.to_string() })
    }
}
