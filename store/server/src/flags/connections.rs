//! Flags for client connections.

use std::time::Duration;

use clap::Args;

/// Default limit on streams per HTTP/2 connection. kube-apiserver keeps many watches on few connections.
pub const CONCURRENT_STREAMS_DEFAULT: u32 = 100_000;

/// Limits and keep-alive of client connections.
#[derive(Debug, Clone, Args)]
pub struct ConnectionFlags {
    /// Maximum number of concurrent HTTP/2 streams per client connection.
    #[arg(long, default_value_t = CONCURRENT_STREAMS_DEFAULT)]
    pub max_concurrent_streams: u32,
    /// Idle time after which a client is pinged, as a duration; 0s disables pings (etcd: 2h).
    #[arg(long, default_value = "10s", value_parser = xebec_duration::parse)]
    pub grpc_keepalive_interval: Duration,
    /// Time to wait for a ping response before closing the connection, as a duration (etcd: 20s).
    #[arg(long, default_value = "10s", value_parser = xebec_duration::parse)]
    pub grpc_keepalive_timeout: Duration,
}
