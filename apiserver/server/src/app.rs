//! The state that all requests share.

use crate::admission::{Policies, WebhookConfigurations};
use crate::aggregation::Aggregator;
use crate::audit::Auditor;
use crate::authn::Authenticator;
use crate::authz::Authorizer;
use crate::cluster_version::{DeprecatedUse, VersionFlags};
use crate::conversion::Converter;
use crate::egress::Egress;
use crate::filters::Fairness;
use crate::http::{BodyBudget, Metrics};
use crate::leadership::AbandonedCandidates;
use crate::metrics_api::Summaries;
use crate::nonresource::LastDocument;
use crate::objects::{Objects, WebhookConverter};
use crate::store_health::StoreHealth;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, OwnedMutexGuard, watch};
use tokio_util::sync::CancellationToken;

/// Locks that namespaces share for writes that are charged to a quota.
const QUOTA_LOCKS: usize = 64;

/// The configuration that handlers read.
pub struct Settings {
    /// Address under which members of the cluster reach this API server.
    pub advertise_address: IpAddr,
    /// Port of the advertised address.
    pub port: u16,
    /// The PodSecurity admission plugin with its defaults and exemptions.
    pub pod_security: xebec_apiserver_core::admission::PodSecurity,
    /// The other built-in admission plugins.
    pub plugins: xebec_apiserver_core::admission::Plugins,
    /// Whether a pod's default token is signed for a year.
    pub extends_tokens: bool,
    /// How the endpoints of the `kubernetes` Service are maintained.
    pub endpoint_reconciler: crate::flags::EndpointReconciler,
    /// The ranges of ClusterIPs: the primary one, and in a dual-stack cluster one of the other family.
    pub service_ranges: Vec<ipnet::IpNet>,
    /// Range of node ports.
    pub node_ports: RangeInclusive<u16>,
    /// Lower bound of a watch's lifetime in seconds.
    pub min_watch_seconds: u64,
    /// Deadline of a request that is not long-running.
    pub request_timeout: Duration,
    /// The feature gates, and the version if it is not the cluster's.
    pub version: VersionFlags,
    /// Where the control plane's status is read from.
    pub control_plane: crate::nonresource::ControlPlane,
    /// The flags and the time of the start.
    pub zpages: crate::nonresource::Zpages,
}

/// An API server.
pub struct App {
    /// Objects in store and cache.
    pub objects: Arc<Objects>,
    /// Determines a request's user.
    pub authenticator: Authenticator,
    /// The chain of authorizers.
    pub authorizer: Arc<Authorizer>,
    /// Auditing, if there is an audit policy.
    pub auditor: Option<Arc<Auditor>>,
    /// Begins the spans of requests, if there is a tracing configuration.
    pub tracer: Option<xebec_traces::Tracer>,
    /// Opens outgoing connections.
    pub egress: Egress,
    /// Derived from the flags at start.
    pub settings: Settings,
    /// Memory for large requests.
    pub bodies: BodyBudget,
    /// Each user's open streams to each node.
    pub node_streams: crate::proxy::NodeStreams,
    /// The admission webhooks.
    pub webhooks: WebhookConfigurations,
    /// The admission policies.
    pub policies: Policies,
    /// What `/metrics` shows.
    pub metrics: Metrics,
    /// Priority and fairness.
    pub fairness: Fairness,
    /// Ends watches and streams at shutdown.
    pub stop: CancellationToken,
    /// Takes the server out of load balancers and of the `kubernetes` Service, before `stop`.
    pub draining: CancellationToken,
    /// Whether the store is reachable.
    pub store_health: Arc<StoreHealth>,
    /// The candidates that this server's previous process left in elections.
    pub abandoned_candidates: Arc<AbandonedCandidates>,
    /// Routes to aggregated API servers.
    pub aggregator: Aggregator,
    /// The kubelets' usage figures, for the metrics API.
    pub summaries: Summaries,
    /// The last OpenAPI document.
    pub openapi: LastDocument,
    /// The clients of deprecated API versions.
    pub deprecated_use: DeprecatedUse,
    /// Owned here; `objects` calls it.
    _converter: Arc<dyn WebhookConverter>,
    bootstrapped: watch::Sender<bool>,
    node_ports: Arc<Mutex<()>>,
    quotas: [Arc<Mutex<()>>; QUOTA_LOCKS],
}

