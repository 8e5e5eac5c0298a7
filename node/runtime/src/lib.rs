//! The node agent: a kubelet that runs pods through CRI v1, the service proxy, cluster DNS, and a hollow runtime whose
//! pods are simulated.
//!
//! [`run()`] is the component's entry, [`Flags`] its command line. The agent is fail-static: neither its own end
//! nor the loss of every master touches a running container.
//!
//! # Layers
//!
//! Top-level modules import each other in one direction, which `cargo xtask tidy` checks. From the top:
//!
//! 1. `run` starts one real node or many hollow ones, and `agent` puts each together.
//! 2. `flags` and `config_file` make each part's options. No module below reads the flags.
//! 3. `server`, `shutdown` and `volume_maintenance` act on a running kubelet. `node_object` and `network`, with its services,
//!    run beside it.
//! 4. `kubelet` runs the pods.
//! 5. `cri`, `hollow`, `volumes`, `objects`, `credentials`, `cgroups`, `device_plugins`, `dra` and `network_policy` are what it
//!    acts through. None knows the kubelet: what they report goes through a channel, such as `node_state`.
//! 6. The rest has shared types (`runtime`, `error`), the node's `identity`, and access to the machine (`machine`, `kernel`,
//!    `stats`, `nftables`).

#![forbid(unsafe_code)]

mod agent;
mod announcer;
mod bootstrap;
mod cdi;
pub mod cgroups;
mod cluster_ca;
mod cluster_verifier;
pub mod config_file;
mod conntrack;
pub mod credentials;
pub mod cri;
mod dbus;
mod device_plugins;
pub mod dns;
mod dra;
mod error;
#[cfg(test)]
mod fake_api;
pub mod flags;
mod go_duration;
mod grpc_socket;
pub mod hollow;
mod hollow_watches;
mod identity;
mod kernel;
pub mod kubelet;
mod logind;
pub mod machine;
mod masters;
mod metrics;
mod network;
mod network_checkpoint;
mod network_policy;
pub mod nftables;
mod node_object;
pub mod node_state;
pub mod objects;
mod peers;
mod plugin_watcher;
mod process;
mod proto;
pub mod proxy;
mod restart;
pub mod routes;
mod run;
pub mod runtime;
mod runtime_report;
mod server;
mod service_slices;
mod shutdown;
mod slices;
mod stats;
mod topology;
mod traces;
mod volume_maintenance;
pub mod volumes;
mod watchdog;

pub use bootstrap::BootstrapError;
pub use device_plugins::DevicePlugins;
pub use error::Error;
pub use flags::Flags;
pub use go_duration::GoDuration;
pub use network_policy::Enforcer;
pub use run::run;
