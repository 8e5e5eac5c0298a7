//! Startup, leader election, and one leadership term.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use futures::{FutureExt as _, future::BoxFuture};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use xebec_client::{
    Campaign, ConnectError, ConnectOptions, Connection, Fence, Recorder, SharedCaches, health::SecureServingError,
    run_while_leading,
};
use xebec_controllers_core::{csr, node::EvictionLimits};
use xebec_failpoints::control_loops::Bug;
use xebec_pki::Authority;

use crate::{
    accounts::{Credentials, is_controller_manager},
    context::{Context, Settings, Term},
    controllers,
    engine::{Controller, ControllerLoop},
    execute::Executor,
    flags::Flags,
    health::Health,
    informers::Informers,
    selection,
};

/// Name of the leadership, and of the Lease that mirrors it.
pub(crate) const LEADERSHIP: &str = "kube-controller-manager";

/// Why the controllers did not start. Nothing here happens later: once running they retry.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The connection's settings are unusable.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// A file could not be read.
    #[error("failed to read {path}: {source}")]
    File {
        /// The path that the flag gave.
        path: PathBuf,
        /// The operating system's error.
        #[source]
        source: std::io::Error,
    },
    /// The signing authority is unusable.
    #[error("invalid cluster signing certificate or key: {0}")]
    Authority(#[from] xebec_pki::Error),
    /// Flags contradict each other.
    #[error("{0}")]
    Flags(String),
    /// The health address cannot be served.
    #[error("failed to serve health endpoints on {address}: {source}")]
    Health {
        /// The address that could not be bound.
        address: std::net::SocketAddr,
        /// The operating system's error.
        #[source]
        source: std::io::Error,
    },
}

/// Runs the controllers until `stop`: caches always, decisions while this process leads. Other components may share the `caches`.
///
/// # Errors
/// Only for what makes starting impossible; see [`Error`].
pub fn run(flags: Flags, caches: SharedCaches, stop: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
    // Boxed: compiled here once, and not into every program that waits for it.
    run_until(flags, caches, stop).boxed()
}

async fn run_until(mut flags: Flags, caches: SharedCaches, stop: CancellationToken) -> Result<(), Error> {
    flags.features.warn_of_ineffective("controllers", &controllers::gates::ALL);
    for file in [&mut flags.cluster_signing_cert_file, &mut flags.cluster_signing_key_file] {
        file.take_if(|path| path.as_os_str().is_empty());
    }

    let connection = Connection::open(ConnectOptions {
        kubeconfig: Some(flags.kubeconfig.clone()),
        component: "controllers".to_owned(),
        ..ConnectOptions::default()
    })
    .await?
    .with_rate_limit(flags.rate_limit)
    .with_ping_timeout(xebec_client::CONTROL_LOOP_PING_TIMEOUT);
    let client = connection.client()?;
    // Whatever ends first ends everything that was started here.
    let stop = stop.child_token();
    let guard = stop.clone().drop_guard();
    let manager = ControllerManager::new(&flags, &caches, &client, &stop)?;
    let health = Arc::new(Health { context: Arc::clone(&manager.context), loops: manager.loops.clone() });
    let credentials = Credentials::new(&connection, &manager.table)?;

    match flags.secure_serving.start(flags.health_address, &connection, health, stop.clone()).await {
        Ok(()) => campaign(&flags, connection, &client, &manager, &credentials, stop).await,
        Err(SecureServingError::Listen(error)) => {
            let (address, source) = error.into_parts();
            return Err(Error::Health { address, source });
        }
        Err(error) => return Err(Error::Flags(error.to_string())),
    }
    drop(guard);
    Ok(())
}

async fn campaign(
    flags: &Flags,
    connection: Connection,
    client: &kube::Client,
    manager: &ControllerManager,
    credentials: &Credentials,
    stop: CancellationToken,
) {
    let lead = |fence: Fence, term: CancellationToken| async move {
        let uses_accounts = async { flags.use_service_account_credentials || is_controller_manager(client).await };
        let Some(uses_accounts) = term.run_until_cancelled(uses_accounts).await else { return };
        manager.lead(&|account| credentials.client(account.filter(|_| uses_accounts), &fence), &term).await;
    };
    if !flags.leader_elect {
        return lead(Fence::leading(None), stop).await;
    }

    let campaign = Campaign { connection, name: LEADERSHIP.to_owned(), identity: manager.host.clone() };
    run_while_leading(campaign, stop, lead).await;
}

