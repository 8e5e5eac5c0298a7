//! The command line of `xebec cloud-controller`.

use std::{net::SocketAddr, path::PathBuf};

use ipnet::IpNet;
use xebec_controllers_core::cloud_manager::pool::Range;

/// Flags of `xebec cloud-controller`.
#[derive(Clone, Debug, clap::Args)]
#[non_exhaustive]
pub struct Flags {
    /// Kubeconfig of a user with the ClusterRoles `system:controller:cloud-controller` and `xebec:leadership`.
    #[arg(long)]
    pub kubeconfig: PathBuf,
    /// Where the nodes run: `metal` for machines of one's own, or `aws`.
    #[arg(long, value_name = "PROVIDER")]
    pub cloud_provider: String,
    /// Elect one leader among all instances.
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    pub leader_elect: bool,
    /// Identity of this instance in leader election [default: the host name and a UUID].
    #[arg(long)]
    pub leader_elect_identity: Option<String>,
    /// metal: unused addresses on the nodes' link, for LoadBalancer Services: FIRST-LAST or CIDRs, comma-separated.
    #[arg(long, value_name = "RANGES", value_delimiter = ',')]
    pub load_balancer_addresses: Vec<Range>,
    /// aws: the region. Credentials come from the `AWS_*` variables, or else from the instance's role.
    #[arg(long, value_name = "REGION", env = "AWS_REGION")]
    pub aws_region: Option<String>,
    /// aws: one URL in place of the region's EC2 and Elastic Load Balancing endpoints.
    #[arg(long, value_name = "URL")]
    pub aws_endpoint: Option<String>,
    /// aws: the cluster's route tables and load balancers have the tag `kubernetes.io/cluster/NAME`.
    #[arg(long, value_name = "NAME", default_value = "kubernetes")]
    pub cluster_name: String,
    /// aws: keep a route to each node's pods, for nodes with `--pod-network=cloud`.
    #[arg(long, default_value_t = false, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    pub configure_cloud_routes: bool,
    /// CIDRs of all pod IPs. Routes outside them are left alone.
    #[arg(long, value_name = "CIDRS", value_delimiter = ',')]
    pub cluster_cidr: Vec<IpNet>,
    /// Address of `/healthz`, `/livez`, `/readyz` and `/metrics`, plain HTTP.
    #[arg(long, default_value = "127.0.0.1:10258")]
    pub health_address: SocketAddr,
}
