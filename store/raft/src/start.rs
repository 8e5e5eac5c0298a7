//! Startup: from a configuration to a running member.
//!
//! The identity file comes first. An `Active` member ignores the initial cluster flags, and a `Removed` one does not
//! start. A `Waiting` or new one takes its identity from the flags or from the cluster that it joins. Then the log and
//! the keyspace are opened. A truncated log, a missing vote or data without an identity file stops the start, because
//! the member could contradict what it has acknowledged. `--force-new-cluster` is applied before Raft runs. Bootstrap
//! continues in the background, so a started member may have no leader yet.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64},
    },
    time::Duration,
};

use futures::{FutureExt as _, future::BoxFuture};
use openraft::Raft;
use parking_lot::Mutex;
use tokio::{
    runtime::{Builder, Handle, Runtime},
    sync::{Notify, watch},
};
use tokio_util::sync::CancellationToken;
use xebec_store_core::ReadView;
use xebec_store_disk::{Keyspace, Options};
use xebec_store_log::{Durations, Log, LogOptions, make_dirs};

use crate::{
    blocking::blocking,
    cluster::{
        exit_signal::{ExitSignal, REMOVED},
        identity::{Identity, MemberMetadata, Stage, cluster_id, member_dir, member_id},
        members::ClusterMembers,
        metadata_file::MemberMetadataFile,
        reconfiguration::ReconfigurationLimits,
    },
    components::Components,
    error::StartError,
    member::Member,
    membership::{
        bootstrap::{Joined, find_cluster},
        force_new_cluster,
    },
    metrics::counts::Counts,
    network::Network,
    node::{
        leader_contact::LeaderContact,
        raft_node::{NodeState, RaftNode},
    },
    raft_config::raft_config,
    state::{
        feed::Feed,
        lessor::Lessor,
        machine::{Machine, StateMachine},
    },
    storage::{
        delete_scheduler::DeleteScheduler,
        disk_space::SpaceWaiters,
        env::StorageEnv,
        log_dir::{LOG_DIR, find_log, holds_anything},
        log_end::LogEnd,
        log_store::{LogStore, StoredEntry},
        permissions::restrict_permissions,
        reserve::{Reserve, ReservedFiles},
    },
    timing::ElectionTimer,
    transport::{channel::Dialer, peers::Peers},
    types::{MemberId, MemberNode},
    write::queue::Proposals,
};

/// Default heartbeat interval in milliseconds: a fifth of the election timeout, the longest that etcd's rule allows.
pub const HEARTBEAT_MILLIS_DEFAULT: u64 = 80;
/// Default election timeout in milliseconds. The timeout in effect is longer while links or CPUs are slow.
pub const ELECTION_MILLIS_DEFAULT: u64 = 400;
/// The keyspace's directory inside the member's.
pub(crate) const KEYSPACE_DIR: &str = "keyspace";
/// The directory for temporary copies of the keyspace, which each start removes.
pub(crate) const SNAPSHOTS_DIR: &str = "snapshots";
/// Maximum worker threads of Raft's runtime. With two, one can send heartbeats while the other is busy.
const RAFT_THREADS_MAX: usize = 2;
/// Maximum blocking threads of Raft's runtime.
const BLOCKING_THREADS_MAX: usize = 16;

/// The configuration of a member.
#[derive(Clone)]
pub struct MemberConfig {
    /// This member's name.
    pub name: String,
    /// Its data directory.
    pub data_dir: PathBuf,
    /// The initial members with their peer URLs, including this one.
    pub initial_cluster: BTreeMap<String, Vec<String>>,
    /// Whether to bootstrap a cluster of these members, as opposed to joining one.
    pub is_new_cluster: bool,
    /// Whether to remove all other members (etcd `--force-new-cluster`). Of consecutive starts with it, only the first
    /// does.
    pub force_new_cluster: bool,
    /// The limits on membership changes.
    pub limits: ReconfigurationLimits,
    /// The initial cluster token, which goes into the IDs.
    pub token: String,
    /// Heartbeat interval in milliseconds.
    pub heartbeat_millis: u64,
    /// Election timeout in milliseconds.
    pub election_millis: u64,
    /// Opens channels to the other members.
    pub dialer: Dialer,
}

/// Starts a member: opens and checks its data, and joins its peers.
///
/// # Errors
/// See [`StartError`].
pub fn start(config: MemberConfig) -> BoxFuture<'static, Result<Member, StartError>> {
    // Boxed, so that the future is compiled here once and not in every caller.
    start_on_own_runtime(config).boxed()
}

