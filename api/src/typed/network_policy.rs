//! A NetworkPolicy with its peers resolved to addresses. A controller writes one ConfigMap for each policy, and nodes
//! enforce those, so that no node needs to see other nodes' pods (ADR 0053).

use std::collections::BTreeMap;

use ipnet::IpNet;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde::{Deserialize, Serialize};

/// The namespace of the ConfigMaps.
pub const NAMESPACE: &str = "xebec-network-policy";
/// The annotation of a ConfigMap that has its policy's namespace and name.
pub const SOURCE: &str = "xebec.io/network-policy";
/// The key of a ConfigMap that has a [`Policy`] as JSON.
pub const KEY: &str = "policy.v1.json";

/// What one policy allows.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Policy {
    /// The namespace of its pods.
    pub namespace: String,
    /// Selects the pods that the policy applies to.
    pub pod_selector: LabelSelector,
    /// Absent if the policy does not isolate them for ingress.
    pub ingress: Option<Vec<Rule>>,
    /// Likewise for egress; its ports have no names.
    pub egress: Option<Vec<Rule>>,
}

/// Traffic with one of the peers on one of the ports.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Rule {
    /// Ranges that do not overlap; absent for every peer.
    pub peers: Option<Vec<IpNet>>,
    /// Absent for every protocol and port.
    pub ports: Option<Vec<Port>>,
}

/// Ports of one protocol.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Port {
    /// `TCP`, `UDP` or `SCTP`.
    pub protocol: String,
    /// The port numbers, as a range or by name.
    pub numbers: Numbers,
}

/// The numbers that a [`Port`] covers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Numbers {
    /// The first and the last.
    Range(u16, u16),
    /// The pod's container port of this name.
    Named(String),
}

/// The same ports in order, without duplicates, and with ranges that overlap or touch joined.
pub fn merged(ports: impl IntoIterator<Item = Port>) -> Vec<Port> {
    let mut ports: Vec<Port> = ports.into_iter().collect();
    ports.sort();

    ports.dedup_by(|next, kept| match (&next.numbers, &mut kept.numbers) {
        _ if next.protocol != kept.protocol => false,
        (Numbers::Range(first, last), Numbers::Range(_, end)) if *first <= end.saturating_add(1) => {
            *end = (*end).max(*last);
            true
        }
        (next, kept) => next == kept,
    });
    ports
}

/// The protocol, name and number of a pod's named ports. Of two with one name, the first counts.
pub fn named_ports(pod: &k8s_openapi::api::core::v1::Pod) -> BTreeMap<(&str, &str), u16> {
    pod.spec.as_ref().map(named_ports_of_spec).unwrap_or_default()
}

/// [`named_ports`] for a caller that holds only the spec.
pub fn named_ports_of_spec(spec: &k8s_openapi::api::core::v1::PodSpec) -> BTreeMap<(&str, &str), u16> {
    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());

    let mut named = BTreeMap::new();
    for port in containers.flat_map(|container| container.ports.iter().flatten()) {
        if let (Some(name), Ok(number)) = (port.name.as_deref(), u16::try_from(port.container_port)) {
            named.entry((port.protocol.as_deref().unwrap_or("TCP"), name)).or_insert(number);
        }
    }
    named
}

/// The number of a pod's named port.
pub fn named_port(pod: &k8s_openapi::api::core::v1::Pod, protocol: &str, name: &str) -> Option<u16> {
    named_ports(pod).get(&(protocol, name)).copied()
}

/// The addresses of a pod that policies apply to: none on the host's network, and none that it has given back.
pub fn addresses(pod: &k8s_openapi::api::core::v1::Pod) -> Vec<std::net::IpAddr> {
    let has_own_network = pod.spec.as_ref().is_some_and(|spec| spec.host_network != Some(true));
    let status = pod
        .status
        .as_ref()
        .filter(|status| has_own_network && !matches!(status.phase.as_deref(), Some("Succeeded" | "Failed")));
    status
        .into_iter()
        .flat_map(|status| status.pod_ips.iter().flatten())
        .filter_map(|entry| entry.ip.parse().ok())
        .collect()
}
