//! The store's server: etcd v3 over gRPC, the HTTP endpoints and the command line, on top of the replicated keyspace.
//!
//! There is one file per service. `convert` turns messages into commands, `status` holds the error texts that clients
//! match, `listen` serves the ports, and `run` wires everything together.

#![forbid(unsafe_code)]

mod access;
mod auth;
mod auth_records;
mod background;
mod batch;
mod client_versions;
mod cluster;
mod concurrency;
mod context;
mod convert;
mod database_size;
mod discovery;
mod downgrade;
mod encode;
mod endpoint;
mod exposition;
mod fast_path;
mod flags;
mod fragments;
pub mod fuzzing;
mod gateway;
mod health;
mod http;
mod in_process;
mod initial;
mod interceptor;
mod kv;
mod learner;
mod lease;
mod list_cache;
mod listen;
mod maintenance;
mod message_limit;
mod messages;
mod metered;
mod metrics;
mod mux;
mod operate;
mod peer_dialer;
mod peer_san;
mod process;
mod proposal;
mod range_read;
mod resolver;
mod response_budget;
mod run;
mod snapshot;
mod status;
mod systemd;
mod tls;
mod version;
mod watch;
mod watch_queue;
mod watch_wire;

pub use discovery::DiscoveryFlags;
pub use flags::{
    BackgroundTaskFlags, ConnectionFlags, EtcdCompatFlags, FeatureGates, Flags, HttpFlags, LogFlags, LogFormat,
    LogLevel, MAX_REQUEST_BYTES_DEFAULT, MAX_TXN_OPS_DEFAULT, TlsFlags,
};
pub use in_process::client_services;
pub use initial::MembershipFlags;
pub use operate::{OperateError, StoreCommand, command, command_line};
pub use response_budget::RESPONSE_BYTES_IN_FLIGHT_DEFAULT;
pub use run::{Error, is_stuck, reexec, run};
