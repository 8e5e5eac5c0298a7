//! The node agent: a kubelet that runs pods through CRI v1, the service proxy, cluster DNS, and a hollow runtime whose
//! pods are simulated.
//!
//! [`run()`] is the component's entry, [`Flags`] its command line. The agent is fail-static: neither its own end
//! nor the loss of every master touches a running container.

#![forbid(unsafe_code)]

mod agent;
mod announcer;
mod bootstrap;
mod cdi;
pub mod cgroups;
mod cluster_ca;
pub mod config_file;
mod conntrack;
pub mod credentials;
pub mod cri;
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
mod kernel;
pub mod kubelet;
mod logind;
pub mod machine;
mod manager_flags;
mod masters;
mod metrics;
mod network;
mod network_checkpoint;
mod network_policy;
mod nftables;
mod node_object;
pub mod node_state;
pub mod objects;
mod peers;
mod plugin_watcher;
mod process;
mod proto;
pub mod proxy;
mod resource_flags;
mod restart;
pub mod routes;
mod run;
pub mod runtime;
mod runtime_report;
mod server;
mod shutdown;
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
pub use hollow_watches::HollowFlags;
pub use network_policy::Enforcer;
pub use resource_flags::ResourceFlags;
pub use run::run;