impl App {
    /// An API server that is not bootstrapped yet.
    pub fn new(parts: AppParts) -> Self {
        let AppParts { objects, authenticator, authorizer, auditor, egress, settings, fairness, stop, .. } = parts;
        let converter: Arc<dyn WebhookConverter> = Arc::new(Converter::new(egress.clone()));
        objects.set_converter(&converter);

        Self {
            objects,
            authenticator,
            authorizer,
            auditor,
            tracer: parts.tracer,
            egress,
            settings,
            bodies: BodyBudget::default(),
            node_streams: Default::default(),
            webhooks: WebhookConfigurations::default(),
            policies: Policies::default(),
            metrics: Metrics::new(),
            fairness,
            abandoned_candidates: Arc::default(),
            store_health: Arc::new(StoreHealth::new(stop.clone())),
            draining: stop.child_token(),
            stop,
            aggregator: parts.aggregator,
            summaries: Summaries::default(),
            openapi: LastDocument::default(),
            deprecated_use: DeprecatedUse::default(),
            _converter: converter,
            bootstrapped: watch::Sender::new(false),
            node_ports: Arc::new(Mutex::new(())),
            quotas: std::array::from_fn(|_| Arc::default()),
        }
    }

    /// Serializes this server's writes to the node port allocation.
    pub async fn lock_node_ports(&self) -> OwnedMutexGuard<()> {
        Arc::clone(&self.node_ports).lock_owned().await
    }

    /// Serializes this server's writes that are charged to a namespace's quotas. Taken before the node ports' lock.
    pub async fn lock_quotas(&self, namespace: &str) -> OwnedMutexGuard<()> {
        let mut hasher = DefaultHasher::new();
        namespace.hash(&mut hasher);
        let index = hasher.finish() as usize % QUOTA_LOCKS;
        Arc::clone(&self.quotas[index]).lock_owned().await
    }

    /// Whether namespaces and RBAC policy are in place.
    pub fn bootstrapped(&self) -> bool {
        *self.bootstrapped.borrow()
    }

    /// Waits until the server is bootstrapped; `false` after `limit`.
    pub async fn until_bootstrapped(&self, limit: Duration) -> bool {
        let mut changes = self.bootstrapped.subscribe();
        let is_done = tokio::time::timeout(limit, changes.wait_for(|is_done| *is_done)).await;
        matches!(is_done, Ok(Ok(_)))
    }

    /// Marks the server as bootstrapped, and wakes the requests that wait for that.
    pub fn set_bootstrapped(&self) {
        self.bootstrapped.send_replace(true);
    }
}

/// What [`App::new`] is made of.
pub struct AppParts {
    /// Objects in store and cache.
    pub objects: Arc<Objects>,
    /// Determines a request's user.
    pub authenticator: Authenticator,
    /// The chain of authorizers.
    pub authorizer: Arc<Authorizer>,
    /// Auditing, if there is an audit policy.
    pub auditor: Option<Arc<Auditor>>,
    /// Begins the spans of requests, if there is a tracing configuration.
    pub tracer: Option<xebec_traces::Tracer>,
    /// Opens outgoing connections.
    pub egress: Egress,
    /// Derived from the flags at start.
    pub settings: Settings,
    /// Priority and fairness.
    pub fairness: Fairness,
    /// Ends watches and streams at shutdown.
    pub stop: CancellationToken,
    /// Routes to aggregated API servers.
    pub aggregator: Aggregator,
}
