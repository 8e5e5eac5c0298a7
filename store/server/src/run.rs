//! Startup: from flags to a serving member.

use std::{env, io, os::unix::process::CommandExt as _, process::Command, sync::Arc, time::Duration};

use axum::Router;
use futures::{FutureExt as _, future::BoxFuture};
use rustls::ServerConfig;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use xebec_proto::{
    etcdserverpb::{
        auth_server::AuthServer, cluster_server::ClusterServer, kv_server::KvServer, lease_server::LeaseServer,
        maintenance_server::MaintenanceServer,
    },
    grpc::health::v1::health_server::HealthServer,
    v3electionpb::election_server::ElectionServer,
    v3lockpb::lock_server::LockServer,
    xebec::batch::v1::batch_server::BatchServer,
};
use xebec_store_raft::{Member, PeerService, StartError, start};

use crate::{
    Flags,
    auth::{self, AuthService, Authenticator},
    background,
    cluster::ClusterService,
    concurrency::{ElectionService, LockService},
    context::{Context, Limits},
    discovery,
    endpoint::{Endpoint, Port, Purpose, bind},
    fast_path::ConnectionService,
    initial,
    kv::KvService,
    learner,
    lease::LeaseService,
    listen::{self, ConnectionLimits, Service},
    maintenance::{HealthService, MaintenanceService},
    metrics,
    mux::Mux,
    operate::{self, OperateError},
    peer_dialer, systemd, tls,
    watch::WatchService,
    watch_wire::WatchServer,
};

/// Allowance above `--max-request-bytes` before a message is rejected unread (etcd `grpcOverheadBytes`).
pub(crate) const GRPC_OVERHEAD_BYTES: usize = 512 * 1024;