/// Creates the fenced client of a controller's ServiceAccount, or of the process itself.
pub type ClientAs<'a> = dyn Fn(Option<&str>) -> Result<kube::Client, ConnectError> + Sync + 'a;

/// The controllers and their caches, without a connection, an election or health endpoints.
pub struct ControllerManager {
    table: Vec<&'static Controller>,
    context: Arc<Context>,
    loops: Vec<Arc<ControllerLoop>>,
    authority: Option<Arc<Authority>>,
    workers: usize,
    host: String,
}

impl ControllerManager {
    /// Starts the caches, which run until `stop`.
    ///
    /// # Errors
    /// The flags are invalid, or a file that they name is unusable.
    pub fn new(
        flags: &Flags,
        caches: &SharedCaches,
        client: &kube::Client,
        stop: &CancellationToken,
    ) -> Result<Self, Error> {
        let settings = settings(flags)?;
        let authority = authority(flags)?;
        let table = selection::select(&flags.controllers)?;

        let context = Context::new(Informers::open(caches, client, flags.features.clone(), stop), settings);
        context.garbage.follow_informers(&context.informers);
        tokio::spawn(Arc::clone(&context.garbage).watch(client.clone(), Arc::clone(&context.discovery), stop.clone()));
        let loops = table.iter().map(|controller| ControllerLoop::new(controller, &context)).collect();
        Ok(Self { table, context, loops, authority, workers: flags.concurrent_syncs, host: identity(flags) })
    }

    /// Runs the controllers until `term` is cancelled.
    pub fn lead<'a>(&'a self, client_as: &'a ClientAs<'a>, term: &'a CancellationToken) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            self.context.metrics.leading.set(1);
            if let Some(Err(error)) = term.run_until_cancelled(self.run_controllers(client_as, term)).await {
                tracing::error!(%error, "failed to create a fenced client");
            }
            self.context.metrics.leading.set(0);
        })
    }

    /// The controllers whose resync has had to correct something.
    pub fn corrected_by_resync(&self) -> Vec<&'static str> {
        self.loops.iter().filter(|each| each.queue().corrections().get() > 0).map(|each| each.name()).collect()
    }

    async fn run_controllers(&self, client_as: &ClientAs<'_>, stop: &CancellationToken) -> Result<(), ConnectError> {
        let client = client_as(None)?;
        let recorder = Recorder::start(client.clone(), LEADERSHIP, &self.host, stop.clone());

        // Each controller waits for the caches that it reads, so one that cannot catch up stops no other.
        if !Bug::LeaderSkipsBarrier.is_enabled() {
            self.context.informers.catch_up();
            self.context.garbage.catch_up();
        }
        *self.context.term.lock() = Term::starting_now();

        let mut tasks = JoinSet::new();
        let mut inline = Vec::new();
        for each in &self.loops {
            let recorder = recorder.for_component(crate::write_events::source(each.name()));
            let executor = Executor::new(each.name(), client_as, recorder, self.authority.clone())?;
            let run = Arc::clone(each).lead(executor, self.workers, stop.clone());
            if controllers::IN_ELECTION_TASK.iter().any(|controller| controller.name == each.name()) {
                inline.push(run);
            } else {
                tasks.spawn(run);
            }
        }
        // A panic outside any key's reconcile is passed on, and ends the process.
        tokio::join!(futures::future::join_all(inline), tasks.join_all());
        Ok(())
    }
}

fn identity(flags: &Flags) -> String {
    flags.leader_elect_identity.clone().unwrap_or_else(default_identity)
}

pub(crate) fn default_identity() -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    format!("{}_{}", host.trim(), uuid::Uuid::new_v4())
}

