//! Released items that have a successor. Each converts its arguments and calls that.

use std::{path::PathBuf, time::Duration};

use futures::future::BoxFuture;
use ipnet::IpNet;
use tokio_util::sync::CancellationToken;
use xebec_client::{RateLimit, SharedCaches};

use live::{
    ClientAs, Error,
    flags::{parse_duration, parse_non_negative, parse_path},
};

/// Command line of `xebec controllers`, with the names of upstream's kube-controller-manager.
#[deprecated(note = "run `xebec controllers`")]
#[derive(Clone, Debug, clap::Args)]
pub struct Flags {
    #[allow(missing_docs, reason = "clap would show it as help")]
    #[command(flatten)]
    pub secondary: xebec_client::dual_stack::SecondaryFamily,
    /// Kubeconfig with the API server's address and the credentials of `system:kube-controller-manager`.
    #[arg(long)]
    pub kubeconfig: PathBuf,
    /// Elect one leader among all instances before any controller starts.
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    pub leader_elect: bool,
    /// Identity of this instance in leader election [default: the host name and a UUID].
    #[arg(long)]
    pub leader_elect_identity: Option<String>,
    /// Run each controller under its own ServiceAccount in kube-system, limited to its `system:controller:*` role.
    #[arg(long, default_value_t = false, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    pub use_service_account_credentials: bool,
    /// CIDR of all pod IPs; each node gets a subnet of it. With a comma, a second one of the other family.
    #[arg(long, value_parser = xebec_client::dual_stack::primary::<IpNet>)]
    pub cluster_cidr: Option<IpNet>,
    /// CIDR of Service ClusterIPs; never allocated to nodes.
    #[arg(long, value_parser = xebec_client::dual_stack::primary::<IpNet>)]
    pub service_cluster_ip_range: Option<IpNet>,
    /// Allocate each Node a podCIDR from `--cluster-cidr`.
    #[arg(long, default_value_t = false, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    pub allocate_node_cidrs: bool,
    /// Prefix length of a node's IPv4 podCIDR.
    #[arg(long, visible_alias = "node-cidr-mask-size", default_value_t = 24)]
    pub node_cidr_mask_size_ipv4: u8,
    /// Prefix length of a node's IPv6 podCIDR.
    #[arg(long, default_value_t = 64)]
    pub node_cidr_mask_size_ipv6: u8,
    /// ClusterIP of the Service kube-system/kube-dns, which is created whenever it is missing.
    #[arg(long, value_name = "IP")]
    pub cluster_dns: Option<std::net::IpAddr>,
    /// Provision node-local volumes, and create their StorageClass once. It needs Xebec's node agent.
    #[arg(long, default_value_t = false, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    pub local_volumes: bool,
    /// CA bundle (PEM) published in every namespace as ConfigMap `kube-root-ca.crt`.
    #[arg(long)]
    pub root_ca_file: Option<PathBuf>,
    /// Private key of ServiceAccount tokens; legacy token Secrets are filled only when it is given.
    #[arg(long)]
    pub service_account_private_key_file: Option<PathBuf>,
    /// Certificate (PEM) of the CA that signs CertificateSigningRequests; empty for none.
    #[arg(long, value_parser = parse_path)]
    pub cluster_signing_cert_file: Option<PathBuf>,
    /// Private key (PEM) for `--cluster-signing-cert-file`.
    #[arg(long, value_parser = parse_path)]
    pub cluster_signing_key_file: Option<PathBuf>,
    /// Serving certificate (PEM) of an API server. A kubelet serving certificate for one of its names or addresses is
    /// never approved automatically.
    #[arg(long)]
    pub apiserver_cert_file: Option<PathBuf>,
    /// Maximum validity of a signed certificate, such as 8760h.
    #[arg(long, default_value = "8760h", value_parser = parse_duration)]
    pub cluster_signing_duration: Duration,
    /// Time without a heartbeat after which a node is marked unreachable, such as 50s.
    #[arg(long, default_value = "50s", value_parser = parse_duration)]
    pub node_monitor_grace_period: Duration,
    /// Time that a new node has to post its first status before it is marked unreachable, such as 1m.
    #[arg(long, default_value = "1m", value_parser = parse_duration)]
    pub node_startup_grace_period: Duration,
    /// Time between two checks of whether an unhealthy node's pods may be evicted, such as 5s.
    #[arg(long, default_value = "5s", value_parser = parse_duration)]
    pub node_monitor_period: Duration,
    /// Unhealthy nodes per second, in each zone, whose pods begin to be evicted; 0 evicts none.
    #[arg(long, default_value_t = 0.1, value_parser = parse_non_negative)]
    pub node_eviction_rate: f64,
    /// Replaces --node-eviction-rate in an unhealthy zone with more nodes than --large-cluster-size-threshold.
    #[arg(long, default_value_t = 0.01, value_parser = parse_non_negative)]
    pub secondary_node_eviction_rate: f64,
    /// Number of nodes up to which an unhealthy zone has no evictions at all.
    #[arg(long, default_value_t = 50)]
    pub large_cluster_size_threshold: u32,
    /// Fraction of a zone's nodes (at least 3) that must be unhealthy for the zone to count as unhealthy.
    #[arg(long, default_value_t = 0.55, value_parser = parse_non_negative)]
    pub unhealthy_zone_threshold: f64,
    /// Time without use after which legacy-serviceaccount-token-cleaner-controller invalidates a token, such as 8760h.
    #[arg(long, default_value = "8760h", value_parser = parse_duration)]
    pub legacy_service_account_token_clean_up_period: Duration,
    /// Number of terminated pods kept before the oldest are deleted; 0 keeps all.
    #[arg(long, default_value_t = 12_500)]
    pub terminated_pod_gc_threshold: usize,
    /// Number of objects that each controller reconciles concurrently.
    #[arg(long, default_value_t = 5)]
    pub concurrent_syncs: usize,
    /// Controllers to run: `*` for all that are on by default, `name` to add, `-name` to leave out.
    #[arg(long, value_delimiter = ',', default_value = "*")]
    pub controllers: Vec<String>,
    /// `none` or `external`; or `bare`, which gives out addresses without announcing them. Prefer `xebec cloud-controller`.
    #[arg(long, default_value = "none")]
    pub cloud_provider: String,
    /// CIDR from which the `bare` provider allocates addresses to LoadBalancer Services.
    #[arg(long)]
    pub load_balancer_cidr: Option<IpNet>,
    /// Address of `/healthz`, `/livez`, `/readyz` and `/metrics`, plain HTTP on the loopback by default.
    #[arg(long, default_value = "127.0.0.1:10257")]
    pub health_address: std::net::SocketAddr,
    /// Name of the cluster. kubeadm passes it; only `xebec cloud-controller` has a use for it.
    #[arg(long, default_value = "kubernetes")]
    pub cluster_name: String,
    #[allow(missing_docs, reason = "clap would show it as help")]
    #[command(flatten)]
    pub secure_serving: xebec_client::health::SecureServingFlags,
}

