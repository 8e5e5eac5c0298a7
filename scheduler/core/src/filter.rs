//! Filters that look at one node at a time.

use k8s_openapi::api::core::v1::{PodSpec, Taint};
use std::collections::BTreeSet;
use std::sync::LazyLock;
use xebec_api::typed::{enums::TaintEffect, selector, taint::is_tolerated};

use crate::node::NodeInfo;
use crate::pod::PodInfo;
use crate::profile::{
    NODE_AFFINITY, NODE_NAME, NODE_PORTS, NODE_UNSCHEDULABLE, Profile, RESOURCES_FIT, TAINT_TOLERATION,
};
use crate::reason::Reason;
use crate::selector::term_accepts;

/// The taint that goes with `spec.unschedulable`.
static UNSCHEDULABLE_TAINT: LazyLock<Taint> = LazyLock::new(|| Taint {
    key: "node.kubernetes.io/unschedulable".to_owned(),
    effect: TaintEffect::NoSchedule.to_string(),
    ..Taint::default()
});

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

    if let Some(required) = &profile.added_affinity.required_during_scheduling_ignored_during_execution
        && !required.node_selector_terms.iter().any(|term| term_accepts(term, &node.name, &node.labels))
        && runs(NODE_AFFINITY)
    {
        return Some(Rejection::Other(Reason::AddedAffinity));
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