fn settings(flags: &Flags) -> Result<Settings, Error> {
    if flags.node_monitor_period.is_zero() {
        return Err(Error::Flags("--node-monitor-period must be greater than 0".to_owned()));
    }
    if flags.allocate_node_cidrs && flags.cluster_cidr.is_none() {
        return Err(Error::Flags("--allocate-node-cidrs requires --cluster-cidr".to_owned()));
    }

    let mask = |range: ipnet::IpNet| {
        if range.addr().is_ipv4() { flags.node_cidr_mask_size_ipv4 } else { flags.node_cidr_mask_size_ipv6 }
    };
    let mut ranges = flags.cluster_cidr.into_iter().chain(flags.secondary.cluster_cidr);
    if flags.allocate_node_cidrs
        && let Some(range) = ranges.find(|range| range.subnets(mask(*range)).is_err())
    {
        let flag = if range.addr().is_ipv4() { "--node-cidr-mask-size-ipv4" } else { "--node-cidr-mask-size-ipv6" };
        return Err(Error::Flags(format!("{flag}: /{} does not fit into --cluster-cidr {range}", mask(range))));
    }

    if !matches!(flags.cloud_provider.as_str(), "none" | "external" | "bare") {
        return Err(Error::Flags(format!(
            "--cloud-provider: unknown provider {:?}; use none, external or bare",
            flags.cloud_provider
        )));
    }

    let bare = flags.cloud_provider == "bare";
    Ok(Settings {
        root_ca: flags.root_ca_file.as_deref().map(read).transpose()?.map(Arc::from),
        fills_tokens: flags.service_account_private_key_file.is_some(),
        signs: flags.cluster_signing_cert_file.is_some(),
        signing_validity_max: flags.cluster_signing_duration,
        reserved: reserved(flags)?,
        node_grace: flags.node_monitor_grace_period,
        node_startup_grace: flags.node_startup_grace_period,
        node_monitor_period: flags.node_monitor_period,
        eviction_limits: EvictionLimits {
            rate: flags.node_eviction_rate,
            secondary_rate: flags.secondary_node_eviction_rate,
            large_zone_nodes: flags.large_cluster_size_threshold,
            unhealthy_fraction: flags.unhealthy_zone_threshold,
        },
        legacy_token_clean_up_period: flags.legacy_service_account_token_clean_up_period,
        cluster_cidr: if flags.allocate_node_cidrs { flags.cluster_cidr } else { None },
        service_cidr: flags.service_cluster_ip_range,
        node_mask: flags.cluster_cidr.map_or(flags.node_cidr_mask_size_ipv4, mask),
        secondary_cidr: flags.secondary.cluster_cidr.map(|range| (range, mask(range))),
        cluster_dns: flags.cluster_dns,
        local_volumes: flags.local_volumes,
        volume_deletion_delay: flags.csi_volume_deletion_delay,
        terminated_pods_max: flags.terminated_pod_gc_threshold,
        load_balancer_cidr: if bare { flags.load_balancer_cidr } else { None },
        cloud: bare,
    })
}

fn reserved(flags: &Flags) -> Result<csr::Reserved, Error> {
    let ranges = [
        flags.cluster_cidr,
        flags.service_cluster_ip_range,
        flags.secondary.cluster_cidr,
        flags.secondary.service_cluster_ip_range,
    ];
    let ranges = ranges.into_iter().flatten().collect();
    let mut reserved = csr::Reserved { ranges, ..csr::Reserved::default() };

    if let Some(path) = &flags.apiserver_cert_file {
        let invalid = |error| Error::Flags(format!("--apiserver-cert-file: {}: {error}", path.display()));
        (reserved.api_server_names, reserved.api_server_addresses) =
            controllers::certificates::certificate_names(&read(path)?).map_err(invalid)?;
    }
    Ok(reserved)
}

fn authority(flags: &Flags) -> Result<Option<Arc<Authority>>, Error> {
    match (&flags.cluster_signing_cert_file, &flags.cluster_signing_key_file) {
        (Some(certificate), Some(key)) => Ok(Some(Arc::new(Authority::load(certificate, key)?))),
        (None, None) => Ok(None),
        _ => Err(Error::Flags(
            "--cluster-signing-cert-file and --cluster-signing-key-file must be set together".to_owned(),
        )),
    }
}

fn read(path: &Path) -> Result<String, Error> {
    std::fs::read_to_string(path).map_err(|source| Error::File { path: path.to_owned(), source })
}
