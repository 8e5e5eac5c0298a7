//! Startup and leader election.

use futures::{FutureExt as _, future::BoxFuture};
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio_util::sync::CancellationToken;
use xebec_client::cache::Cache;
use xebec_client::connect::{ConnectError, ConnectOptions, Connection};
use xebec_client::health::{Health, HealthError, SecureServingError};
use xebec_client::{Campaign, Fence, Recorder, run_while_leading};
use xebec_scheduler_core::Config;

use crate::flags::Flags;
use crate::metrics::Metrics;
use crate::state::{Informers, State};
use crate::term::Term;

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

/// Runs the scheduler until `stop`.
pub fn run(flags: Flags, stop: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
    // Boxed: compiled here once, and not into every program that waits for it.
    run_until(flags, stop).boxed()
}

fn read_config(path: &Path) -> Result<Config, Box<dyn std::error::Error + Send + Sync>> {
    let document = xebec_yaml::read(&std::fs::read(path)?)?;
    if let Some(duplicate) = document.duplicate_keys.first() {
        return Err(duplicate.as_str().into());
    }
    Ok(Config::from_value(&document.value)?)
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

async fn run_until(flags: Flags, stop: CancellationToken) -> Result<(), Error> {
    let config = config(&flags)?;
    let election = config.leader_election_name.clone().unwrap_or(flags.leader_elect_resource_name);
    let names: Vec<String> = config.profiles.iter().map(|profile| profile.name().to_owned()).collect();
    let connection = Connection::open(ConnectOptions {
        kubeconfig: Some(config.kubeconfig.clone().map_or(flags.kubeconfig, PathBuf::from)),
        component: "scheduler".to_owned(),
        ..ConnectOptions::default()
    })
    .await?
    .with_ping_timeout(xebec_client::CONTROL_LOOP_PING_TIMEOUT);
    let client = connection.client()?;
    let stop = stop.child_token();
    let _ends_watches = stop.clone().drop_guard();
    let pods = Cache::builder(kube::Api::all(client.clone())).transform(strip).start(stop.clone());
    let informers = Informers::start(&client, &stop);
    let metrics = Arc::new(Metrics::new(&election, &names));
    let state = State::new(names, config.backoff);
    state.follow(&pods, &informers);
    let status = Arc::new(Status { synced: AtomicBool::new(false), metrics: metrics.clone(), state: state.clone() });
    match flags.secure_serving.start(flags.health_address, &connection, status.clone(), stop.clone()).await {
        Err(SecureServingError::Listen(error)) => return Err(error.into()),
        started => started?,
    }
    tokio::select! {
        () = stop.cancelled() => return Ok(()),
        _ = futures::future::join(pods.synced(), informers.synced()) => {}
    }
    status.synced.store(true, Ordering::Relaxed);

    let host = host_name();
    let work = |fence: Fence, cancel: CancellationToken| {
        let (connection, state, pods) = (connection.clone(), state.clone(), pods.clone());
        let (metrics, host, profiles) = (metrics.clone(), host.clone(), config.profiles.clone());
        async move {
            let client = match connection.fenced(&fence) {
                Ok(client) => client,
                Err(error) => return tracing::error!(%error, "failed to create a fenced client"),
            };
            let profiles = profiles.into_iter().map(|profile| {
                let recorder = Recorder::start(client.clone(), profile.name(), &host, cancel.clone());
                Arc::new((profile, recorder))
            });
            let profiles = profiles.collect();
            metrics.leading.set(1);
            Term { state, pods, client, profiles, metrics: metrics.clone() }.run(cancel).await;
            metrics.leading.set(0);
        }
    };
    if config.leader_elect.unwrap_or(flags.leader_elect) {
        let identity =
            flags.leader_elect_identity.clone().unwrap_or_else(|| format!("{host}_{}", uuid::Uuid::new_v4()));
        run_while_leading(Campaign { connection: connection.clone(), name: election, identity }, stop, work).await;
    } else {
        work(Fence::leading(None), stop).await;
    }
    Ok(())
}

/// What no decision needs.
fn strip(pod: &mut Pod) {
    if let Some(status) = pod.status.as_mut() {
        // Of a container's status, only what it holds during a resize is read.
        for container in
            [&mut status.container_statuses, &mut status.init_container_statuses].into_iter().flatten().flatten()
        {
            let ContainerStatus { name, resources, allocated_resources, .. } = std::mem::take(container);
            *container = ContainerStatus { name, resources, allocated_resources, ..ContainerStatus::default() };
        }
        status.ephemeral_container_statuses = None;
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
}

impl Health for Status {
    fn unready(&self) -> Option<String> {
        (!self.synced.load(Ordering::Relaxed)).then(|| "caches are not synced yet".to_owned())
    }

    fn metrics(&self) -> String {
        self.metrics.encode(&self.state.sizes())
    }
}
