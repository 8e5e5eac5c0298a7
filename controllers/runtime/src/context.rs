use std::{collections::HashMap, sync::Arc, time::Duration};

use ipnet::IpNet;
use parking_lot::Mutex;
use tokio::time::Instant;
use xebec_client::ObjectKey;
use xebec_controllers_core::{autoscaler::ScaleHistory, csr};

use crate::{discovery::Discovery, garbage::GraphBuilder, informers::Informers, pod_metrics::PodMetricsClient};

/// What every controller may look at.
pub(crate) struct Context {
    pub(crate) informers: Arc<Informers>,
    pub(crate) garbage: Arc<GraphBuilder>,
    pub(crate) discovery: Arc<Discovery>,
    pub(crate) pod_metrics: PodMetricsClient,
    /// What autoscalers did lately.
    pub(crate) scale_history: Mutex<HashMap<ObjectKey, ScaleHistory>>,
    /// When this process last became the leader.
    pub(crate) leading_since: Mutex<Option<Instant>>,
    pub(crate) settings: Settings,
}

/// The flags, read.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) root_ca: Option<Arc<str>>,
    pub(crate) fills_tokens: bool,
    pub(crate) signs: bool,
    pub(crate) signing_validity_max: Duration,
    /// What a kubelet serving certificate must not name, as far as the flags tell.
    pub(crate) reserved: csr::Reserved,
    pub(crate) node_grace: Duration,
    pub(crate) cluster_cidr: Option<IpNet>,
    pub(crate) service_cidr: Option<IpNet>,
    pub(crate) node_mask: u8,
    pub(crate) terminated_pods_max: usize,
    pub(crate) load_balancer_cidr: Option<IpNet>,
    pub(crate) cloud: bool,
}
