//! Why a filter rejects a node.

use std::fmt;

use crate::profile::{
    DECLARED_FEATURES, DYNAMIC_RESOURCES, NODE_AFFINITY, NODE_NAME, NODE_PORTS, NODE_UNSCHEDULABLE, POD_AFFINITY,
    RESOURCES_FIT, TAINT_TOLERATION, TOPOLOGY_SPREAD, VOLUME_BINDING,
};

/// Why a node is no place for a pod; its `Display` is upstream's text.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(clippy::exhaustive_enums, reason = "internal")]
pub enum Reason {
    /// The node is cordoned (plugin `NodeUnschedulable`).
    Unschedulable,
    /// The pod's `nodeName` is another node's (plugin `NodeName`).
    OtherNodeRequested,
    /// `TaintToleration`: the first taint that is not tolerated.
    Tainted {
        /// The key of the first taint that the pod does not tolerate.
        key: String,
        /// That taint's value; empty if it has none.
        value: String,
    },
    /// The pod's node selector or required node affinity does not match (plugin `NodeAffinity`).
    NodeAffinity,
    /// Another pod uses one of the pod's host ports (plugin `NodePorts`).
    PortTaken,
    /// `NodeResourcesFit`: what is short, in upstream's words.
    Resource(String),
    /// `NodeAffinity`: the pod's affinity lists its nodes by name, and this is none of them.
    NotNamed,
    /// `NodeAffinity`: the profile's `addedAffinity` does not match.
    AddedAffinity,
    /// `NodeDeclaredFeatures`: the node lacks a feature that the pod needs.
    FeaturesMissing,
    /// `DynamicResources`: why a claim gets no devices, or cannot be used, in upstream's words.
    Devices(String),
    /// `DynamicResources`: an allocated claim's devices cannot be used on the node.
    DevicesElsewhere,
    /// `DynamicResources`: the search for devices has used up its steps or its time.
    SearchTooLong,
    /// `DynamicResources`: a mistake in a claim, which ends the attempt on every node.
    DeviceError(String),
    /// `VolumeBinding`: why the pod cannot use one of its claims on any node, in upstream's words.
    ClaimUnusable(String),
    /// Another pod uses a claim with the access mode `ReadWriteOncePod`.
    ClaimInUse,
    /// The node lacks the CSI driver of this name.
    DriverMissing(String),
    /// The node has as many volumes of a driver as it can attach.
    AttachLimit,
    /// `VolumeBinding`: no CSIStorageCapacity of the node has room for a claim.
    NoCapacity,
    /// A volume's zone labels are not the node's.
    VolumeZone,
    /// `VolumeBinding`: a claim that should have its volume already.
    ClaimUnbound,
    /// `VolumeBinding`: a volume cannot be used on the node.
    VolumeElsewhere,
    /// `VolumeBinding`: a claim finds no volume on the node.
    NoVolume,
    /// The pod would exceed a constraint's `maxSkew` (plugin `PodTopologySpread`).
    Spread,
    /// `PodTopologySpread`, the node lacking the label.
    SpreadLabelMissing,
    /// `InterPodAffinity`: a required pod is not near.
    Affinity,
    /// `InterPodAffinity`: an unwanted pod is near.
    AntiAffinity,
    /// `InterPodAffinity`: a pod is near that does not want this one.
    ExistingAntiAffinity,
}

