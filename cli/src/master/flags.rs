//! The command line of `xebec master`.

use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

use clap::Args;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use xebec_client::dual_stack;

/// Flags of `xebec master`. The components' other settings follow from the certificate directory.
#[derive(Args, Debug, Serialize, Deserialize)]
pub struct Flags {
    #[allow(missing_docs, reason = "clap would show it as help")]
    #[command(flatten)]
    pub secondary: dual_stack::SecondaryFamily,
    /// Name of this master, as in --initial-cluster
    #[arg(long)]
    pub name: String,
    /// Directory of certificates and keys, with kubeadm's file names (see docs/configuration.md)
    #[arg(long)]
    pub cert_dir: PathBuf,
    /// Directory for the store's data, the journal of changes and the generated kubeconfig files
    #[arg(long)]
    pub data_dir: PathBuf,
    /// IP address at which the other masters and the nodes reach this master
    #[arg(long)]
    pub advertise_address: IpAddr,
    /// HTTPS port of the API server
    #[arg(long, default_value_t = 6443)]
    pub secure_port: u16,
    /// Port of the store for clients
    #[arg(long, default_value_t = 2379)]
    pub store_client_port: u16,
    /// Port of the store for its peers
    #[arg(long, default_value_t = 2380)]
    pub store_peer_port: u16,
    /// Initial members of the store, comma-separated, each as name=https://address:port
    #[arg(long)]
    pub initial_cluster: String,
    /// `new` to bootstrap a cluster, `existing` to join one
    #[arg(long, default_value = "new", value_parser = ["new", "existing"])]
    pub initial_cluster_state: String,
    /// Token that distinguishes this cluster from others with the same members
    #[arg(long, default_value = "xebec")]
    pub initial_cluster_token: String,
    /// CIDR range of Service ClusterIPs; with a comma, a second one of the other family
    #[arg(long, default_value = "10.96.0.0/16", value_parser = dual_stack::primary::<IpNet>)]
    pub service_cluster_ip_range: IpNet,
    /// CIDR range of pod addresses; with a comma, a second one of the other family
    #[arg(long, default_value = "10.244.0.0/16", value_parser = dual_stack::primary::<IpNet>)]
    pub cluster_cidr: IpNet,
    /// Time without a heartbeat after which a node is marked not ready, such as 40s or 1m30s
    #[arg(long, default_value = "50s", value_parser = duration)]
    pub node_monitor_grace_period: Duration,
    /// Address of the scheduler's health and metrics endpoints (plain HTTP)
    #[arg(long, default_value = "127.0.0.1:10259")]
    pub scheduler_health_address: SocketAddr,
    /// Address of the controllers' health and metrics endpoints (plain HTTP)
    #[arg(long, default_value = "127.0.0.1:10257")]
    pub controllers_health_address: SocketAddr,
    /// Memory in MiB above which the process of the scheduler and the controllers is restarted [default: half of the
    /// machine's, or of the cgroup's limit]
    #[arg(long, value_name = "MIB", env = "XEBEC_CONTROL_LOOPS_MEMORY_LIMIT_MIB", value_parser = clap::value_parser!(u32).range(64..))]
    pub control_loops_memory_limit_mib: Option<u32>,
    /// A flag of `xebec store` to pass to the store; overrides the master's own setting. Repeatable
    #[arg(long, value_name = "FLAG=VALUE", allow_hyphen_values = true)]
    pub store_arg: Vec<String>,
    /// A flag of `xebec apiserver` to pass to the API server; overrides the master's own setting. Repeatable
    #[arg(long, value_name = "FLAG=VALUE", allow_hyphen_values = true)]
    pub apiserver_arg: Vec<String>,
    /// A flag of `xebec scheduler` to pass to the scheduler; overrides the master's own setting. Repeatable
    #[arg(long, value_name = "FLAG=VALUE", allow_hyphen_values = true)]
    pub scheduler_arg: Vec<String>,
    /// A flag of `xebec controllers` to pass to the controllers; overrides the master's own setting. Repeatable
    #[arg(long, value_name = "FLAG=VALUE", allow_hyphen_values = true)]
    pub controllers_arg: Vec<String>,
    /// A flag of `xebec cloud-controller`, which runs if there is any, such as cloud-provider=metal. Repeatable
    #[arg(long, value_name = "FLAG=VALUE", allow_hyphen_values = true)]
    pub cloud_controller_arg: Vec<String>,
}

impl Flags {
    /// The defaults; the caller sets the other required flags.
    pub(crate) fn with_defaults(advertise_address: IpAddr) -> anyhow::Result<Self> {
        super::overrides::Overrides::new::<Self>("master", &[format!("advertise-address={advertise_address}")])?
            .over_defaults()
    }
}

fn duration(text: &str) -> Result<Duration, String> {
    text.parse().map(|xebec_node::GoDuration(duration)| duration)
}