/// Starts the member on a dedicated runtime.
async fn start_on_own_runtime(config: MemberConfig) -> Result<Member, StartError> {
    let runtime = Builder::new_multi_thread()
        .worker_threads(raft_threads())
        .max_blocking_threads(BLOCKING_THREADS_MAX)
        .thread_name("raft")
        .enable_all()
        .build()
        .map_err(|error| StartError::Raft(error.to_string()))?;
    let handle = runtime.handle().clone();

    let reserve = Reserve::of(&config.data_dir);
    let reserve_handle = reserve.clone();
    let data_dir = config.data_dir.clone();
    let prepared = blocking(move || {
        restrict_permissions(&data_dir);
        reserve_handle.free_space_to_start()
    });
    match prepared.await {
        Ok(Ok(())) => {}
        // Not fatal: opening the data reports a more specific error.
        Ok(Err(error)) => tracing::warn!(%error, "failed to free disk space for startup"),
        Err(error) => tracing::warn!(%error, "failed to free disk space for startup"),
    }

    let storage_env = StorageEnv::on_disk(reserve.disk_bytes());
    let delete_scheduler = DeleteScheduler::start().map_err(|error| StartError::Raft(error.to_string()))?;
    let storage_env = StorageEnv {
        log_files: Arc::new(ReservedFiles::new(reserve.clone(), delete_scheduler.clone())),
        replaced_tables: Some(Arc::new(delete_scheduler)),
        room: Arc::new(reserve),
        ..storage_env
    };

    let started = handle.spawn(start_on(config, storage_env, Handle::current(), RuntimeGuard(Some(runtime)))).await;
    started.map_err(|error| StartError::Raft(error.to_string()))?
}

/// With one or two cores, a second thread costs more in context switches than it gains: puts are a sixth faster without
/// it.
fn raft_threads() -> usize {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    (cores / 2).clamp(1, RAFT_THREADS_MAX)
}

/// Like [`start`], but on the current runtime and with this storage environment. For the simulator.
///
/// # Errors
/// See [`StartError`].
pub fn start_here(config: MemberConfig, storage_env: StorageEnv) -> BoxFuture<'static, Result<Member, StartError>> {
    // Boxed, so that the future is compiled here once and not in every caller.
    async { start_on(config, storage_env, Handle::current(), RuntimeGuard(None)).await }.boxed()
}

/// Shuts a runtime down without waiting if the start fails halfway.
struct RuntimeGuard(Option<Runtime>);

