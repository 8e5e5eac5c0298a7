//! From a configuration to a running member.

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
use openraft::{Config, Raft, SnapshotPolicy};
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
    transport::{channel::Dialer, peers::Peers},
    types::{MemberId, MemberNode},
    write::queue::Proposals,
};

/// Milliseconds between heartbeats, unless told otherwise: a fifth of the election timeout, as rare as etcd's rule allows.
/// openraft wakes up five times as often on every member, which is most of what an idle store does.
pub const HEARTBEAT_MILLIS_DEFAULT: u64 = 80;
/// Milliseconds of silence after which a follower stands for election, unless told otherwise.
pub const ELECTION_MILLIS_DEFAULT: u64 = 400;
/// The keyspace's directory in a member's.
const KEYSPACE_DIR: &str = "keyspace";
/// Threads of Raft's runtime, where there are cores for them. One may be busy while the other sends heartbeats.
const RAFT_THREADS_MAX: usize = 2;
/// Threads of Raft's runtime that may block on disks.
const BLOCKING_THREADS_MAX: usize = 16;
/// Entries sent to a follower in one message.
const ENTRIES_PER_MESSAGE_MAX: u64 = 64;

/// What a member needs to know to start.
#[derive(Clone)]
pub struct MemberConfig {
    /// This member's name.
    pub name: String,
    /// Its data directory.
    pub data_dir: PathBuf,
    /// The cluster's first members with their peer URLs, this one among them.
    pub initial_cluster: BTreeMap<String, Vec<String>>,
    /// Whether this cluster begins with these members, as opposed to one that is joined.
    pub is_new_cluster: bool,
    /// Whether this member is to go on alone: all others are removed (etcd `--force-new-cluster`). Of several starts in
    /// a row that ask for it only the first does it.
    pub force_new_cluster: bool,
    /// What membership changes are refused.
    pub limits: ReconfigurationLimits,
    /// Distinguishes clusters of equal members.
    pub token: String,
    /// Milliseconds between heartbeats.
    pub heartbeat_millis: u64,
    /// Milliseconds of silence after which a follower stands for election.
    pub election_millis: u64,
    /// Opens channels to the other members.
    pub dialer: Dialer,
}

/// Starts a member: opens its data, refuses what is damaged, and joins its peers.
///
/// # Errors
/// See [`StartError`].
pub fn start(config: MemberConfig) -> BoxFuture<'static, Result<Member, StartError>> {
    // Boxed: compiled here once, and not into every program that waits for it.
    start_on_own_runtime(config).boxed()
}

/// On a runtime of its own.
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
    let (reserve_handle, data_dir) = (reserve.clone(), config.data_dir.clone());
    let prepared = blocking(move || {
        restrict_permissions(&data_dir);
        reserve_handle.free_space_to_start()
    });
    match prepared.await {
        Ok(Ok(())) => {}
        // What comes next says better what does not work.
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

/// On one or two cores a second thread costs more in switches than it gives: puts rose by a sixth without it.
fn raft_threads() -> usize {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    (cores / 2).clamp(1, RAFT_THREADS_MAX)
}

/// As [`start`], but on the runtime that is running, in these surroundings: for simulations.
///
/// # Errors
/// See [`StartError`].
pub fn start_here(config: MemberConfig, storage_env: StorageEnv) -> BoxFuture<'static, Result<Member, StartError>> {
    // Boxed: compiled here once, and not into every program that waits for it.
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
    let raft = Raft::build(
        member,
        Arc::new(raft_config),
        Network { peers: peers.clone(), proposals: proposals.clone(), machine: machine.clone() },
        LogStore::new(machine.log.clone()),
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
        leader_contact: LeaderContact::new(),
        election_timeout: Duration::from_millis(config.election_millis),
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

/// Who this member is: what its data directory says, if it has ever taken part; else what the flags or the cluster to
/// join say, with the other first members.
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
                    // The log may lie elsewhere, and be what was forgotten when everything else was removed.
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

/// The first members as the flags have them.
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

fn raft_config(config: &MemberConfig) -> Result<Config, StartError> {
    // openraft waits for the leader's lease (the larger number) and then for a random time between the two: together
    // the election timeout, and a quarter more at worst.
    let election_timeout_max = config.election_millis * 5 / 8;
    let election_timeout_min = config.election_millis * 3 / 8;
    Config {
        cluster_name: config.token.clone(),
        heartbeat_interval: config.heartbeat_millis,
        election_timeout_min,
        election_timeout_max,
        enable_pre_vote: Some(true),
        // A restarted leader may lag behind what it had applied: it has to win an election first.
        enable_leader_restore: Some(false),
        snapshot_policy: SnapshotPolicy::Never,
        // How much log is worth keeping is a matter of bytes: see `Member::purge_log`.
        max_in_snapshot_log_to_keep: u64::MAX,
        max_payload_entries: ENTRIES_PER_MESSAGE_MAX,
        // A snapshot is sent only to those whose entries are purged.
        replication_lag_threshold: u64::MAX,
        install_snapshot_timeout: 600_000,
        backoff: "50ms 100ms 200ms ...500ms".to_owned(),
        ..Config::default()
    }
    .validate()
    .map_err(|error| {
        StartError::Config(format!(
            "--heartbeat-interval {} and --election-timeout {} are incompatible: {error}",
            config.heartbeat_millis, config.election_millis
        ))
    })
}

/// Opens what is on disk and checks that the parts belong together.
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
    // The log is locked now: nobody else makes snapshots here.
    let snapshots_dir = dir.join("snapshots");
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
