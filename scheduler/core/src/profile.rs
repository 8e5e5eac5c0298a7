//! A scheduling profile: which plugins run for the pods of one `schedulerName`, with which weights and arguments.

use k8s_openapi::api::core::v1::{NodeAffinity, TopologySpreadConstraint};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::pod::DEFAULT_SCHEDULER;

pub(crate) const NODE_UNSCHEDULABLE: &str = "NodeUnschedulable";
pub(crate) const NODE_NAME: &str = "NodeName";
pub(crate) const TAINT_TOLERATION: &str = "TaintToleration";
pub(crate) const NODE_AFFINITY: &str = "NodeAffinity";
pub(crate) const NODE_PORTS: &str = "NodePorts";
pub(crate) const RESOURCES_FIT: &str = "NodeResourcesFit";
pub(crate) const TOPOLOGY_SPREAD: &str = "PodTopologySpread";
pub(crate) const POD_AFFINITY: &str = "InterPodAffinity";
pub(crate) const BALANCED_ALLOCATION: &str = "NodeResourcesBalancedAllocation";
pub(crate) const IMAGE_LOCALITY: &str = "ImageLocality";
pub(crate) const VOLUME_BINDING: &str = "VolumeBinding";
pub(crate) const DYNAMIC_RESOURCES: &str = "DynamicResources";
pub(crate) const DECLARED_FEATURES: &str = "NodeDeclaredFeatures";
pub(crate) const PREEMPTION: &str = "DefaultPreemption";

/// The filter plugins that a profile may disable.
pub(crate) const FILTERS: [&str; 10] = [
    NODE_UNSCHEDULABLE,
    NODE_NAME,
    TAINT_TOLERATION,
    NODE_AFFINITY,
    NODE_PORTS,
    RESOURCES_FIT,
    TOPOLOGY_SPREAD,
    POD_AFFINITY,
    DYNAMIC_RESOURCES,
    DECLARED_FEATURES,
];
/// The score plugins, with upstream's default weights.
pub(crate) const SCORES: [(&str, i64); 9] = [
    (TAINT_TOLERATION, 3),
    (NODE_AFFINITY, 2),
    (TOPOLOGY_SPREAD, 2),
    (POD_AFFINITY, 2),
    (DYNAMIC_RESOURCES, 2),
    (RESOURCES_FIT, 1),
    (BALANCED_ALLOCATION, 1),
    (IMAGE_LOCALITY, 1),
    (VOLUME_BINDING, 1),
];
/// Up to this many nodes, all are filtered (upstream `minFeasibleNodesToFind`).
const FEASIBLE_NODES_MIN: usize = 100;
/// Upstream's defaults of the `DynamicResources` plugin's `filterTimeout` and `bindingTimeout`.
const FILTER_TIMEOUT: Duration = Duration::from_secs(10);
const BINDING_TIMEOUT: Duration = Duration::from_secs(600);
/// Upstream's default of the `VolumeBinding` plugin's `bindTimeoutSeconds`.
const VOLUME_TIMEOUT: Duration = Duration::from_secs(600);

/// How `NodeResourcesFit` scores a resource's utilization.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Strategy {
    LeastAllocated,
    MostAllocated,
    /// Scores from 0 to 100 at percentages of utilization; linear between the points.
    Ratio(Vec<(i64, i64)>),
}

/// A validated profile. The default is upstream's.
#[derive(Clone, Debug, PartialEq)]
pub struct Profile {
    pub(crate) name: String,
    pub(crate) filters: BTreeSet<&'static str>,
    /// The enabled score plugins.
    pub(crate) weights: BTreeMap<&'static str, i64>,
    pub(crate) preempts: bool,
    /// 0 adapts to the size of the cluster.
    pub(crate) percentage_of_nodes: usize,
    pub(crate) strategy: Strategy,
    /// The resources that `NodeResourcesFit` scores, with their weights.
    pub(crate) scored_resources: Vec<(String, i64)>,
    /// Holds for all its pods, beside their own.
    pub(crate) added_affinity: NodeAffinity,
    /// Spread constraints for pods without any; `None` for the system's.
    pub(crate) default_spread: Option<Vec<TopologySpreadConstraint>>,
    /// Weight of another pod's required affinity towards the pod that is being scheduled.
    pub(crate) hard_affinity_weight: i64,
    pub(crate) filter_timeout: Option<Duration>,
    pub(crate) binding_timeout: Duration,
    /// Scores from 0 to 100 at percentages of a node's storage that a pod would take; linear between the points.
    pub(crate) storage_shape: Vec<(i64, i64)>,
    pub(crate) volume_timeout: Duration,
}

impl Default for Profile {
    fn default() -> Self {
        Self::named(DEFAULT_SCHEDULER)
    }
}

impl Profile {
    /// The default profile under another `schedulerName`.
    pub fn named(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            filters: FILTERS.into(),
            weights: SCORES.into(),
            preempts: true,
            percentage_of_nodes: 0,
            strategy: Strategy::LeastAllocated,
            scored_resources: vec![("cpu".to_owned(), 1), ("memory".to_owned(), 1)],
            added_affinity: NodeAffinity::default(),
            default_spread: None,
            hard_affinity_weight: 1,
            filter_timeout: Some(FILTER_TIMEOUT),
            binding_timeout: BINDING_TIMEOUT,
            storage_shape: vec![(0, 100), (100, 0)],
            volume_timeout: VOLUME_TIMEOUT,
        }
    }

    /// The `spec.schedulerName` of its pods.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether the `DynamicResources` plugin runs. Without it, pods are bound whatever their claims.
    pub fn allocates_devices(&self) -> bool {
        self.filters.contains(DYNAMIC_RESOURCES)
    }

    /// The time for one pod's search for devices, on all nodes together. With `None`, only its steps are bounded.
    #[doc(hidden)]
    pub fn filter_timeout(&self) -> Option<Duration> {
        self.filter_timeout
    }

    /// The time from a device's allocation until its binding conditions must be true.
    #[doc(hidden)]
    pub fn binding_timeout(&self) -> Duration {
        self.binding_timeout
    }

    /// The time for a pod's volumes to be provisioned and bound.
    #[doc(hidden)]
    pub fn volume_timeout(&self) -> Duration {
        self.volume_timeout
    }

    /// After how many feasible nodes the search stops, in a cluster of `nodes` (upstream `numFeasibleNodesToFind`).
    pub(crate) fn feasible_nodes_max(&self, nodes: usize) -> usize {
        let adaptive = 50_usize.saturating_sub(nodes / 125).max(5);
        let percentage = if self.percentage_of_nodes == 0 { adaptive } else { self.percentage_of_nodes };
        (nodes * percentage / 100).max(FEASIBLE_NODES_MIN)
    }
}