impl Drop for RuntimeGuard {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

async fn start_on(
    config: MemberConfig,
    storage_env: StorageEnv,
    callers: Handle,
    mut runtime: RuntimeGuard,
) -> Result<Member, StartError> {
    let handle = Handle::current();
    let dir = member_dir(&config.data_dir);
    let (metadata, first_members) = load_metadata(&config, &dir).await?;
    let Identity { member, cluster } = metadata.identity;
    let opening = dir.clone();
    let stop = CancellationToken::new();
    let stop_waiting = stop.clone();
    let opened = blocking(move || open(&opening, metadata.identity, storage_env, stop_waiting));
    let machine = opened.await.map_err(|error| StartError::Raft(error.to_string()))??;
    let machine = Arc::new(machine);
    let metadata = force_new_cluster::apply_flag(config.force_new_cluster, &machine, &dir, metadata).await?;

    let raft_config = raft_config(&config)?;
    let exit_signal = Arc::new(ExitSignal::new());
    let peers = Arc::new(Peers::new(
        metadata.identity,
        config.dialer.clone(),
        handle.clone(),
        machine.cluster_members.subscribe(),
        exit_signal.clone(),
    ));
    let proposals = Arc::new(Proposals::default());
    let timer = Arc::new(ElectionTimer::new(
        Duration::from_millis(config.election_millis),
        Duration::from_millis(config.heartbeat_millis),
    ));
    let leader_contact = Arc::new(LeaderContact::new(timer.clone()));
    let network = Network {
        peers: peers.clone(),
        proposals: proposals.clone(),
        machine: machine.clone(),
        timer: timer.clone(),
        leader_contact: leader_contact.clone(),
    };
    let raft = Raft::build(
        member,
        Arc::new(raft_config),
        network,
        LogStore::new(machine.log.clone(), timer.clone()),
        StateMachine(machine.clone()),
    )
    .await
    .map_err(|error| StartError::Raft(error.to_string()))?;
    let node = RaftNode(Arc::new(NodeState {
        id: member,
        cluster_id: cluster,
        raft: raft.clone(),
        machine,
        peers,
        leader_contact,
        timer,
        syncs: Mutex::default(),
        leaders: watch::Sender::new(None),
        callers,
        handle,
        runtime: Mutex::new(runtime.0.take()),
        stop,
    }));
    let metadata_file = Arc::new(MemberMetadataFile::new(dir, metadata));
    let (components, renewals) =
        Components::new(node, proposals, metadata_file, exit_signal, first_members, config.limits);
    components.node.open_for_snapshots();
    raft.run();
    components.spawn_tasks(renewals, config.is_new_cluster);
    Ok(Member(Arc::new(components)))
}

/// This member's metadata: from the data directory if it was bootstrapped, otherwise from the flags or the cluster to
/// join. Also returns the initial members.
async fn load_metadata(
    config: &MemberConfig,
    dir: &Path,
) -> Result<(MemberMetadata, BTreeMap<MemberId, MemberNode>), StartError> {
    let found = MemberMetadata::read(dir)?;
    match found.as_ref().map(|metadata| metadata.stage) {
        Some(Stage::Active) => return Ok((found.expect("it was just matched"), BTreeMap::new())),
        Some(Stage::Removed) => return Err(StartError::Config(REMOVED.to_owned())),
        Some(Stage::Waiting) | None => {}
    }

    let joined = if config.is_new_cluster {
        initial_members(config)?
    } else {
        find_cluster(&config.dialer, &config.name, &config.initial_cluster).await?
    };
    let others = joined.members.iter().filter(|(id, _)| **id != joined.identity.member);
    let first_peers: Vec<Vec<String>> = others.map(|(_, node)| node.peer_urls.clone()).collect();

    let metadata = match found {
        Some(metadata) => {
            metadata.check(dir, joined.identity)?;
            let now = MemberMetadata { first_peers, ..metadata.clone() };
            if now != metadata {
                now.write(dir)?;
            }
            now
        }
        None => {
            for part in [LOG_DIR, KEYSPACE_DIR].map(|part| dir.join(part)) {
                if holds_anything(&part) {
                    // The log may be on another disk, and have been overlooked when the rest was deleted.
                    let part = fs::canonicalize(&part).unwrap_or(part);
                    let reason = format!("the file is missing, but {} is not empty", part.display());
                    return Err(StartError::File { path: dir.join("identity"), reason });
                }
            }

            let metadata = MemberMetadata { first_peers, ..MemberMetadata::new(joined.identity) };
            metadata.write(dir)?;
            metadata
        }
    };

    Ok((metadata, joined.members))
}

/// The initial members according to the flags.
fn initial_members(config: &MemberConfig) -> Result<Joined, StartError> {
    let node = |name: &String, urls: &[String]| {
        let mut peer_urls = urls.to_vec();
        peer_urls.sort();
        MemberNode { name: name.clone(), peer_urls, is_voter_to_be: false }
    };
    let members: BTreeMap<MemberId, MemberNode> =
        config.initial_cluster.iter().map(|(name, urls)| (member_id(urls, &config.token), node(name, urls))).collect();
    let own = config.initial_cluster.get(&config.name).map(|urls| member_id(urls, &config.token));
    let member = own.ok_or_else(|| StartError::Config(format!("{} is not in --initial-cluster", config.name)))?;
    let cluster = cluster_id(&members.keys().copied().collect::<Vec<_>>());
    Ok(Joined { identity: Identity { member, cluster }, members })
}

/// Opens the log and the keyspace, and checks that they are consistent.
fn open(
    dir: &Path,
    identity: Identity,
    storage_env: StorageEnv,
    stop: CancellationToken,
) -> Result<Machine, StartError> {
    let file = |path: &Path| {
        let path = path.to_path_buf();
        move |error: std::io::Error| StartError::File { path, reason: error.to_string() }
    };

    make_dirs(dir).map_err(file(dir))?;
    find_log(dir)?;
    let log_dir = dir.join(LOG_DIR);
    let StorageEnv { log_files, retention, compacts_inline, table_bytes_max, replaced_tables, room } = storage_env;
    let log_options = LogOptions {
        dir: log_dir.clone(),
        segment_bytes_max: retention.segment_bytes_max,
        cache_bytes_max: retention.log_cache_bytes_max,
    };
    let log: Log<StoredEntry> = Log::open_in(log_files, log_options)?;

    // The log's lock is held, so no other process uses this directory.
    let snapshots_dir = dir.join(SNAPSHOTS_DIR);
    if snapshots_dir.exists() {
        fs::remove_dir_all(&snapshots_dir).map_err(file(&snapshots_dir))?;
    }

    let options = Options {
        cluster_id: identity.cluster,
        compacts_inline,
        table_bytes_max,
        replaced_tables,
        ..Options::default()
    };
    let keyspace = Keyspace::open(&dir.join(KEYSPACE_DIR), options)?;

    let view = keyspace.view();
    let applied = view.position().map_or(0, |position| position.index);
    let last = log.last_index().unwrap_or(0);
    let kept = keyspace.log_kept()?;
    let end = LogEnd { last, floor: log.floor(), has_vote: log.vote().is_some(), kept, applied };
    if end.is_cut() {
        return Err(StartError::LogTooShort { log_dir, last, applied });
    }
    if end.lacks_vote() {
        return Err(StartError::VoteMissing { log_dir });
    }

    let feed = Feed::new(retention.events, view.current_revision(), applied);
    let cluster_members = ClusterMembers::read(&view)
        .map_err(|error| StartError::File { path: dir.join(KEYSPACE_DIR), reason: error.to_string() })?;
    drop(view);

    Ok(Machine {
        cluster_members: watch::Sender::new(Arc::new(cluster_members)),
        keyspace: Arc::new(keyspace),
        log,
        feed: Arc::new(feed),
        leases: Arc::new(Lessor::new()),
        retention,
        snapshots_dir,
        running: AtomicBool::new(false),
        compacted: Notify::new(),
        log_grown: Notify::new(),
        applied_entries: AtomicU64::new(0),
        applied_bytes: AtomicU64::new(0),
        snapshot_number: AtomicU64::new(0),
        commits: Durations::of_disk(),
        committing_since: Mutex::default(),
        counts: Counts::default(),
        space_waiters: SpaceWaiters::new(room, stop),
    })
}
