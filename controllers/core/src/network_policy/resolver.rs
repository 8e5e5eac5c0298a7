//! Resolves the rules of one policy, within a limit on the work: peers multiply with the cluster's pods.

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use ipnet::IpNet;
use k8s_openapi::{
    api::networking::v1::{IPBlock, NetworkPolicyPeer, NetworkPolicyPort},
    apimachinery::pkg::{apis::meta::v1::LabelSelector, util::intstr::IntOrString},
};
use xebec_api::typed::{
    network_policy::{Numbers, Port, Rule, merged, named_ports_of_spec},
    selector,
};

use super::{Cluster, addresses};
use crate::meta;

/// Steps for one policy. A step compares one term of a selector with one pod or namespace.
const STEPS_MAX: usize = 4_000_000;
/// Steps that a range of the result counts as.
const RANGE_STEPS: usize = 16;

/// Its methods return `None` for what exceeds the limit.
pub(super) struct Resolver<'a> {
    cluster: &'a Cluster<'a>,
    namespace: &'a str,
    steps: Cell<usize>,
}

impl<'a> Resolver<'a> {
    pub(super) fn new(cluster: &'a Cluster<'a>, namespace: &'a str) -> Self {
        Self { cluster, namespace, steps: Cell::new(0) }
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.steps.get() > STEPS_MAX
    }

    fn charge(&self, steps: usize) -> Option<()> {
        self.steps.update(|before| before.saturating_add(steps));
        (!self.is_exhausted()).then_some(())
    }

    pub(super) fn rule(
        &self,
        peers: Option<&[NetworkPolicyPeer]>,
        ports: Option<&[NetworkPolicyPort]>,
    ) -> Option<Rule> {
        let ports = ports.filter(|ports| !ports.is_empty()).map(|ports| merged(ports.iter().filter_map(port)));
        let Some(peers) = peers.filter(|peers| !peers.is_empty()) else { return Some(Rule { peers: None, ports }) };

        let mut ranges = Vec::new();
        for peer in peers {
            match &peer.ip_block {
                Some(block) => ranges.extend(self.block(block)?),
                None => ranges.extend(self.selected(peer)?.into_iter().map(IpNet::from)),
            }
        }
        Some(Rule { peers: Some(IpNet::aggregate(&ranges)), ports })
    }

    /// A named port is each destination's own, so it becomes a rule for each number that pods give it.
    pub(super) fn egress_rules(
        &self,
        peers: Option<&[NetworkPolicyPeer]>,
        ports: Option<&[NetworkPolicyPort]>,
    ) -> Option<Vec<Rule>> {
        let mut rule = self.rule(peers, ports)?;
        let is_named = |port: &mut Port| matches!(port.numbers, Numbers::Named(_));
        let named: BTreeSet<Port> = rule.ports.iter_mut().flat_map(|ports| ports.extract_if(.., is_named)).collect();
        if named.is_empty() {
            return Some(vec![rule]);
        }

        self.charge(self.cluster.namespaces.len())?;
        let is_peer = |address: &IpAddr| rule.peers.as_ref().is_none_or(|peers| contains(peers, *address));
        let mut numbered = BTreeMap::<Port, Vec<IpNet>>::new();
        let namespaces = self.cluster.namespaces.iter();
        for pod in namespaces.flat_map(|namespace| (self.cluster.pods_with)(meta::name(&**namespace), None)) {
            self.charge(1)?;
            let destinations: Vec<IpNet> = addresses(&pod).into_iter().filter(is_peer).map(IpNet::from).collect();
            if destinations.is_empty() {
                continue;
            }

            for ((protocol, name), number) in named_ports_of_spec(&pod.spec) {
                self.charge(1)?;
                let port = Port { protocol: protocol.to_owned(), numbers: Numbers::Named(name.to_owned()) };
                if named.contains(&port) {
                    self.charge(RANGE_STEPS)?;
                    numbered
                        .entry(Port { numbers: Numbers::Range(number, number), ..port })
                        .or_default()
                        .extend(&destinations);
                }
            }
        }

        let resolved = numbered
            .into_iter()
            .map(|(port, peers)| Rule { peers: Some(IpNet::aggregate(&peers)), ports: Some(vec![port]) });
        Some(resolved.chain([rule]).collect())
    }

