//! Filters that look at one node at a time.

use k8s_openapi::api::core::v1::{PodSpec, Taint};
use std::collections::BTreeSet;
use std::fmt;
use std::sync::LazyLock;
use xebec_api::typed::{enums::TaintEffect, selector, taint::is_tolerated};

use crate::devices::{is_device_error, is_device_reason};
use crate::features::FEATURES_MISSING;
use crate::node::NodeInfo;
use crate::pod::PodInfo;
use crate::profile::{
    DECLARED_FEATURES, DYNAMIC_RESOURCES, NODE_AFFINITY, NODE_NAME, NODE_PORTS, NODE_UNSCHEDULABLE, POD_AFFINITY,
    Profile, RESOURCES_FIT, TAINT_TOLERATION, TOPOLOGY_SPREAD,
};

/// The taint that goes with `spec.unschedulable`.
static UNSCHEDULABLE_TAINT: LazyLock<Taint> = LazyLock::new(|| Taint {
    key: "node.kubernetes.io/unschedulable".to_owned(),
    effect: TaintEffect::NoSchedule.to_string(),
    ..Taint::default()
});
/// The reason for the other nodes, if a pod's affinity lists its nodes by name.
pub(crate) const NOT_NAMED: &str = "node(s) didn't satisfy plugin(s) [NodeAffinity]";

/// Why a node is no place for a pod; its `Display` is upstream's text.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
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
    /// A volume claim or a resource claim that the pod cannot use, or another reason without a variant of its own.
    Claim(String),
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
            Self::NodeAffinity => NODE_AFFINITY,
            Self::PortTaken => NODE_PORTS,
            Self::Resource(_) => RESOURCES_FIT,
            Self::Claim(what) if what == NOT_NAMED => NODE_AFFINITY,
            Self::Claim(what) if what == FEATURES_MISSING => DECLARED_FEATURES,
            Self::Claim(what) if is_device_reason(what) => DYNAMIC_RESOURCES,
            Self::Claim(_) | Self::ClaimUnbound | Self::VolumeElsewhere | Self::NoVolume => "VolumeBinding",
            Self::Spread | Self::SpreadLabelMissing => TOPOLOGY_SPREAD,
            Self::Affinity | Self::AntiAffinity | Self::ExistingAntiAffinity => POD_AFFINITY,
        }
    }

    /// Whether it ends the attempt, although other nodes may fit.
    pub(crate) fn is_error(&self) -> bool {
        matches!(self, Self::Claim(what) if is_device_error(what))
    }

    /// Whether it rejects the pod before any node is looked at (upstream's PreFilter).
    pub(crate) fn is_of_pod(&self) -> bool {
        match self {
            Self::ClaimUnbound => true,
            Self::Claim(what) => crate::volumes::CLAIM_PROBLEMS.iter().any(|start| what.starts_with(*start)),
            _ => false,
        }
    }

    /// Whether evicting other pods could remove it (upstream `Unschedulable`, not `UnschedulableAndUnresolvable`).
    pub fn preemption_may_help(&self) -> bool {
        match self {
            Self::PortTaken | Self::Spread | Self::AntiAffinity | Self::ExistingAntiAffinity => true,
            Self::Resource(_) => true,
            Self::Claim(what) => {
                [crate::volumes::CLAIM_IN_USE, crate::volumes::ATTACH_LIMIT].contains(&what.as_str())
                    || what.ends_with(crate::volumes::DRIVER_MISSING)
            }
            Self::Unschedulable
            | Self::OtherNodeRequested
            | Self::Tainted { .. }
            | Self::NodeAffinity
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
            Self::Resource(what) => f.write_str(what),
            Self::Claim(what) => f.write_str(what),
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

/// The reasons of the first filter that rejects the node, in upstream's order; empty if none does.
pub(crate) fn refusals(profile: &Profile, pod: &PodInfo, node: &NodeInfo) -> Vec<Reason> {
    match rejection(profile, pod, node) {
        None => Vec::new(),
        Some(Rejection::Taint(taint)) => {
            vec![Reason::Tainted { key: taint.key.clone(), value: taint.value.clone().unwrap_or_default() }]
        }
        Some(Rejection::Resources) => {
            node.allocatable.shortages(&node.used, &pod.requests_on(node)).into_iter().map(Reason::Resource).collect()
        }
        Some(Rejection::Other(reason)) => vec![reason],
    }
}

/// Whether there are [`refusals`], without the cost of their texts.
pub(crate) fn rejects(profile: &Profile, pod: &PodInfo, node: &NodeInfo) -> bool {
    rejection(profile, pod, node).is_some()
}

/// A filter's result, before any text is allocated for it.
enum Rejection<'a> {
    Taint(&'a Taint),
    Resources,
    Other(Reason),
}

fn rejection<'a>(profile: &Profile, pod: &PodInfo, node: &'a NodeInfo) -> Option<Rejection<'a>> {
    // Checked last in each condition, so that a node that passes costs no lookup.
    let runs = |plugin: &str| profile.filters.contains(plugin);
    let tolerations = pod.spec.tolerations.as_deref().unwrap_or_default();

    if node.unschedulable && !is_tolerated(&UNSCHEDULABLE_TAINT, tolerations) && runs(NODE_UNSCHEDULABLE) {
        return Some(Rejection::Other(Reason::Unschedulable));
    }
    if pod.requested_node.as_deref().is_some_and(|name| *name != *node.name) && runs(NODE_NAME) {
        return Some(Rejection::Other(Reason::OtherNodeRequested));
    }

    let repels =
        |taint: &&Taint| matches!(TaintEffect::of(taint), Some(TaintEffect::NoSchedule | TaintEffect::NoExecute));
    if let Some(taint) = node.taints.iter().filter(repels).find(|taint| !is_tolerated(taint, tolerations))
        && runs(TAINT_TOLERATION)
    {
        return Some(Rejection::Taint(taint));
    }

    if !node_affinity_accepts(&pod.spec, node) && runs(NODE_AFFINITY) {
        return Some(Rejection::Other(Reason::NodeAffinity));
    }
    if pod.ports.iter().any(|port| port.conflicts(&node.ports)) && runs(NODE_PORTS) {
        return Some(Rejection::Other(Reason::PortTaken));
    }

    let fits = node.allocatable.fits(&node.used, &pod.requests_on(node));
    (!fits && runs(RESOURCES_FIT)).then_some(Rejection::Resources)
}

