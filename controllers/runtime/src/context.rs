//! The state and the settings that all controllers share.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use ipnet::IpNet;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;
use tokio::time::Instant;
use xebec_client::ObjectKey;
use xebec_controllers_core::{
    autoscaler::ScaleHistory,
    csr, daemonset, device_taint, job, meta,
    node::{EvictionLimiter, EvictionLimits, ZoneStates},
    node_cidr,
};

use crate::{
    adapter_metrics::ResourceMetricsApi,
    discovery::Discovery,
    garbage::GraphBuilder,
    informers::Informers,
    metrics::Metrics,
    pod_metrics::{PodMetricsClient, Round},
};

/// What every controller may read.
pub(crate) struct Context {
    pub(crate) informers: Arc<Informers>,
    pub(crate) garbage: Arc<GraphBuilder>,
    pub(crate) discovery: Arc<Discovery>,
    pub(crate) pod_metrics: Arc<PodMetricsClient>,
    pub(crate) resource_metrics_api: ResourceMetricsApi,
    pub(crate) metrics: Metrics,
    pub(crate) term: Mutex<Term>,
    pub(crate) settings: Settings,
}

impl Context {
    pub(crate) fn new(informers: Arc<Informers>, settings: Settings) -> Arc<Self> {
        Arc::new(Self {
            informers,
            garbage: Arc::default(),
            discovery: Arc::default(),
            pod_metrics: Arc::default(),
            resource_metrics_api: ResourceMetricsApi::default(),
            metrics: Metrics::default(),
            term: Mutex::new(Term::starting_now()),
            settings,
        })
    }
}

/// State that is valid for one leadership term: between two terms, another leader may have acted.
pub(crate) struct Term {
    pub(crate) started: Instant,
    /// The same by the wall clock, in the whole seconds of an object's times.
    pub(crate) elected: Timestamp,
    pub(crate) scale_history: HashMap<ObjectKey, ScaleHistory>,
    /// For each autoscaler that waits for its pods' usage.
    pub(crate) usage_rounds: HashMap<ObjectKey, Round>,
    pub(crate) evictions: EvictionLimiter,
    /// The zone states, and when they were computed.
    pub(crate) zones: Option<(Instant, ZoneStates)>,
    /// For each pod whose Node does not exist: the pod's UID, and when that was first seen.
    pub(crate) without_node: HashMap<ObjectKey, (String, Instant)>,
    /// For each disk that the cache has no attachment of: the node that is getting one.
    pub(crate) attaching: HashMap<String, DiskReservation>,
    /// By node and VolumeAttachment: since when no pod has needed it.
    pub(crate) unneeded: HashMap<String, HashMap<String, Instant>>,
    /// For each pod that tolerates its node's taints for a limited time: the pod's UID, and when it is evicted.
    pub(crate) eviction_deadlines: HashMap<ObjectKey, (String, Instant)>,
    /// For each pod that a device's taint evicts.
    pub(crate) device_timers: HashMap<ObjectKey, DeviceTimer>,
    /// By the UID of a DeviceTaintRule.
    pub(crate) rule_tallies: HashMap<String, device_taint::Tally>,
    pub(crate) daemon_backoffs: HashMap<ObjectKey, daemonset::Backoff>,
    pub(crate) released_ranges: node_cidr::Released,
    pub(crate) offered_ranges: node_cidr::Offered,
    /// The UID of each Node that has had its RegisteredNode Event.
    pub(crate) registered_nodes: HashMap<ObjectKey, String>,
    /// The last known state of each Node that has attachments, which outlives its deletion.
    pub(crate) attached_nodes: HashMap<ObjectKey, Arc<Node>>,
    /// Services that were deleted, until their Endpoints are gone.
    pub(crate) deleted_services: HashSet<ObjectKey>,
    pub(crate) job_backoffs: HashMap<ObjectKey, job::Backoff>,
}

/// When a pod is evicted for a device's taint.
pub(crate) struct DeviceTimer {
    pub(crate) uid: String,
    /// By the taint's own time.
    pub(crate) due: Timestamp,
    /// The same by the monotonic clock.
    pub(crate) deadline: Instant,
}

pub(crate) struct DiskReservation {
    pub(crate) node: String,
    pub(crate) since: Instant,
    /// Whether the PersistentVolume that it was reserved for allows only one node.
    pub(crate) is_exclusive: bool,
}

impl Term {
    pub(crate) fn starting_now() -> Self {
        Self {
            started: Instant::now(),
            elected: meta::wire_time(Timestamp::now()).0,
            scale_history: HashMap::new(),
            usage_rounds: HashMap::new(),
            evictions: EvictionLimiter::default(),
            zones: None,
            without_node: HashMap::new(),
            attaching: HashMap::new(),
            unneeded: HashMap::new(),
            eviction_deadlines: HashMap::new(),
            device_timers: HashMap::new(),
            rule_tallies: HashMap::new(),
            daemon_backoffs: HashMap::new(),
            released_ranges: node_cidr::Released::default(),
            offered_ranges: node_cidr::Offered::default(),
            registered_nodes: HashMap::new(),
            attached_nodes: HashMap::new(),
            deleted_services: HashSet::new(),
            job_backoffs: HashMap::new(),
        }
    }
}

/// The validated flags.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) root_ca: Option<Arc<str>>,
    pub(crate) fills_tokens: bool,
    pub(crate) signs: bool,
    pub(crate) signing_validity_max: Duration,
    /// What a kubelet serving certificate must not name, as far as the flags tell.
    pub(crate) reserved: csr::Reserved,
    pub(crate) node_grace: Duration,
    pub(crate) node_startup_grace: Duration,
    pub(crate) node_monitor_period: Duration,
    pub(crate) eviction_limits: EvictionLimits,
    pub(crate) legacy_token_clean_up_period: Duration,
    pub(crate) cluster_cidr: Option<IpNet>,
    pub(crate) service_cidr: Option<IpNet>,
    pub(crate) node_mask: u8,
    /// The pods' range of the other family, and a node's prefix length in it.
    pub(crate) secondary_cidr: Option<(IpNet, u8)>,
    pub(crate) cluster_dns: Option<std::net::IpAddr>,
    pub(crate) local_volumes: bool,
    pub(crate) volume_deletion_delay: Duration,
    pub(crate) terminated_pods_max: usize,
    pub(crate) load_balancer_cidr: Option<IpNet>,
    pub(crate) cloud: bool,
}
