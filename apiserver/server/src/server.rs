//! Starting and stopping.

use crate::Error;
use crate::admission::{Chain, read_pod_security};
use crate::aggregation::{Aggregator, follow_api_services};
use crate::app::{App, Settings};
use crate::audit::Auditor;
use crate::authn::{Authenticator, AuthenticatorConfig, ClientCas, TokenKeysConfig};
use crate::authz::Authorizer;
use crate::bootstrapped::Bootstrapped;
use crate::cache::Caches;
use crate::cluster_version::ClusterVersion;
use crate::conversion::Converter;
use crate::egress::Egress;
use crate::encryption::{Encryption, KeyLayout};
use crate::filters::Fairness;
use crate::filters::traces::read_tracing_config;
use crate::flags::{EndpointReconciler, Flags};
use crate::handlers::start_projection;
use crate::http::{BodyBudget, Metrics, bind, serve};
use crate::journal::{Journal, Recorder};
use crate::metrics_api::Summaries;
use crate::nonresource::Pages;
use crate::objects::{Objects, WebhookConverter};
use crate::post_start::{self, Bootstrap, MasterEndpoints};
use crate::proxy::NodeStreams;
use crate::registry::Registry;
use crate::router::Router;
use crate::services::Allocator;
use crate::storage::Pipeline;
use crate::store::{Store, StoreConfig};
use crate::store_health::StoreHealth;
use futures::{FutureExt as _, future::BoxFuture};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use xebec_apiserver_core::admission::PodSecurity;
use xebec_journal_core::Keys;
use xebec_pki::ClientTls;

/// Time that background work may take to end after the last request.
const BACKGROUND_GRACE: Duration = Duration::from_secs(2);

/// Serves until `stop`.
///
/// # Errors
/// Flags, files or the port cannot be used. An absent store is no error: the server starts and is not ready.
pub fn run(flags: Flags, stop: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
    let address = SocketAddr::new(flags.bind_address, flags.secure_port);
    Box::pin(async move {
        let listener = bind(address).await.map_err(|source| Error::Listen { address, source })?;
        run_on(flags, listener, stop).await
    })
}

/// Serves on a listener that is open already.
///
/// # Errors
/// As [`run`].
pub fn run_on(flags: Flags, listener: TcpListener, stop: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
    // Boxed: compiled here once, and not into every program that waits for it.
    serve_on(flags, listener, stop).boxed()
}

impl Flags {
    /// Reads the flags and their files as a start does, without listening or connecting. It needs a tokio runtime.
    ///
    /// # Errors
    /// Flags or files cannot be used.
    pub fn check(&self) -> Result<(), Error> {
        let stopped = CancellationToken::new();
        stopped.cancel();

        let router = build(self, self.secure_port, &stopped, &stopped)?;
        serving_tls(self, &router.app.authenticator.client_cas).map(drop)
    }
}

/// Stops the server `delay` after `signal`, so that load balancers notice first.
async fn drain(signal: CancellationToken, draining: CancellationToken, delay: Duration, stop: CancellationToken) {
    signal.cancelled().await;
    draining.cancel();
    tokio::time::sleep(delay).await;
    stop.cancel();
}

