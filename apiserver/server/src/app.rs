//! What every request needs, in one place.

use crate::authn::{Authenticator, SigningKey};
use crate::authz::Authorizer;
use crate::egress::Egress;
use crate::http::Metrics;
use crate::objects::Objects;
use crate::store_health::StoreHealth;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, OwnedMutexGuard, Semaphore, watch};
use tokio_util::sync::CancellationToken;
use xebec_api::Status;

/// Namespaces whose charged writes may be under way at once.
const QUOTA_LOCKS: usize = 64;

/// Requests in flight, by what they do; watches and streams do not count.
pub struct Inflight {
    reading: Arc<Semaphore>,
    writing: Arc<Semaphore>,
}

impl Inflight {
    /// Bounds by number of requests.
    pub fn new(reading: usize, writing: usize) -> Self {
        Self { reading: Arc::new(Semaphore::new(reading.max(1))), writing: Arc::new(Semaphore::new(writing.max(1))) }
    }

    /// A place for a request.
    ///
    /// # Errors
    /// 429 if there is none.
    pub fn enter(&self, reads: bool) -> Result<tokio::sync::OwnedSemaphorePermit, Status> {
        let places = if reads { &self.reading } else { &self.writing };
        Arc::clone(places)
            .try_acquire_owned()
            .map_err(|_| Status::too_many_requests("Too many requests, please try again later.", 1))
    }
}

/// Settings that handlers look at.
pub struct Settings {
    /// Address under which members of the cluster reach this API server.
    pub advertise_address: IpAddr,
    /// Port under which they do.
    pub port: u16,
    /// Range of ClusterIPs.
    pub service_range: ipnet::IpNet,
    /// Range of node ports.
    pub node_ports: RangeInclusive<u16>,
    /// Lower bound of a watch's lifetime in seconds.
    pub min_watch_seconds: u64,
    /// Longest lifetime of a ServiceAccount token in seconds; 0: no bound.
    pub max_token_seconds: u64,
    /// PEM of the client CA, published for extension API servers.
    pub client_ca_pem: String,
}

/// An API server.
pub struct App {
    /// Objects in store and cache.
    pub objects: Arc<Objects>,
    /// Who.
    pub authenticator: Authenticator,
    /// May they.
    pub authorizer: Arc<Authorizer>,
    /// Signs ServiceAccount tokens.
    pub signing_key: SigningKey,
    /// Opens outgoing connections.
    pub egress: Egress,
    /// Settings.
    pub settings: Settings,
    /// Counters.
    pub metrics: Metrics,
    /// Bounds.
    pub inflight: Inflight,
    /// Ends watches and streams at shutdown.
    pub stop: CancellationToken,
    /// Whether the store answers.
    pub store_health: StoreHealth,
    bootstrapped: watch::Sender<bool>,
    node_ports: Arc<Mutex<()>>,
    quotas: [Arc<Mutex<()>>; QUOTA_LOCKS],
}

impl App {
    /// An API server that is not bootstrapped yet.
    pub fn new(parts: AppParts) -> Self {
        let AppParts { objects, authenticator, authorizer, signing_key, egress, settings, inflight, stop } = parts;
        Self {
            objects,
            authenticator,
            authorizer,
            signing_key,
            egress,
            settings,
            metrics: Metrics::new(),
            inflight,
            store_health: StoreHealth::new(stop.clone()),
            stop,
            bootstrapped: watch::Sender::new(false),
            node_ports: Arc::new(Mutex::new(())),
            quotas: std::array::from_fn(|_| Arc::default()),
        }
    }

    /// The turn of a write that changes the claimed node ports; it ends with the guard.
    pub async fn lock_node_ports(&self) -> OwnedMutexGuard<()> {
        Arc::clone(&self.node_ports).lock_owned().await
    }

    /// The turn of a write that is charged to the quotas of a namespace; it ends with the guard. Who needs the node ports'
    /// turn, too, takes this one first.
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

    /// Waits until they are; `false` after `limit`.
    pub async fn until_bootstrapped(&self, limit: Duration) -> bool {
        let mut changes = self.bootstrapped.subscribe();
        let is_done = tokio::time::timeout(limit, changes.wait_for(|is_done| *is_done)).await;
        matches!(is_done, Ok(Ok(_)))
    }

    /// Marks that they are.
    pub fn set_bootstrapped(&self) {
        self.bootstrapped.send_replace(true);
    }
}

/// What [`App::new`] is made of.
pub struct AppParts {
    /// Objects in store and cache.
    pub objects: Arc<Objects>,
    /// Who.
    pub authenticator: Authenticator,
    /// May they.
    pub authorizer: Arc<Authorizer>,
    /// Signs ServiceAccount tokens.
    pub signing_key: SigningKey,
    /// Opens outgoing connections.
    pub egress: Egress,
    /// Settings.
    pub settings: Settings,
    /// Bounds.
    pub inflight: Inflight,
    /// Ends watches and streams at shutdown.
    pub stop: CancellationToken,
}
