//! Flags for the HTTP endpoints and the gateway.

use clap::{ArgAction, Args};

/// HTTP listeners and access control.
#[derive(Debug, Clone, Args)]
pub struct HttpFlags {
    /// URLs to listen on for HTTP only, comma-separated. --listen-client-urls then serves gRPC only.
    #[arg(long, value_delimiter = ',')]
    pub listen_client_http_urls: Vec<String>,
    /// Additional URLs to listen on for metrics and health only, comma-separated.
    #[arg(long, value_delimiter = ',')]
    pub listen_metrics_urls: Vec<String>,
    /// Serve the JSON gateway under /v3/.
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_value_t = true, default_missing_value = "true")]
    pub enable_grpc_gateway: bool,
    /// Allowed CORS origins, comma-separated; * allows all.
    #[arg(long, value_delimiter = ',', default_value = "*")]
    pub cors: Vec<String>,
    /// Allowed Host headers for HTTP without TLS, comma-separated; * allows all.
    #[arg(long, value_delimiter = ',', default_value = "*")]
    pub host_whitelist: Vec<String>,
    /// Level of detail of the metrics; `extensive` adds gRPC latency histograms.
    #[arg(long, default_value = "basic", value_parser = ["basic", "extensive"])]
    pub metrics: String,
}