async fn serve_on(flags: Flags, listener: TcpListener, signal: CancellationToken) -> Result<(), Error> {
    let local = listener
        .local_addr()
        .map_err(|source| Error::Listen { address: SocketAddr::new(flags.bind_address, 0), source })?;

    // Watches end at once; requests in flight get the grace period.
    let stop = CancellationToken::new();
    let _stop_on_drop = stop.clone().drop_guard();
    let background = CancellationToken::new();
    let router = Arc::new(build(&flags, local.port(), &stop, &background)?);
    let app = &router.app;
    let tls = serving_tls(&flags, &app.authenticator.client_cas)?;

    let mut tasks = JoinSet::new();
    if let Some(recorder) = Recorder::new(app.journal.as_ref(), &flags, app.settings.address, &app.egress)? {
        tasks.spawn(recorder.run());
    }
    tasks.spawn(drain(signal, app.draining.clone(), flags.shutdown_delay_duration, stop.clone()));
    tasks.spawn(Arc::clone(&app.authorizer).follow(Arc::clone(&app.objects)));
    start_projection(&app.objects);
    tasks.spawn(Arc::clone(&app.objects.store.encryption).run());
    spawn_controllers(app, &flags, &mut tasks);
    let endpoints = MasterEndpoints {
        pipeline: Arc::clone(&app.pipeline),
        cluster_version: Arc::clone(&app.cluster_version),
        authenticator: Arc::clone(&app.authenticator),
        address: app.settings.address,
        reconciler: flags.endpoint_reconciler_type,
        has_better_peer: Arc::clone(&app.has_better_peer),
        journal: app.journal.clone(),
    };
    let endpoint_reconciler = tokio::spawn(endpoints.run(app.draining.clone()));

    tracing::info!(address = %local, "API server listens");
    flags.version.warn_of_ineffective();
    if flags.version.emulated_version.is_some() {
        app.cluster_version.announce();
    }

    let reloaded = Arc::clone(&router);
    tasks.spawn(async move {
        let app = &reloaded.app;
        tokio::join!(app.authenticator.reload(), app.authorizer.reload(&app.egress));
    });

    let started = Arc::clone(&router);
    tokio::spawn(async move {
        let app = &started.app;
        app.abandoned_candidates.revoke_at_start(&app.objects.store, app.settings.address, &app.stop).await;
    });

    let store = Arc::clone(&app.objects.store);
    let store_health = Arc::clone(&app.store_health);
    tasks.spawn(async move {
        store_health.follow(&store.timeouts, || async { store.current_revision().await.is_ok() }).await;
    });

    let handled = Arc::clone(&router);
    let handle = move |peer, request| Arc::clone(&handled).handle(peer, request);
    let grace = Duration::from_secs(flags.shutdown_grace_seconds);
    serve(listener, tls, handle, &app.store_health, &app.authenticator.revocations.connections, stop, grace).await;

    let (revoked, ()) = tokio::join!(tokio::time::timeout(BACKGROUND_GRACE, endpoint_reconciler), flush_journal(app));
    if revoked.is_err() {
        tracing::debug!("the master's lease was not revoked in time");
    }
    if let Some(auditor) = &router.auditor {
        auditor.flush().await;
    }

    background.cancel();
    tasks.abort_all();
    while tasks.join_next().await.is_some() {}
    Ok(())
}

/// Records the last writes. The store may have compacted them by the next start.
async fn flush_journal(app: &App) {
    let Some(journal) = &app.journal else { return };
    if tokio::time::timeout(BACKGROUND_GRACE, journal.until_recorded(app.objects.store.seen())).await.is_err() {
        tracing::debug!("the journal has not caught up in time");
    }
}

/// Starts those of the server's own controllers that have nothing to finish at shutdown.
fn spawn_controllers(app: &App, flags: &Flags, tasks: &mut JoinSet<()>) {
    let pipeline = || Arc::clone(&app.pipeline);
    let bootstrap = Bootstrap {
        pipeline: pipeline(),
        cluster_version: Arc::clone(&app.cluster_version),
        authenticator: Arc::clone(&app.authenticator),
        authorizer: Arc::clone(&app.authorizer),
        bootstrapped: app.bootstrapped.clone(),
        port: app.settings.address.port(),
    };

    tasks.spawn(bootstrap.run());
    tasks.spawn(post_start::compact(pipeline(), app.journal.clone()));
    tasks.spawn(post_start::count_namespace_sizes(pipeline()));
    tasks.spawn(post_start::expire_events(Arc::clone(&app.objects), flags.event_ttl));
    tasks.spawn(Arc::clone(&app.deprecated_use).keep_saved(Arc::clone(&app.objects)));
    tasks.spawn(post_start::expire_pod_certificate_requests(pipeline()));
    tasks.spawn(post_start::run_crd_controller(pipeline(), Arc::clone(&app.metrics)));
    tasks.spawn(post_start::run_flow_control(pipeline(), Arc::clone(&app.fairness), app.bootstrapped.clone()));
    tasks.spawn(post_start::register_api_services(pipeline(), app.bootstrapped.clone()));
    tasks.spawn(post_start::run_service_cidrs(pipeline(), app.bootstrapped.clone()));
    tasks.spawn(post_start::migrate_storage_versions(pipeline()));
    tasks.spawn(follow_api_services(Arc::clone(&app.aggregator), pipeline(), app.egress.clone()));
    tasks.spawn(post_start::run_policy_status_controller(pipeline()));
}

