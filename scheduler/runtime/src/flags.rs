//! The command line.

use std::path::PathBuf;

/// Command line of `xebec scheduler`, with the names of upstream's kube-scheduler.
#[derive(Clone, Debug, clap::Args)]
pub struct Flags {
    /// Kubeconfig with the API server's address and the credentials of `system:kube-scheduler`.
    #[arg(long)]
    pub kubeconfig: PathBuf,
    /// KubeSchedulerConfiguration file (YAML) with profiles, plugin weights and plugin arguments. Its
    /// clientConnection.kubeconfig and leaderElection fields take precedence over the flags.
    #[arg(long, conflicts_with = "scheduler_name")]
    pub config: Option<PathBuf>,
    /// Elect one leader among all instances before any pod is scheduled.
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    pub leader_elect: bool,
    /// Identity of this instance in leader election [default: the host name and a UUID].
    #[arg(long)]
    pub leader_elect_identity: Option<String>,
    /// Name of the leader election, and of the Lease in kube-system that shows the leader.
    #[arg(long, default_value = "kube-scheduler")]
    pub leader_elect_resource_name: String,
    /// The `spec.schedulerName` of the pods to schedule.
    #[arg(long, default_value = "default-scheduler")]
    pub scheduler_name: String,
    /// Address of `/healthz`, `/livez`, `/readyz` and `/metrics`, plain HTTP on the loopback by default.
    #[arg(long, default_value = "127.0.0.1:10259")]
    pub health_address: std::net::SocketAddr,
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
