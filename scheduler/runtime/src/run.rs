//! Startup and leader election.

use futures::{FutureExt as _, future::BoxFuture};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio_util::sync::CancellationToken;
use xebec_cached_pod::CachedPod;
use xebec_client::cache::Cache;
use xebec_client::connect::{ConnectError, ConnectOptions, Connection};
use xebec_client::features::{FeatureFlags, FeatureWatch};
use xebec_client::health::{Health, HealthError, SecureServingError};
use xebec_client::{Campaign, Fence, Recorder, SharedCaches, run_while_leading};
use xebec_failpoints::control_loops::Bug;
use xebec_scheduler_core::Config;

use crate::devices::Devices;
use crate::flags::Flags;
use crate::metrics::Metrics;
use crate::state::{Informers, State};
use crate::term::Term;

/// The gates that the scheduler follows.
const GATES: [&str; 10] = [
    "DRAConsumableCapacity",
    "DRADeviceBindingConditions",
    "DRADeviceTaintRules",
    "DRADeviceTaints",
    "DRAExtendedResource",
    "DRAPartitionableDevices",
    "NodeDeclaredFeatures",
    "NominatedNodeNameForExpectation",
    "StorageCapacityScoring",
    "VolumeLimitScaling",
];

/// Why the scheduler cannot run.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The connection settings are unusable.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The health address cannot be listened on.
    #[error(transparent)]
    Health(#[from] HealthError),
    /// The flags of the secure port are unusable.
    #[error(transparent)]
    SecureServing(#[from] SecureServingError),
    /// The configuration file is unreadable, invalid, or asks for something that is not supported.
    #[error("failed to load --config {path}: {source}")]
    Config {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
}

/// Runs the scheduler until `stop`. Other components may share the `caches`.
pub fn run(flags: Flags, caches: SharedCaches, stop: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
    // Boxed: compiled here once, and not into every program that waits for it.
    run_until(flags, caches, stop).boxed()
}

fn read_config(path: &Path) -> Result<Config, Box<dyn std::error::Error + Send + Sync>> {
    let file = xebec_yaml::Configuration::parse(&std::fs::read(path)?)?;
    Ok(Config::from_value(&file.value).map_err(|error| file.locate(&error.to_string()))?)
}

/// Reads the configuration as a start does.
///
/// # Errors
/// It is unreadable, invalid or not supported.
pub fn check(flags: &Flags) -> Result<(), Error> {
    config(flags).map(drop)
}

fn config(flags: &Flags) -> Result<Config, Error> {
    match &flags.config {
        Some(path) => read_config(path).map_err(|source| Error::Config { path: path.clone(), source }),
        None => Ok(Config::with_default_profile(&flags.scheduler_name)),
    }
}

async fn run_until(flags: Flags, caches: SharedCaches, stop: CancellationToken) -> Result<(), Error> {
    flags.features.warn_of_ineffective("scheduler", &GATES);
    let mut config = config(&flags)?;
    let election = config.leader_election_name.get_or_insert(flags.leader_elect_resource_name).clone();
    let elects = config.leader_elect.unwrap_or(flags.leader_elect);
    let connection = Connection::open(ConnectOptions {
        kubeconfig: Some(config.kubeconfig.clone().map_or(flags.kubeconfig, PathBuf::from)),
        component: "scheduler".to_owned(),
        ..ConnectOptions::default()
    })
    .await?
    .with_rate_limit(flags.rate_limit.overridden(config.qps, config.burst))
    .with_ping_timeout(xebec_client::CONTROL_LOOP_PING_TIMEOUT);
    let client = connection.client()?;
    let stop = stop.child_token();
    let _ends_watches = stop.clone().drop_guard();

    let scheduler = &Scheduler { feature_flags: flags.features, ..Scheduler::start(config, &caches, &client, &stop) };
    match flags.secure_serving.start(flags.health_address, &connection, scheduler.status.clone(), stop.clone()).await {
        Err(SecureServingError::Listen(error)) => return Err(error.into()),
        started => started?,
    }
    if stop.run_until_cancelled(scheduler.caught_up()).await.is_none() {
        return Ok(());
    }

    let lead = |fence: Fence, term: CancellationToken| {
        let client = connection.fenced(&fence);
        async move {
            match client {
                Ok(client) => scheduler.lead(client, term).await,
                Err(error) => tracing::error!(%error, "failed to create a fenced client"),
            }
        }
    };
    if elects {
        let identity =
            flags.leader_elect_identity.unwrap_or_else(|| format!("{}_{}", host_name(), uuid::Uuid::new_v4()));
        run_while_leading(Campaign { connection: connection.clone(), name: election, identity }, stop, lead).await;
    } else {
        lead(Fence::leading(None), stop).await;
    }
    Ok(())
}

/// The scheduler and its caches, without a connection, an election or health endpoints.
pub struct Scheduler {
    config: Config,
    feature_flags: FeatureFlags,
    pods: Cache<CachedPod>,
    informers: Informers,
    status: Arc<Status>,
}

impl Scheduler {
    /// Starts the caches, which run until `stop`.
    pub fn start(config: Config, caches: &SharedCaches, client: &kube::Client, stop: &CancellationToken) -> Self {
        let names: Vec<String> = config.profiles.iter().map(|profile| profile.name().to_owned()).collect();
        let metrics = Arc::new(Metrics::new(config.leader_election_name.as_deref().unwrap_or_default(), &names));

        let pods = caches.cached_pods(client, stop);
        let informers = Informers::start(caches, client, stop);
        let state = State::new(names, config.backoff);
        state.follow(&pods, &informers);
        let status = Arc::new(Status { synced: AtomicBool::new(false), metrics, state, pods: pods.clone() });
        Self { config, feature_flags: FeatureFlags::default(), pods, informers, status }
    }

    async fn caught_up(&self) {
        futures::future::join(self.pods.caught_up(), self.informers.caught_up()).await;
        self.status.synced.store(true, Ordering::Relaxed);
    }

    /// Schedules through a fenced `client` until `term` is cancelled.
    pub fn lead(&self, client: kube::Client, term: CancellationToken) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let term = term.child_token();
            let _ends_watches = term.clone().drop_guard();
            let features = FeatureWatch::start(client.clone(), self.feature_flags.clone(), &term);

            // On a stale snapshot it would give away room that the previous leader has filled, or preempt for a pod that is bound.
            if !Bug::LeaderSkipsBarrier.is_enabled() {
                self.pods.catch_up();
                self.informers.catch_up();
            }
            if term.run_until_cancelled(futures::future::join(self.caught_up(), features.caught_up())).await.is_none() {
                return;
            }

            let host = host_name();
            let profiles = self.config.profiles.iter().map(|profile| {
                let recorder = Recorder::start(client.clone(), profile.name(), &host, term.clone());
                Arc::new((profile.clone(), recorder))
            });
            let profiles = profiles.collect();

            let Status { metrics, state, .. } = &*self.status;
            metrics.leading.set(1);
            state.follow_features(&features, term.clone());
            let devices = Devices::new(state.clone(), client.clone(), features, term.clone());
            Term {
                state: state.clone(),
                pods: self.pods.clone(),
                nodes: self.informers.nodes.clone(),
                volumes: self.informers.volumes.clone(),
                devices,
                client,
                profiles,
                metrics: metrics.clone(),
            }
            .run(term)
            .await;
            metrics.leading.set(0);
        })
    }
}

