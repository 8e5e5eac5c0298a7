//! Released items that have a successor. Each converts its arguments and calls that.

use std::path::PathBuf;

use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;
use xebec_client::{RateLimit, SharedCaches};

use live::Error;

/// Command line of `xebec scheduler`, with the names of upstream's kube-scheduler.
#[deprecated(note = "run `xebec scheduler`")]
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
}

impl Flags {
    fn complete(self, rate_limit: RateLimit) -> live::Flags {
        live::Flags {
            kubeconfig: self.kubeconfig,
            config: self.config,
            leader_elect: self.leader_elect,
            leader_elect_identity: self.leader_elect_identity,
            leader_elect_resource_name: self.leader_elect_resource_name,
            scheduler_name: self.scheduler_name,
            health_address: self.health_address,
            secure_serving: self.secure_serving,
            rate_limit,
            features: Default::default(),
        }
    }
}

/// Runs the scheduler until `stop`.
#[deprecated(note = "run `xebec scheduler`")]
pub fn run(flags: Flags, stop: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
    run_limited(flags, RateLimit::default(), SharedCaches::default(), stop)
}

/// As [`run`], with a limit on the rate of requests, and with caches that other components may share.
#[deprecated(note = "run `xebec scheduler`")]
pub fn run_limited(
    flags: Flags,
    limit: RateLimit,
    caches: SharedCaches,
    stop: CancellationToken,
) -> BoxFuture<'static, Result<(), Error>> {
    live::run(flags.complete(limit), caches, stop)
}

/// Reads the configuration as a start does.
///
/// # Errors
/// It is unreadable, invalid or not supported.
#[deprecated(note = "run `xebec scheduler`")]
pub fn check(flags: &Flags) -> Result<(), Error> {
    live::check(&flags.clone().complete(RateLimit::default()))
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
