//! What every API client of the cluster shares: connections that notice a dead master, caches fed by watches, work
//! queues, leadership with fenced writes, events, and the layer-4 balancer in front of the masters.
//!
//! The scheduler, the controllers and the node agent are built on this crate and on [`kube`]; they pass
//! authentication, authorization and admission like any other client.

#![forbid(unsafe_code)]

mod adaptive_timeout;
pub mod aws_http;
pub mod balancer;
pub mod cache;
pub mod connect;
pub mod connection_shares;
pub mod delegation;
mod dial;
pub mod dual_stack;
mod endpoint_slices;
pub mod error_text;
pub mod events;
pub mod failure;
pub mod features;
pub mod fence;
pub mod health;
mod identity;
mod jitter;
pub mod key;
mod kubeconfig;
mod kubeconfig_tls;
mod last_failure;
pub mod leadership;
mod lease;
mod list_watch;
pub mod no_proxy;
mod node_pods;
pub mod panics;
mod pool;
pub mod queue;
mod rate_limit;
mod reflect;
pub mod relay;
mod service_account;
mod shared_caches;
mod single_flight;
mod socket;
pub mod tunnel;
mod typed_protobuf;
mod unfenced;
mod write;

pub use balancer::BalancerFlags;
pub use cache::Cache;
pub use connect::{CONTROL_LOOP_PING_TIMEOUT, ConnectError, ConnectOptions, Connection};
pub use endpoint_slices::watch_endpoint_slices;
pub use events::{EventType, Recorder};
pub use fence::Fence;
pub use health::Health;
pub use jitter::jitter;
pub use key::ObjectKey;
pub use kubeconfig::read_kubeconfig;
pub use last_failure::LastFailure;
pub use leadership::{Campaign, run_while_leading, run_while_responsive};
pub use list_watch::watch_timeout_seconds;
pub use node_pods::{patch_pod_status, watch_node_pods};
pub use queue::{Outcome, Queue};
pub use rate_limit::RateLimit;
pub use service_account::ServiceAccountToken;
pub use shared_caches::SharedCaches;
pub use unfenced::run_unfenced;
pub use write::{write, write_undecoded};