/// Puts a server together from the bottom up. It is not bootstrapped yet.
fn build(flags: &Flags, port: u16, stop: &CancellationToken, background: &CancellationToken) -> Result<Router, Error> {
    let address = SocketAddr::new(advertised_address(flags)?, port);
    let objects = Arc::new(objects(flags, address, background)?);
    let egress = Egress::new(Arc::clone(&objects), kubelet_tls(flags)?, &flags.kubelet_preferred_address_types);
    let authenticator = Authenticator::new(&authenticator_config(flags), address, Arc::clone(&objects), &egress)?;

    let pod_security = pod_security(flags)?;
    let plugins = flags.plugins()?;
    let ranges = service_ranges(&flags.service_cluster_ip_range)
        .map_err(|reason| Error::Flag { flag: "service-cluster-ip-range", reason })?;
    let allocator = Allocator::new(ranges, port_range(&flags.service_node_port_range)?);
    let pages = Pages::new(flags)?;

    let traces = flags.tracing_config_file.as_deref().map(|path| read_tracing_config(path, address)).transpose()?;
    let (tracer, exporter) = traces.unzip();
    if let Some(exporter) = exporter {
        tokio::spawn(background.clone().run_until_cancelled_owned(exporter.run()));
    }

    let authorizer = Arc::new(Authorizer::new(&flags.authorization, &egress)?);
    let auditor = Auditor::new(&flags.audit, &egress)?;
    let aggregator = Aggregator::new(&flags.aggregation)?;

    let converter = Arc::new(Converter::new(egress.clone()));
    objects.set_converter(&(Arc::clone(&converter) as Arc<dyn WebhookConverter>));

    let bodies = BodyBudget::default();
    let admission = Chain::new(plugins, pod_security, Arc::clone(&authorizer), egress.clone());
    let pipeline = Pipeline::new(Arc::clone(&objects), admission, allocator, Arc::clone(&authorizer), bodies.clone());

    let bootstrapped = Bootstrapped::default();
    let cluster_version = ClusterVersion::new(flags.version.clone(), Arc::clone(&objects), bootstrapped.clone());

    let app = App {
        journal: flags.journal.dir().map(|_| Arc::new(Journal::new(Arc::clone(&objects)))),
        objects,
        pipeline: Arc::new(pipeline),
        authenticator: Arc::new(authenticator),
        authorizer,
        egress,
        settings: Settings {
            address,
            extends_tokens: flags.service_account_extend_token_expiration,
            min_watch_seconds: flags.min_request_timeout,
        },
        cluster_version: Arc::new(cluster_version),
        bodies,
        node_streams: NodeStreams::default(),
        metrics: Arc::new(Metrics::new()),
        fairness: Arc::new(Fairness::new(flags)),
        bootstrapped,
        stop: stop.clone(),
        draining: stop.child_token(),
        store_health: Arc::new(StoreHealth::new(stop.clone())),
        has_better_peer: Arc::default(),
        abandoned_candidates: Arc::default(),
        packet_loss: Arc::default(),
        starvation: Arc::default(),
        aggregator: Arc::new(aggregator),
        deprecated_use: Arc::default(),
        denied_writes: Arc::default(),
        converter,
    };
    Ok(Router { app, request_timeout: flags.request_timeout, auditor, tracer, pages, summaries: Summaries::default() })
}

/// The store client, the registry and the watch caches, which end with `background`.
fn objects(flags: &Flags, address: SocketAddr, background: &CancellationToken) -> Result<Objects, Error> {
    let store = Store::new(&StoreConfig {
        identity: address.to_string(),
        servers: flags.etcd_servers.clone(),
        ca: flags.etcd_cafile.clone(),
        cert: flags.etcd_certfile.clone(),
        key: flags.etcd_keyfile.clone(),
    })
    .map_err(|error| Error::Flag { flag: "etcd-servers", reason: error.to_string() })?;

    flags.version.check()?;
    flags.journal.check()?;
    let registry = Registry::built_in()
        .without(&crate::runtime_config::disabled(&flags.runtime_config))
        .with_flags(flags.version.gates(), flags.version.emulated_version);

    let layout = KeyLayout::new(&flags.etcd_prefix, registry.storage_paths());
    let store = store.with_attribution(flags.journal.dir().map(|_| Keys::new(&flags.etcd_prefix)));
    let store = Arc::new(store.with_encryption(Encryption::new(&flags.encryption, layout)?));
    let caches = Caches::new(Arc::clone(&store), background.clone());
    Ok(Objects::new(store, caches, registry, &flags.etcd_prefix))
}

fn pod_security(flags: &Flags) -> Result<PodSecurity, Error> {
    let Some(path) = &flags.admission_control_config_file else { return Ok(PodSecurity::default()) };
    read_pod_security(path)
        .map_err(|error| Error::Flag { flag: "admission-control-config-file", reason: error.to_string() })
}