impl Reason {
    /// The plugin whose reason this is.
    pub fn plugin(&self) -> &'static str {
        match self {
            Self::Unschedulable => NODE_UNSCHEDULABLE,
            Self::OtherNodeRequested => NODE_NAME,
            Self::Tainted { .. } => TAINT_TOLERATION,
            Self::NodeAffinity | Self::NotNamed | Self::AddedAffinity => NODE_AFFINITY,
            Self::PortTaken => NODE_PORTS,
            Self::Resource(_) => RESOURCES_FIT,
            Self::FeaturesMissing => DECLARED_FEATURES,
            Self::Devices(_) | Self::DevicesElsewhere | Self::SearchTooLong | Self::DeviceError(_) => DYNAMIC_RESOURCES,
            Self::ClaimUnusable(_)
            | Self::ClaimInUse
            | Self::DriverMissing(_)
            | Self::AttachLimit
            | Self::NoCapacity
            | Self::VolumeZone
            | Self::ClaimUnbound
            | Self::VolumeElsewhere
            | Self::NoVolume => VOLUME_BINDING,
            Self::Spread | Self::SpreadLabelMissing => TOPOLOGY_SPREAD,
            Self::Affinity | Self::AntiAffinity | Self::ExistingAntiAffinity => POD_AFFINITY,
        }
    }

    /// Whether it ends the attempt, although other nodes may fit.
    pub(crate) fn is_error(&self) -> bool {
        matches!(self, Self::DeviceError(_))
    }

    /// Whether it rejects the pod before any node is looked at (upstream's PreFilter).
    pub(crate) fn is_of_pod(&self) -> bool {
        matches!(self, Self::ClaimUnbound | Self::ClaimUnusable(_))
    }

    /// Whether evicting other pods could remove it (upstream `Unschedulable`, not `UnschedulableAndUnresolvable`).
    pub fn preemption_may_help(&self) -> bool {
        match self {
            Self::PortTaken | Self::Spread | Self::AntiAffinity | Self::ExistingAntiAffinity => true,
            Self::Resource(_) => true,
            Self::ClaimInUse | Self::AttachLimit | Self::DriverMissing(_) => true,
            Self::Unschedulable
            | Self::OtherNodeRequested
            | Self::Tainted { .. }
            | Self::NodeAffinity
            | Self::NotNamed
            | Self::AddedAffinity
            | Self::FeaturesMissing
            | Self::Devices(_)
            | Self::DevicesElsewhere
            | Self::SearchTooLong
            | Self::DeviceError(_)
            | Self::ClaimUnusable(_)
            | Self::NoCapacity
            | Self::VolumeZone
            | Self::SpreadLabelMissing
            | Self::ClaimUnbound
            | Self::VolumeElsewhere
            | Self::NoVolume
            | Self::Affinity => false,
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unschedulable => f.write_str("node(s) were unschedulable"),
            Self::OtherNodeRequested => f.write_str("node(s) didn't match the requested node name"),
            // A pod's owner may have no permission to read nodes, so the taint is not named.
            Self::Tainted { .. } => f.write_str("node(s) had untolerated taint(s)"),
            Self::NodeAffinity => f.write_str("node(s) didn't match Pod's node affinity/selector"),
            Self::PortTaken => f.write_str("node(s) didn't have free ports for the requested pod ports"),
            Self::Resource(what) | Self::Devices(what) | Self::ClaimUnusable(what) => f.write_str(what),
            Self::NotNamed => f.write_str("node(s) didn't satisfy plugin(s) [NodeAffinity]"),
            Self::AddedAffinity => f.write_str("node(s) didn't match scheduler-enforced node affinity"),
            Self::FeaturesMissing => f.write_str("node(s) didn't match Pod's required features"),
            Self::DevicesElsewhere => f.write_str("resourceclaim not available on the node"),
            Self::SearchTooLong => f.write_str("timed out trying to allocate devices"),
            Self::DeviceError(what) => write!(f, "running \"DynamicResources\" filter plugin: {what}"),
            Self::ClaimInUse => f.write_str(
                "node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access mode already in-use by another pod",
            ),
            Self::DriverMissing(driver) => write!(f, "{driver} CSI driver is not installed on the node"),
            Self::AttachLimit => f.write_str("node(s) exceed max volume count"),
            Self::NoCapacity => f.write_str("node(s) did not have enough free storage"),
            Self::VolumeZone => f.write_str("node(s) had no available volume zone"),
            Self::ClaimUnbound => f.write_str("pod has unbound immediate PersistentVolumeClaims"),
            Self::VolumeElsewhere => f.write_str("node(s) didn't match PersistentVolume's node affinity"),
            Self::NoVolume => f.write_str("node(s) didn't find available persistent volumes to bind"),
            Self::Spread => f.write_str("node(s) didn't match pod topology spread constraints"),
            Self::SpreadLabelMissing => {
                f.write_str("node(s) didn't match pod topology spread constraints (missing required label)")
            }
            Self::Affinity => f.write_str("node(s) didn't match pod affinity rules"),
            Self::AntiAffinity => f.write_str("node(s) didn't match pod anti-affinity rules"),
            Self::ExistingAntiAffinity => f.write_str("node(s) didn't satisfy existing pods anti-affinity rules"),
        }
    }
}
