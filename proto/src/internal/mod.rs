//! What only Xebec's own crates use. It may change in any release.

mod latencies;

pub use latencies::Latencies;

/// The Container Runtime Interface v1, from `internal/cri.proto`. Its messages may gain fields.
pub mod cri {
    #![allow(clippy::all, clippy::unwrap_used, missing_docs, rustdoc::all)]
    include!(concat!(env!("OUT_DIR"), "/internal/runtime.v1.rs"));
}

/// The external signer of ServiceAccount tokens, from `internal/external_jwt.proto`.
pub mod external_jwt {
    #![allow(clippy::all, clippy::unwrap_used, missing_docs, rustdoc::all)]
    include!(concat!(env!("OUT_DIR"), "/internal/v1.rs"));
}

/// The stream of Raft heartbeats, from `internal/heartbeat.proto`.
pub mod heartbeat {
    #![allow(clippy::all, clippy::unwrap_used, missing_docs, rustdoc::all)]
    include!(concat!(env!("OUT_DIR"), "/internal/xebec.heartbeat.v1.rs"));
}

/// OpenTelemetry's export of traces, from `internal/otlp.proto`.
pub mod otlp {
    #![allow(clippy::all, clippy::unwrap_used, missing_docs, rustdoc::all)]
    include!(concat!(env!("OUT_DIR"), "/internal/opentelemetry.proto.collector.trace.v1.rs"));
}