fn authenticator_config(flags: &Flags) -> AuthenticatorConfig<'_> {
    AuthenticatorConfig {
        flags: &flags.authentication,
        client_ca_file: &flags.client_ca_file,
        issuers: &flags.service_account_issuer,
        audiences: &flags.api_audiences,
        allows_anonymous: flags.anonymous_auth,
        token_keys: TokenKeysConfig {
            signing_file: flags.service_account_signing_key_file.as_deref(),
            verifying_files: &flags.service_account_key_file,
            signing_endpoint: flags.service_account_signing_endpoint.as_deref(),
            seconds_max: flags.service_account_max_token_expiration_seconds,
        },
    }
}

fn serving_tls(flags: &Flags, client_cas: &ClientCas) -> Result<Arc<rustls::ServerConfig>, Error> {
    flags.serving.tls(&flags.tls_cert_file, &flags.tls_private_key_file, client_cas)
}

fn kubelet_tls(flags: &Flags) -> Result<Arc<rustls::ClientConfig>, Error> {
    let alpn = vec![b"http/1.1".to_vec()];
    if flags.kubelet_insecure_tls {
        tracing::warn!("the kubelets' serving certificates are not verified");
        let own = flags.kubelet_client_certificate.as_deref().zip(flags.kubelet_client_key.as_deref());
        return xebec_pki::unverified_client_config_with(own, &alpn).map_err(|error| Error::Tls(error.to_string()));
    }

    let config = xebec_pki::client_config(&ClientTls {
        ca: flags.kubelet_certificate_authority.clone().unwrap_or_else(|| flags.client_ca_file.clone()),
        cert: flags.kubelet_client_certificate.clone(),
        key: flags.kubelet_client_key.clone(),
        alpn,
    });
    config.map_err(|error| Error::Tls(error.to_string()))
}

fn service_ranges(text: &str) -> Result<Vec<ipnet::IpNet>, String> {
    let ranges = text.split(',').map(|range| range.trim().parse().map_err(|error| format!("{range:?}: {error}")));
    let ranges = ranges.collect::<Result<Vec<ipnet::IpNet>, _>>()?;

    let repeats_family = ranges.get(1).is_some_and(|second| second.addr().is_ipv4() == ranges[0].addr().is_ipv4());
    if ranges.len() > 2 || repeats_family {
        return Err("at most one range of each IP family is allowed".to_owned());
    }
    Ok(ranges)
}

fn port_range(text: &str) -> Result<RangeInclusive<u16>, Error> {
    let parsed =
        text.split_once('-').and_then(|(first, last)| Some(first.trim().parse().ok()?..=last.trim().parse().ok()?));
    let range = parsed.filter(|range: &RangeInclusive<u16>| !range.is_empty() && *range.start() > 0);
    range.ok_or_else(|| Error::Flag {
        flag: "service-node-port-range",
        reason: format!("{text:?} is not a range such as 30000-32767"),
    })
}

fn advertised_address(flags: &Flags) -> Result<IpAddr, Error> {
    let stated = flags.advertise_address.filter(|address| !address.is_unspecified());
    let address = stated.unwrap_or_else(|| default_address(flags.bind_address));

    if matches!(flags.endpoint_reconciler_type, EndpointReconciler::Lease) && spoils_endpoints(address) {
        let reason =
            format!("{address} is link-local or multicast, and cannot be an endpoint of the kubernetes Service");
        return Err(Error::Flag { flag: "advertise-address", reason });
    }
    Ok(address)
}

/// With one such master, none could publish the endpoints. A loopback address is only left out of them.
fn spoils_endpoints(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_link_local() || address.is_multicast(),
        IpAddr::V6(address) => address.is_unicast_link_local() || address.is_multicast(),
    }
}

/// The address of the default route where the server listens on all; nothing is sent to find it out.
fn default_address(bind: IpAddr) -> IpAddr {
    if !bind.is_unspecified() {
        return bind;
    }

    let probe = || {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
        socket.connect((Ipv4Addr::new(192, 0, 2, 1), 9)).ok()?;
        socket.local_addr().ok().map(|address| address.ip())
    };
    probe().filter(|ip| !ip.is_unspecified()).unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_no_endpoint_may_have_is_not_advertised() {
        for (address, spoils) in
            [("169.254.0.7", true), ("fe80::1", true), ("224.0.0.9", true), ("127.0.0.1", false), ("192.0.2.1", false)]
        {
            assert_eq!(spoils_endpoints(address.parse().unwrap()), spoils, "{address}");
        }
    }
}