fn host_name() -> String {
    std::fs::read_to_string("/proc/sys/kernel/hostname")
        .map_or_else(|_| "unknown".to_owned(), |name| name.trim().to_owned())
}

struct Status {
    synced: AtomicBool,
    metrics: Arc<Metrics>,
    state: Arc<State>,
    pods: Cache<CachedPod>,
}

impl Health for Status {
    fn unready(&self) -> Option<String> {
        (!self.synced.load(Ordering::Relaxed)).then(|| "caches are not synced yet".to_owned())
    }

    fn metrics(&self) -> String {
        self.metrics.encode(&self.state.sizes())
    }

    /// Only the leader has series, so that a sum over all masters counts each pod once.
    fn resource_metrics(&self) -> Option<String> {
        let pods = if self.metrics.leading.get() == 1 { self.pods.list() } else { Vec::new() };
        Some(crate::pod_resources::encode(&pods))
    }
}

#[cfg(test)]
mod tests {
    use xebec_api::Features;
    use xebec_scheduler_core::internal::Gates;

    use super::GATES;

    #[test]
    fn the_gates_without_a_warning_are_those_that_switch_something() {
        let all_on = Gates::new(|_| Some(true));
        for gate in Features::gates() {
            let switches = Gates::new(|name| Some(name != gate)) != all_on;
            assert_eq!(GATES.contains(&gate), switches, "{gate}");
        }
    }
}