    fn namespaces(&self, peer: &NetworkPolicyPeer) -> Option<Vec<&'a str>> {
        let Some(wanted) = &peer.namespace_selector else {
            return Some(Vec::from_iter(peer.pod_selector.is_some().then_some(self.namespace)));
        };

        self.charge(self.cluster.namespaces.len() * terms(wanted))?;
        let selected = self
            .cluster
            .namespaces
            .iter()
            .filter(|namespace| selector::matches(wanted, namespace.metadata.labels.as_ref()));
        Some(selected.map(|namespace| meta::name(&**namespace)).collect())
    }

    /// The addresses of the pods that a peer selects.
    fn selected(&self, peer: &NetworkPolicyPeer) -> Option<Vec<IpAddr>> {
        let wanted = peer.pod_selector.clone().unwrap_or_default();
        let terms = terms(&wanted);
        let mut found = Vec::new();
        for namespace in self.namespaces(peer)? {
            self.charge(terms)?;
            for pod in (self.cluster.pods_with)(namespace, wanted.match_labels.as_ref()) {
                self.charge(terms)?;
                if selector::matches(&wanted, pod.metadata.labels.as_ref()) {
                    self.charge(RANGE_STEPS)?;
                    found.extend(addresses(&pod));
                }
            }

            // Nodes serve DNS at the Service's address, and policies name it by the pods that other clusters have behind it.
            if namespace == "kube-system"
                && let Some(dns) = self.cluster.dns.as_ref().and_then(|service| service.spec.as_ref())
                && selector::matches(&wanted, dns.selector.as_ref())
            {
                found.extend(dns.cluster_ips.iter().flatten().filter_map(|address| address.parse::<IpAddr>().ok()));
            }
        }
        Some(found)
    }

    /// The block without its exceptions; empty if one of them is invalid.
    fn block(&self, block: &IPBlock) -> Option<Vec<IpNet>> {
        let parse = |text: &String| text.parse::<IpNet>().ok().map(|range| range.trunc());
        let exceptions: Option<Vec<IpNet>> = block.except.iter().flatten().map(parse).collect();
        let (Some(whole), Some(mut exceptions)) = (parse(&block.cidr), exceptions) else { return Some(Vec::new()) };
        exceptions.retain(|exception| whole.contains(exception) || exception.contains(&whole));
        exceptions.sort();

        // Each range is halved until it is an exception or has none. Of its exceptions, one that covers it sorts first.
        let mut open = vec![(whole, &exceptions[..])];
        let mut kept = Vec::new();
        while let Some((range, inside)) = open.pop() {
            self.charge(RANGE_STEPS)?;
            match inside.first() {
                None => kept.push(range),
                Some(exception) if exception.contains(&range) => {}
                Some(_) => {
                    let mut halves = range.subnets(range.prefix_len() + 1).ok()?;
                    let lower = halves.next()?;
                    let (below, above) = inside.split_at(inside.partition_point(|exception| lower.contains(exception)));
                    open.extend([(lower, below), (halves.next()?, above)]);
                }
            }
        }
        Some(kept)
    }
}

/// Whether one of these sorted, disjoint ranges has the address.
fn contains(ranges: &[IpNet], address: IpAddr) -> bool {
    ranges[..ranges.partition_point(|range| range.network() <= address)]
        .last()
        .is_some_and(|range| range.contains(&address))
}

fn terms(selector: &LabelSelector) -> usize {
    let expressions = selector.match_expressions.iter().flatten().map(|term| term.values.as_ref().map_or(1, Vec::len));
    (selector.match_labels.as_ref().map_or(0, BTreeMap::len) + expressions.sum::<usize>()).max(1)
}

fn port(port: &NetworkPolicyPort) -> Option<Port> {
    let numbers = match &port.port {
        None => Numbers::Range(0, u16::MAX),
        Some(IntOrString::String(name)) => Numbers::Named(name.clone()),
        Some(IntOrString::Int(first)) => {
            Numbers::Range((*first).try_into().ok()?, port.end_port.unwrap_or(*first).try_into().ok()?)
        }
    };
    Some(Port { protocol: port.protocol.clone().unwrap_or_else(|| "TCP".to_owned()), numbers })
}
