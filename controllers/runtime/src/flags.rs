use std::{path::PathBuf, time::Duration};

use ipnet::IpNet;

/// Command line of `xebec controllers`, with the names of upstream's kube-controller-manager.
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
    /// Time for which a CSI volume with the policy Delete outlives its claim, so that `xebec undo` can bring both back, such as 24h.
    #[arg(long, default_value = "0s", value_parser = parse_duration)]
    pub csi_volume_deletion_delay: Duration,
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
    #[allow(missing_docs, reason = "clap would show it as help")]
    #[command(flatten)]
    pub rate_limit: xebec_client::RateLimit,
    #[allow(missing_docs, reason = "clap would show it as help")]
    #[command(flatten)]
    pub features: xebec_client::features::FeatureFlags,
}

/// clap's own parser rejects the empty path that kubeadm passes when the CA's key is kept elsewhere.
pub fn parse_path(text: &str) -> Result<PathBuf, std::convert::Infallible> {
    Ok(text.into())
}

pub fn parse_non_negative(text: &str) -> Result<f64, String> {
    let number = text.parse::<f64>().ok().filter(|number| number.is_finite() && *number >= 0.0);
    number.ok_or_else(|| format!("{text:?} is not a number of at least 0"))
}

/// Reads a duration as Go's command lines write it: `40s`, `1h30m`, `500ms`.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let nanos = xebec_api::time::parse_duration(text).map_err(|error| error.to_string())?;
    u64::try_from(nanos).map(Duration::from_nanos).map_err(|_| "the duration must not be negative".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_as_go_writes_them() {
        assert_eq!(parse_duration("1h30m"), Ok(Duration::from_secs(5400)));
        assert_eq!(parse_duration("500ms"), Ok(Duration::from_millis(500)));
        assert!(parse_duration("8").is_err() && parse_duration("soon").is_err());
    }

    #[test]
    fn rates_are_finite_and_not_negative() {
        assert_eq!(
            ["0", "0.5", "-1", "NaN", "inf"].map(|text| parse_non_negative(text).ok()),
            [Some(0.0), Some(0.5), None, None, None]
        );
    }
}