impl Flags {
    fn complete(self, rate_limit: RateLimit) -> live::Flags {
        live::Flags {
            secondary: self.secondary,
            kubeconfig: self.kubeconfig,
            leader_elect: self.leader_elect,
            leader_elect_identity: self.leader_elect_identity,
            use_service_account_credentials: self.use_service_account_credentials,
            cluster_cidr: self.cluster_cidr,
            service_cluster_ip_range: self.service_cluster_ip_range,
            allocate_node_cidrs: self.allocate_node_cidrs,
            node_cidr_mask_size_ipv4: self.node_cidr_mask_size_ipv4,
            node_cidr_mask_size_ipv6: self.node_cidr_mask_size_ipv6,
            cluster_dns: self.cluster_dns,
            local_volumes: self.local_volumes,
            csi_volume_deletion_delay: Default::default(),
            root_ca_file: self.root_ca_file,
            service_account_private_key_file: self.service_account_private_key_file,
            cluster_signing_cert_file: self.cluster_signing_cert_file,
            cluster_signing_key_file: self.cluster_signing_key_file,
            apiserver_cert_file: self.apiserver_cert_file,
            cluster_signing_duration: self.cluster_signing_duration,
            node_monitor_grace_period: self.node_monitor_grace_period,
            node_startup_grace_period: self.node_startup_grace_period,
            node_monitor_period: self.node_monitor_period,
            node_eviction_rate: self.node_eviction_rate,
            secondary_node_eviction_rate: self.secondary_node_eviction_rate,
            large_cluster_size_threshold: self.large_cluster_size_threshold,
            unhealthy_zone_threshold: self.unhealthy_zone_threshold,
            legacy_service_account_token_clean_up_period: self.legacy_service_account_token_clean_up_period,
            terminated_pod_gc_threshold: self.terminated_pod_gc_threshold,
            concurrent_syncs: self.concurrent_syncs,
            controllers: self.controllers,
            cloud_provider: self.cloud_provider,
            load_balancer_cidr: self.load_balancer_cidr,
            health_address: self.health_address,
            cluster_name: self.cluster_name,
            secure_serving: self.secure_serving,
            rate_limit,
            features: Default::default(),
        }
    }
}

/// Runs the controllers until `stop`: caches always, decisions while this process leads.
///
/// # Errors
/// Only for what makes starting impossible; see [`Error`].
#[deprecated(note = "run `xebec controllers`")]
pub fn run(flags: Flags, stop: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
    run_limited(flags, RateLimit::default(), SharedCaches::default(), stop)
}

/// As [`run`], with a limit on the rate of requests, and with caches that other components may share.
#[deprecated(note = "run `xebec controllers`")]
pub fn run_limited(
    flags: Flags,
    limit: RateLimit,
    caches: SharedCaches,
    stop: CancellationToken,
) -> BoxFuture<'static, Result<(), Error>> {
    live::run(flags.complete(limit), caches, stop)
}

/// The controllers' caches. A type of its own, since its released constructor takes [`Flags`].
pub struct ControllerManager(live::ControllerManager);

impl ControllerManager {
    /// Starts the caches, which run until `stop`.
    ///
    /// # Errors
    /// The flags are invalid, or a file that they name is unusable.
    #[deprecated(note = "run `xebec controllers`")]
    pub fn start(
        flags: &Flags,
        caches: &SharedCaches,
        client: &kube::Client,
        stop: &CancellationToken,
    ) -> Result<Self, Error> {
        live::ControllerManager::new(&flags.clone().complete(RateLimit::default()), caches, client, stop).map(Self)
    }

    /// Runs the controllers for one term of leadership.
    pub fn lead<'a>(&'a self, client_as: &'a ClientAs<'a>, term: &'a CancellationToken) -> BoxFuture<'a, ()> {
        self.0.lead(client_as, term)
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command, FromArgMatches};

    use super::*;

    fn parse<F: Args + FromArgMatches>(words: &[&str]) -> F {
        let command = F::augment_args(Command::new("xebec").no_binary_name(true));
        F::from_arg_matches(&command.try_get_matches_from(words).unwrap()).unwrap()
    }

    #[test]
    fn both_command_lines_give_the_same_flags() {
        let words = ["--kubeconfig=k", "--leader-elect=false", "--kube-api-qps=7"];

        let released = parse::<Flags>(&words[..2]).complete(parse(&words[2..]));

        assert_eq!(format!("{released:?}"), format!("{:?}", parse::<live::Flags>(&words)));
    }
}
