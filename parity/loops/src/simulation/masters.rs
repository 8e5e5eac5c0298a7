//! Our controllers and scheduler, with their real caches, queues and retries.

use std::{sync::Arc, time::Duration};

use anyhow::{Result, ensure};
use clap::{Args, FromArgMatches};
use tokio_util::sync::{CancellationToken, DropGuard};
use xebec_controllers::{ControllerManager, Flags};
use xebec_scheduler::Scheduler;
use xebec_scheduler_core::Config;

use super::{network::Network, standby::Role};
use crate::scenario::objects;

/// Long, since an idle simulation spends most of its time on heartbeats.
pub const HEARTBEAT_PERIOD: Duration = Duration::from_secs(90);
/// As in [`FLAGS`].
pub const NODE_GRACE_PERIOD: Duration = Duration::from_secs(120);
const FLAGS: [&str; 5] = [
    "controllers",
    "--kubeconfig=unused",
    "--controllers=*,-ttl-controller",
    "--node-monitor-grace-period=120s",
    "--node-eviction-rate=1000",
];

struct Master {
    controllers: ControllerManager,
    scheduler: Scheduler,
    role: Arc<Role>,
    _stops_caches: DropGuard,
}

impl Master {
    fn start(network: &Network) -> Result<Self> {
        let flags = Flags::augment_args(clap::Command::default()).try_get_matches_from(FLAGS)?;
        let stop = CancellationToken::new();
        let role = Arc::<Role>::default();
        role.set_standby(true);
        let client = network.client("caches", &role, &stop);
        let caches = xebec_client::SharedCaches::default();

        Ok(Self {
            controllers: ControllerManager::new(&Flags::from_arg_matches(&flags)?, &caches, &client, &stop)?,
            scheduler: Scheduler::start(
                Config::from_value(&objects::scheduler_configuration())?,
                &caches,
                &client,
                &stop,
            ),
            role,
            _stops_caches: stop.drop_guard(),
        })
    }

    /// Leads until a fault ends the term.
    async fn lead(&self, network: &Network) {
        let term = network.begin_term();
        let _ends_with_this_future = term.clone().drop_guard();
        self.role.set_standby(false);

        let client_as = |account: Option<&str>| Ok(network.client(account.unwrap_or("controllers"), &self.role, &term));
        tokio::join!(
            self.controllers.lead(&client_as, &term),
            self.scheduler.lead(network.client("scheduler", &self.role, &term), term.clone()),
        );
        self.role.set_standby(true);
    }

    /// A write that only the resync has caused means that a controller was not woken for it.
    fn check_resync(&self) -> Result<()> {
        let corrected = self.controllers.corrected_by_resync();
        ensure!(corrected.is_empty(), "the resync had to correct what {corrected:?} missed");
        Ok(())
    }
}

/// Runs the masters until `work` ends. With a standby, two take turns and keep their caches; without, each term has a new one.
pub async fn run<T>(network: &Network, has_standby: bool, work: impl Future<Output = Result<T>>) -> Result<T> {
    let mut leader = Master::start(network)?;
    let mut standby = has_standby.then(|| Master::start(network)).transpose()?;
    let terms = async {
        loop {
            leader.lead(network).await;
            leader.check_resync()?;
            tracing::warn!("the leader changes");
            match &mut standby {
                Some(standby) => std::mem::swap(&mut leader, standby),
                None => leader = Master::start(network)?,
            }
        }
    };

    let result = tokio::select! {
        failed = terms => failed,
        result = work => result,
    };
    leader.check_resync().and(result)
}
