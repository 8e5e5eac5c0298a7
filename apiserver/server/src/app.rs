//! The parts of a server, for the router, the handlers and the start. Everything below those gets only the parts that it uses.

use crate::aggregation::Aggregator;
use crate::authn::Authenticator;
use crate::authz::Authorizer;
use crate::bootstrapped::Bootstrapped;
use crate::cluster_version::{ClusterVersion, DeprecatedUse};
use crate::conversion::Converter;
use crate::egress::Egress;
use crate::filters::Fairness;
use crate::http::{BodyBudget, Metrics};
use crate::journal::Journal;
use crate::leadership::{AbandonedCandidates, PacketLoss, Starvation};
use crate::objects::Objects;
use crate::proxy::NodeStreams;
use crate::storage::Pipeline;
use crate::store_health::StoreHealth;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use tokio_util::sync::CancellationToken;

/// The configuration that handlers read.
pub struct Settings {
    /// Address under which members of the cluster reach this API server.
    pub address: SocketAddr,
    /// Whether a pod's default token is signed for a year.
    pub extends_tokens: bool,
    /// Lower bound of a watch's lifetime in seconds.
    pub min_watch_seconds: u64,
}

/// An API server.
pub struct App {
    /// Objects in store and cache.
    pub objects: Arc<Objects>,
    /// Admits, validates and commits writes.
    pub pipeline: Arc<Pipeline>,
    /// Determines a request's user.
    pub authenticator: Arc<Authenticator>,
    /// The chain of authorizers.
    pub authorizer: Arc<Authorizer>,
    /// Opens outgoing connections.
    pub egress: Egress,
    /// Derived from the flags at start.
    pub settings: Settings,
    /// The cluster's Kubernetes version.
    pub cluster_version: Arc<ClusterVersion>,
    /// Memory for large requests.
    pub bodies: BodyBudget,
    /// Each user's open streams to each node.
    pub node_streams: NodeStreams,
    /// What `/metrics` shows.
    pub metrics: Arc<Metrics>,
    /// Priority and fairness.
    pub fairness: Arc<Fairness>,
    /// Whether namespaces and RBAC policy are in place.
    pub bootstrapped: Bootstrapped,
    /// Ends watches and streams at shutdown.
    pub stop: CancellationToken,
    /// Takes the server out of load balancers and of the `kubernetes` Service, before `stop`.
    pub draining: CancellationToken,
    /// Whether the store is reachable.
    pub store_health: Arc<StoreHealth>,
    /// Whether another master has filled a watch cache that this one cannot.
    pub has_better_peer: Arc<AtomicBool>,
    /// The candidates that this server's previous process left in elections.
    pub abandoned_candidates: Arc<AbandonedCandidates>,
    /// The pings of other masters that lead.
    pub packet_loss: Arc<PacketLoss>,
    /// This server's measurements of the CPU time that it gets.
    pub starvation: Arc<Starvation>,
    /// Routes to aggregated API servers.
    pub aggregator: Arc<Aggregator>,
    /// The journal of changes, if the server keeps one.
    pub journal: Option<Arc<Journal>>,
    /// The clients of deprecated API versions.
    pub deprecated_use: Arc<DeprecatedUse>,
    pub(crate) denied_writes: Arc<crate::admission::DeniedWrites>,
    /// Owned here; `objects` calls it.
    pub converter: Arc<Converter>,
}