/// Why a store member could not start or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A flag is invalid.
    #[error("{0}")]
    Flag(String),
    /// A port could not be bound.
    #[error("failed to listen on {address}: {source}")]
    Listen {
        /// The address.
        address: String,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// Certificates cannot be used.
    #[error("certificates: {0}")]
    Certificates(#[from] xebec_pki::Error),
    /// The data directory is etcd's and cannot be converted.
    #[error("{0}")]
    Adopt(String),
    /// Discovery of the initial members failed.
    #[error("discovery: {0}")]
    Discovery(String),
    /// The member cannot start on its data.
    #[error(transparent)]
    Start(#[from] StartError),
    /// Raft stopped on a fatal error; the log has details.
    #[error("the member has stopped: {0}")]
    Stopped(String),
    /// RocksDB still rejects writes although disk space has returned. Only a restart recovers from that.
    #[error("the member has stopped and must be restarted: {0}")]
    Stuck(String),
}

/// Whether this is [`Error::Stuck`], directly or inside an [`OperateError`].
#[must_use]
pub fn is_stuck(error: &(dyn std::error::Error + 'static)) -> bool {
    let ended = match error.downcast_ref() {
        Some(OperateError::Run(ended)) => Some(ended),
        _ => error.downcast_ref(),
    };
    matches!(ended, Some(Error::Stuck(_)))
}

/// Replaces this process with a new one that has the same command line; returns only on failure. Not every member has a
/// supervisor, and a briefly full disk must not cost the cluster a member.
///
/// `--force-new-cluster` stays on the command line, and the data directory records that it is spent. Dropping the flag
/// would reset that record, and the next start with the original command line would remove every member added since.
pub fn reexec() -> io::Error {
    match env::current_exe() {
        Ok(program) => Command::new(program).args(env::args_os().skip(1)).exec(),
        Err(error) => error,
    }
}

/// Runs a member until `stop`.
///
/// # Errors
/// Any failure that keeps the member from serving. Corrupt data is reported, never reset.
pub fn run(flags: Flags, stop: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
    // Boxed, so that the future is compiled here once and not in every caller.
    run_until(flags, stop).boxed()
}

async fn run_until(flags: Flags, stop: CancellationToken) -> Result<(), Error> {
    listen::raise_files_limit();

    let flags = match &flags.config_file {
        Some(path) => crate::flags::read_config_file(path).map_err(Error::Flag)?,
        None => flags,
    };
    crate::flags::check(&flags).map_err(Error::Flag)?;
    let is_discovered = flags.membership.discovery.is_asked(&flags)?;

    let client_tls = tls::for_clients(&flags)?;
    let peer_tls = tls::for_peers(&flags)?;
    let client_endpoints = endpoints(&flags.listen_client_urls)?;
    let peer_endpoints = endpoints(&flags.listen_peer_urls)?;
    let authenticator = Arc::new(Authenticator::new(&flags)?);

    // Bind first: a member that cannot serve should not campaign.
    let client_ports = bind(&client_endpoints, Purpose::Clients, client_tls.as_ref()).await?;
    let http_ports =
        bind(&endpoints(&flags.http.listen_client_http_urls)?, Purpose::Clients, client_tls.as_ref()).await?;
    let metrics_ports =
        bind(&endpoints(&flags.http.listen_metrics_urls)?, Purpose::Metrics, client_tls.as_ref()).await?;
    let client_ports = ClientPorts { client: client_ports, http: http_ports, metrics: metrics_ports };

    let data_dir = flags.data_dir();
    let wal_dir = flags.wal_dir.clone();
    let alone = flags.membership.force_new_cluster;
    let adopted = operate::blocking(move || operate::adopt(&data_dir, wal_dir.as_deref(), alone)).await;
    adopted.map_err(|error| Error::Adopt(error.to_string()))?;

    let flags = match is_discovered {
        false => flags,
        true => tokio::select! {
            resolved = discovery::resolve(flags) => resolved?,
            () = stop.cancelled() => return Ok(()),
        },
    };

    let member = start(initial::member_config(&flags, peer_dialer::dialer(&flags)?)?).await?;
    let served = match background::initial_check(&member, &flags).await {
        Ok(()) => serve(&flags, &member, authenticator, client_ports, &peer_endpoints, peer_tls.as_ref(), &stop).await,
        Err(error) => Err(error),
    };

    if served.is_ok() {
        tokio::select! {
            () = stop.cancelled() => {}
            () = member.stopped().cancelled() => {}
        }
    }

    let failed = member.status().failed;
    let is_stuck = member.is_stuck();
    member.stop().await;

    let clients = served?;
    // Let clients receive their final status. Dropping the runtime first would reset the streams, which etcd's client
    // treats as a cancellation: it would abandon its watches instead of resuming them elsewhere.
    clients.join_all().await;

    match failed {
        Some(reason) if !stop.is_cancelled() => {
            Err(if is_stuck { Error::Stuck(reason) } else { Error::Stopped(reason) })
        }
        _ => Ok(()),
    }
}

/// The ports that clients use.
struct ClientPorts {
    client: Vec<Port>,
    http: Vec<Port>,
    metrics: Vec<Port>,
}

/// Serves the peer and client ports and publishes the member. Returns the client listeners' tasks, which finish once
/// their connections have drained after the stop.
async fn serve(
    flags: &Flags,
    member: &Member,
    authenticator: Arc<Authenticator>,
    client_ports: ClientPorts,
    peer_endpoints: &[Endpoint],
    peer_tls: Option<&Arc<ServerConfig>>,
    stop: &CancellationToken,
) -> Result<JoinSet<()>, Error> {
    let router = PeerService::routes(member).into_axum_router();
    // On Raft's runtime: heartbeats must not wait for clients.
    let endpoints = peer_endpoints.to_vec();
    let tls = peer_tls.cloned();
    let bound = member.raft_runtime().spawn(async move { bind(&endpoints, Purpose::Peers, tls.as_ref()).await });
    for port in bound.await.map_err(|error| Error::Stopped(error.to_string()))?? {
        let limits = ConnectionLimits::default();
        let plain = router.clone().into();
        let encrypted = router.clone().into();
        let checks_origin = !flags.tls.peer_skip_client_san_verification;
        let service = Service { kind: "peer", plain, encrypted, limits, checks_origin };
        member.raft_runtime().spawn(listen::serve(port, service, member.stopped().clone()));
    }

    let context = Context::new(member.clone(), limits(flags), authenticator);
    tokio::spawn(metrics::follow_leaders(context.clone()));
    background::spawn(&context, flags);
    tokio::spawn(auth::expire_tokens(member.clone()));

    let mux = Mux::new(context.clone(), flags.http.clone(), client_router(&context));
    let clients = serve_clients(&mux, ConnectionLimits::of(&flags.connections), client_ports);
    tokio::spawn(announce(member.clone(), flags.clone(), stop.clone()));

    tracing::info!(
        member = format!("{:x}", member.id()),
        cluster = format!("{:x}", member.cluster_id()),
        clients = ?flags.listen_client_urls,
        peers = ?flags.listen_peer_urls,
        "store member started"
    );
    Ok(clients)
}

/// Publishes this member's attributes, then signals readiness.
async fn announce(member: Member, flags: Flags, stop: CancellationToken) {
    tokio::select! {
        () = member.publish(&flags.name, &flags.advertise_client_urls) => {}
        () = stop.cancelled() => {}
    }
    if !stop.is_cancelled() && !member.stopped().is_cancelled() {
        // etcd's log text (`server/embed/serve.go`), which scripts wait for.
        tracing::info!(name = flags.name, clients = ?flags.listen_client_urls, "ready to serve client requests");
        systemd::notify_ready();
    }
}

/// The limits that the flags set.
pub(crate) fn limits(flags: &Flags) -> Limits {
    Limits {
        request_bytes_max: flags.max_request_bytes,
        txn_ops_max: flags.max_txn_ops,
        quota_bytes: flags.quota_backend_bytes,
        heartbeat_interval: Duration::from_millis(flags.heartbeat_interval),
        election_timeout: Duration::from_millis(flags.election_timeout),
        progress_interval: flags.progress_interval(),
        response_bytes_max: flags.max_response_bytes_in_flight,
        extensive_metrics: flags.http.metrics == "extensive",
    }
}

/// The gRPC services for clients.
pub(crate) fn client_router(context: &Context) -> Router {
    // The interceptor enforces the message size with etcd's error: see `message_limit`.
    let none = usize::MAX;
    tonic::service::Routes::new(KvServer::new(KvService(context.clone())).max_decoding_message_size(none))
        .add_service(BatchServer::new(KvService(context.clone())).max_decoding_message_size(none))
        .add_service(WatchServer(WatchService(context.clone())))
        .add_service(LeaseServer::new(LeaseService(context.clone())).max_decoding_message_size(none))
        .add_service(AuthServer::new(AuthService(context.clone())).max_decoding_message_size(none))
        .add_service(ClusterServer::new(ClusterService(context.clone())).max_decoding_message_size(none))
        .add_service(MaintenanceServer::new(MaintenanceService(context.clone())).max_decoding_message_size(none))
        .add_service(LockServer::new(LockService(context.clone())).max_decoding_message_size(none))
        .add_service(ElectionServer::new(ElectionService(context.clone())).max_decoding_message_size(none))
        .add_service(HealthServer::new(HealthService(context.clone())).max_decoding_message_size(none))
        .into_axum_router()
        .layer(axum::middleware::from_fn_with_state(context.member.clone(), learner::refuse))
}

/// Serves each client port in its own task until the member stops.
fn serve_clients(mux: &Mux, limits: ConnectionLimits, ports: ClientPorts) -> JoinSet<()> {
    let mut serving = JoinSet::new();
    let separate = !ports.http.is_empty();
    let mut serve = |port: Port, plain: ConnectionService, encrypted: ConnectionService| {
        let service = Service { kind: "client", plain, encrypted, limits, checks_origin: false };
        serving.spawn(listen::serve(port, service, mux.stopped().clone()));
    };

    for port in ports.client {
        match separate {
            true => serve(port, mux.grpc_service(), mux.grpc_service()),
            false => serve(port, mux.service(false), mux.service(true)),
        }
    }
    for port in ports.http {
        serve(port, mux.http(false).into(), mux.http(true).into());
    }
    for port in ports.metrics {
        serve(port, mux.metrics().into(), mux.metrics().into());
    }

    serving
}

fn endpoints(urls: &[String]) -> Result<Vec<Endpoint>, Error> {
    urls.iter().map(|url| Endpoint::parse(url)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stuck_member_is_recognized_through_the_command_that_ran_it() {
        let stuck = || Error::Stuck("no space".to_owned());
        assert!(is_stuck(&stuck()) && is_stuck(&OperateError::Run(stuck())));
        assert!(!is_stuck(&Error::Stopped("no space".to_owned())) && !is_stuck(&io::Error::other(stuck())));
    }
}
