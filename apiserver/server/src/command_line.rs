//! All flags of `xebec apiserver`. [`Flags`] was released with public fields, so later flags are added here.

use crate::Flags;
use crate::flags::duration;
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
}

impl From<Flags> for CommandLine {
    fn from(flags: Flags) -> Self {
        Self {
            flags,
            serving: ServingFlags::default(),
            event_ttl: Duration::from_hours(1),
            service_account_extend_token_expiration: true,
            shutdown_delay_duration: Duration::ZERO,
        }
    }
}
