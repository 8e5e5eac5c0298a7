//! The Node object: registered once, its status written when it changes and every few minutes, its heartbeat a Lease.

mod hedged_client;
mod lease;
mod registration;
mod status;
mod status_updates;
mod version;
mod view_tracker;

use std::{net::IpAddr, sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::{Node, Taint};
use kube::api::Api;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use xebec_api::Release;
use xebec_client::Cache;

pub(crate) use self::{
    hedged_client::HedgedClient, lease::heartbeat_period, registration::parse_taint, view_tracker::ViewTracker,
};
use crate::{machine::Machine, node_state::NodeState, runtime::Runtime, runtime_report::Reporter, volumes::Volumes};

/// Time between two checks of a ready Node.
const CHECK_PERIOD: Duration = Duration::from_secs(10);
/// Pause before a failed registration or heartbeat is tried again.
const RETRY: Duration = Duration::from_millis(500);
/// The part by which pauses vary, so that nodes that started together spread out.
const JITTER: f64 = 0.1;

/// What a Node is registered with.
#[derive(Clone)]
pub struct NodeConfig {
    /// Also the name of its Lease.
    pub name: String,
    /// The primary `InternalIP`.
    pub ip: IpAddr,
    /// Its address of the other family.
    pub secondary_ip: Option<IpAddr>,
    /// Applied at every start of the agent.
    pub labels: Vec<(String, String)>,
    /// Applied only when the Node is created.
    pub taints: Vec<Taint>,
    /// Capacity and allocatable resources.
    pub machine: Machine,
    /// Where the kubelet listens.
    pub port: u16,
    /// How long a heartbeat is good.
    pub lease_seconds: u32,
    /// Is told of each heartbeat.
    pub view: ViewTracker,
    /// Its pressure conditions and devices.
    pub state: watch::Receiver<NodeState>,
    /// Its ID at the cloud provider.
    pub provider_id: Option<String>,
    /// Whether a cloud controller initializes it and owns its addresses.
    pub external_cloud: bool,
    /// Its `status.declaredFeatures`.
    pub declared_features: Vec<String>,
    /// They report their disks themselves, but a new Node must have them before it is ready.
    pub volumes: Arc<dyn Volumes>,
}

/// Keeps the Node object and its heartbeat until `stop`.
pub async fn run(
    config: NodeConfig,
    client: Arc<HedgedClient>,
    nodes: Cache<Node>,
    runtime: Arc<dyn Runtime>,
    stop: CancellationToken,
) {
    let updater = NodeUpdater {
        client,
        config,
        nodes,
        runtime: Reporter::new(runtime),
        cluster_release: Mutex::new(None),
        release_reported: Notify::new(),
        keeps_declared_features: Mutex::new(None),
    };
    let work = async {
        updater.register().await;
        tokio::join!(updater.keep_status(), updater.keep_lease(), updater.keep_newest_release());
    };
    tokio::select! {
        () = stop.cancelled() => {}
        () = work => {}
        () = updater.follow_cluster_release() => {}
        () = updater.follow_features() => {}
    }
}

struct NodeUpdater {
    client: Arc<HedgedClient>,
    config: NodeConfig,
    /// This node, at least.
    nodes: Cache<Node>,
    runtime: Reporter,
    /// `None` until it is read, and if this agent does not know it.
    cluster_release: Mutex<Option<Release>>,
    /// Notified when the response to a renewal has reported the cluster's version.
    release_reported: Notify,
    /// The cluster's `NodeDeclaredFeatures`; `None` while it is unknown.
    keeps_declared_features: Mutex<Option<bool>>,
}

impl NodeUpdater {
    fn api(&self) -> Api<Node> {
        Api::all(self.client.preferred())
    }
}

#[cfg(test)]
mod tests;
