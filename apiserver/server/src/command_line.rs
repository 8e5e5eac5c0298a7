//! All flags of `xebec apiserver`. [`Flags`] was released with public fields, so later flags are added here.

use crate::Flags;
use crate::flags::duration;
use crate::runtime_config::{self, Setting};
use crate::serving::ServingFlags;
use std::time::Duration;

/// The API server's configuration.
#[derive(Clone, Debug, clap::Args)]
#[non_exhaustive]
pub struct CommandLine {
    /// The flags of release 0.2.
    #[command(flatten)]
    pub flags: Flags,
    #[command(flatten)]
    pub(crate) serving: ServingFlags,
    /// Time after its last change at which an Event is deleted, such as 1h0m0s.
    #[arg(long, default_value = "1h", value_parser = duration)]
    pub(crate) event_ttl: Duration,
    /// Sign a pod's default token for a year, for programs that read it once. It still ends with its pod.
    #[arg(long, default_value = "true", action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    pub(crate) service_account_extend_token_expiration: bool,
    /// Time at shutdown in which /readyz fails and requests are still served, such as 10s.
    #[arg(long, default_value = "0s", value_parser = xebec_duration::parse)]
    pub shutdown_delay_duration: Duration,
    /// Built-in API versions and resources to turn on or off, such as api/alpha=false,batch/v1/cronjobs=false.
    #[arg(long, value_name = "KEY=BOOL", value_delimiter = ',')]
    pub(crate) runtime_config: Vec<Setting>,
    /// Queue requests by priority level. If false, those beyond the two --max-*-inflight limits get 429; 0 is no limit.
    #[arg(long, default_value = "true", action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    pub(crate) enable_priority_and_fairness: bool,
    /// How the endpoints of the `kubernetes` Service are maintained.
    #[arg(long, value_enum, default_value = "lease")]
    pub(crate) endpoint_reconciler_type: EndpointReconciler,
    /// Do not verify the kubelets' serving certificates, which kubeadm leaves self-signed. Logs and exec can then be intercepted.
    #[arg(long, default_value = "false", action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    pub(crate) kubelet_insecure_tls: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum EndpointReconciler {
    /// They are the API servers that hold a lease.
    Lease,
    /// They are left alone.
    None,
}

impl CommandLine {
    /// A stable resource that `--runtime-config` turns off. The control loops and the nodes cannot run without them.
    pub fn disabled_stable_resource(&self) -> Option<&'static str> {
        let mut disabled = runtime_config::disabled(&self.runtime_config).into_iter();
        disabled.find(|resource| runtime_config::maturity(resource) == "ga").map(|resource| resource.plural)
    }
}

impl From<Flags> for CommandLine {
    fn from(flags: Flags) -> Self {
        Self {
            flags,
            serving: ServingFlags::default(),
            event_ttl: Duration::from_hours(1),
            service_account_extend_token_expiration: true,
            shutdown_delay_duration: Duration::ZERO,
            runtime_config: Vec::new(),
            enable_priority_and_fairness: true,
            endpoint_reconciler_type: EndpointReconciler::Lease,
            kubelet_insecure_tls: false,
        }
    }
}