/// The only nodes that a pod's required affinity can allow, if each term names its nodes, as a daemon pod's does.
pub(crate) fn named_nodes(spec: &PodSpec) -> Option<BTreeSet<&str>> {
    let affinity = spec.affinity.as_ref()?.node_affinity.as_ref()?;
    let mut names = BTreeSet::new();
    for term in &affinity.required_during_scheduling_ignored_during_execution.as_ref()?.node_selector_terms {
        let mut fields = term.match_fields.iter().flatten();
        let field = fields.find(|field| field.key == "metadata.name" && field.operator == "In")?;
        names.extend(field.values.iter().flatten().map(String::as_str));
    }
    Some(names)
}

/// `spec.nodeSelector` and required node affinity together (`nodeaffinity.GetRequiredNodeAffinity`).
pub(crate) fn node_affinity_accepts(spec: &PodSpec, node: &NodeInfo) -> bool {
    selector::node_matches(spec, &node.name, Some(&node.labels))
}

/// Whether no `NoSchedule` or `NoExecute` taint of the node repels the pod.
pub(crate) fn taints_tolerated(spec: &PodSpec, node: &NodeInfo) -> bool {
    let tolerations = spec.tolerations.as_deref().unwrap_or_default();
    node.taints
        .iter()
        .filter(|taint| TaintEffect::of(taint) != Some(TaintEffect::PreferNoSchedule))
        .all(|taint| is_tolerated(taint, tolerations))
}
