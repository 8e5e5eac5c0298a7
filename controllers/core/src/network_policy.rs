//! Resolves a NetworkPolicy's peers to addresses, for the nodes to enforce (ADR 0053).

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use ipnet::IpNet;
use k8s_openapi::{
    api::{
        core::v1::{ConfigMap, Namespace, Pod, Service},
        networking::v1::{IPBlock, NetworkPolicy, NetworkPolicyPeer, NetworkPolicyPort},
    },
    apimachinery::pkg::util::intstr::IntOrString,
};
use serde_json::json;
use xebec_api::typed::{
    network_policy::{KEY, NAMESPACE, Numbers, Policy, Port, Rule, addresses, named_port},
    selector,
};

use crate::{action::Action, meta};

/// The annotation of a ConfigMap that has its policy's namespace and name.
pub const SOURCE: &str = "xebec.io/network-policy";
/// Below the limit of a ConfigMap.
const BYTES_MAX: usize = 1_000_000;

/// The pods of a namespace that have all of some labels.
pub type PodsWith<'a> = &'a dyn Fn(&str, Option<&BTreeMap<String, String>>) -> Vec<Arc<Pod>>;

/// What peers are looked up in.
pub struct Cluster<'a> {
    /// All namespaces.
    pub namespaces: Vec<Arc<Namespace>>,
    /// Finds pods.
    pub pods_with: PodsWith<'a>,
    /// The Service `kube-system/kube-dns`.
    pub dns: Option<Arc<Service>>,
}

/// Brings the ConfigMaps that name a policy in line with it.
#[must_use]
pub fn reconcile(policy: Option<&NetworkPolicy>, existing: &[Arc<ConfigMap>], cluster: &Cluster<'_>) -> Vec<Action> {
    let mut actions = Vec::new();
    if let Some(policy) = policy {
        let mut resolved = resolve(policy, cluster);
        if json!(resolved).to_string().len() > BYTES_MAX {
            // Allowing less is safe; a policy that is not written would allow everything.
            resolved
                .ingress
                .iter_mut()
                .chain(&mut resolved.egress)
                .for_each(|rules| rules.retain(|rule| rule.peers.is_none()));
            let message = "its peers have too many addresses; rules with peers allow nothing".to_owned();
            actions.push(Action::event(policy, true, "NetworkPolicyTooLarge", message));
        }
        let old = existing.iter().find(|map| meta::name(&***map) == meta::uid(policy));
        let mut new = old.map(|old| (**old).clone()).unwrap_or_default();
        (new.metadata.namespace, new.metadata.name) = (Some(NAMESPACE.to_owned()), policy.metadata.uid.clone());
        new.metadata.annotations =
            Some([(SOURCE.to_owned(), format!("{}/{}", meta::namespace(policy), meta::name(policy)))].into());
        new.data = Some([(KEY.to_owned(), json!(resolved).to_string())].into());
        match old {
            None => actions.push(Action::create(&new)),
            Some(old) if **old != new => actions.push(Action::update(&new)),
            Some(_) => {}
        }
    }
    let stale = existing.iter().filter(|map| policy.is_none_or(|policy| meta::name(&***map) != meta::uid(policy)));
    actions.extend(stale.map(|map| Action::delete(&**map)));
    actions
}

/// Whether pods of other namespaces than its own may be among a policy's peers.
#[must_use]
pub fn selects_namespaces(policy: &NetworkPolicy) -> bool {
    let spec = policy.spec.iter();
    let sources =
        spec.clone().flat_map(|spec| spec.ingress.iter().flatten()).flat_map(|rule| rule.from.iter().flatten());
    let destinations = spec.flat_map(|spec| spec.egress.iter().flatten()).flat_map(|rule| rule.to.iter().flatten());
    sources.chain(destinations).any(|peer| peer.namespace_selector.is_some())
}

fn resolve(policy: &NetworkPolicy, cluster: &Cluster<'_>) -> Policy {
    let (namespace, spec) = (meta::namespace(policy), policy.spec.clone().unwrap_or_default());
    let has = |kind: &str| spec.policy_types.iter().flatten().any(|listed| listed == kind);
    let ingress =
        spec.ingress.iter().flatten().map(|rule| cluster.rule(namespace, rule.from.as_deref(), rule.ports.as_deref()));
    let egress = spec
        .egress
        .iter()
        .flatten()
        .flat_map(|rule| cluster.egress_rules(namespace, rule.to.as_deref(), rule.ports.as_deref()));
    Policy {
        namespace: namespace.to_owned(),
        pod_selector: spec.pod_selector.clone().unwrap_or_default(),
        ingress: has("Ingress").then(|| ingress.collect()),
        egress: has("Egress").then(|| egress.collect()),
    }
}

impl Cluster<'_> {
    fn rule(&self, namespace: &str, peers: Option<&[NetworkPolicyPeer]>, ports: Option<&[NetworkPolicyPort]>) -> Rule {
        let ranges = |peers: &[NetworkPolicyPeer]| {
            let pods = peers
                .iter()
                .flat_map(|peer| self.pods(namespace, peer))
                .flat_map(|pod| addresses(&pod))
                .map(IpNet::from);
            let dns = peers.iter().flat_map(|peer| self.dns_addresses(namespace, peer)).map(IpNet::from);
            let blocks = peers.iter().filter_map(|peer| peer.ip_block.as_ref()).flat_map(block);
            IpNet::aggregate(&pods.chain(dns).chain(blocks).collect())
        };
        Rule {
            peers: peers.filter(|peers| !peers.is_empty()).map(ranges),
            ports: ports.filter(|ports| !ports.is_empty()).map(|ports| ports.iter().filter_map(port).collect()),
        }
    }

    /// A named port is each destination's own, so it becomes a rule for each number that pods give it.
    fn egress_rules(
        &self,
        namespace: &str,
        peers: Option<&[NetworkPolicyPeer]>,
        ports: Option<&[NetworkPolicyPort]>,
    ) -> Vec<Rule> {
        let mut rule = self.rule(namespace, peers, ports);
        let named: Vec<Port> = rule
            .ports
            .iter_mut()
            .flat_map(|ports| ports.extract_if(.., |port| matches!(port.numbers, Numbers::Named(_))))
            .collect();
        let everywhere = self.namespaces.iter().filter(|_| !named.is_empty());
        let mut numbered = BTreeMap::<(&str, u16), Vec<IpNet>>::new();
        for pod in everywhere.flat_map(|namespace| (self.pods_with)(meta::name(&**namespace), None)) {
            for Port { protocol, numbers } in &named {
                let Numbers::Named(name) = numbers else { continue };
                let Some(number) = named_port(&pod, protocol, name) else { continue };
                let is_peer = |address: &IpAddr| {
                    rule.peers.as_ref().is_none_or(|peers| peers.iter().any(|range| range.contains(address)))
                };
                numbered
                    .entry((protocol, number))
                    .or_default()
                    .extend(addresses(&pod).into_iter().filter(is_peer).map(IpNet::from));
            }
        }
        let resolved = numbered.into_iter().map(|((protocol, number), peers)| Rule {
            peers: Some(IpNet::aggregate(&peers)),
            ports: Some(vec![Port { protocol: protocol.to_owned(), numbers: Numbers::Range(number, number) }]),
        });
        resolved.collect::<Vec<_>>().into_iter().chain([rule]).collect()
    }

    fn namespaces<'a>(&'a self, own: &'a str, peer: &'a NetworkPolicyPeer) -> impl Iterator<Item = &'a str> {
        let is_selected = move |namespace: &&Arc<Namespace>| match &peer.namespace_selector {
            Some(wanted) => selector::matches(wanted, namespace.metadata.labels.as_ref()),
            None => peer.pod_selector.is_some() && meta::name(&***namespace) == own,
        };
        self.namespaces.iter().filter(is_selected).map(|namespace| meta::name(&**namespace))
    }

    fn pods(&self, own: &str, peer: &NetworkPolicyPeer) -> Vec<Arc<Pod>> {
        let wanted = peer.pod_selector.clone().unwrap_or_default();
        let candidates =
            self.namespaces(own, peer).flat_map(|namespace| (self.pods_with)(namespace, wanted.match_labels.as_ref()));
        candidates.filter(|pod| selector::matches(&wanted, pod.metadata.labels.as_ref())).collect()
    }

    /// Nodes serve DNS at the Service's address, and policies name it by the pods that other clusters have behind it.
    fn dns_addresses(&self, own: &str, peer: &NetworkPolicyPeer) -> Vec<IpAddr> {
        let Some(spec) = self.dns.as_ref().and_then(|service| service.spec.as_ref()) else { return Vec::new() };
        let is_selected = self.namespaces(own, peer).any(|namespace| namespace == "kube-system")
            && peer.pod_selector.as_ref().is_none_or(|wanted| selector::matches(wanted, spec.selector.as_ref()));
        spec.cluster_ips.iter().flatten().filter(|_| is_selected).filter_map(|address| address.parse().ok()).collect()
    }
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

/// The block without its exceptions; nothing if one of them is invalid.
fn block(block: &IPBlock) -> Vec<IpNet> {
    let parse = |text: &String| text.parse::<IpNet>().ok().map(|range| range.trunc());
    let Some(exceptions) = block.except.iter().flatten().map(parse).collect::<Option<Vec<_>>>() else {
        return Vec::new();
    };
    let (mut open, mut kept) = (Vec::from_iter(parse(&block.cidr)), Vec::new());
    while let Some(range) = open.pop() {
        if exceptions.iter().any(|exception| exception.contains(&range)) {
            continue;
        }
        match exceptions.iter().any(|exception| range.contains(exception)) {
            true => open.extend(range.subnets(range.prefix_len() + 1).into_iter().flatten()),
            false => kept.push(range),
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn egress(rule: Value) -> Value {
        let namespace =
            |name: &str| serde_json::from_value(json!({"metadata": {"name": name, "labels": {"name": name}}})).unwrap();
        let pod = |address: &str, port: u16| {
            let spec = json!({"containers": [{"name": "c", "ports": [{"name": "http", "containerPort": port}]}]});
            serde_json::from_value(json!({"spec": spec, "status": {"podIPs": [{"ip": address}]}})).unwrap()
        };
        let pods_with = |namespace: &str, _: Option<&BTreeMap<String, String>>| match namespace {
            "a" => vec![pod("10.0.0.2", 80), pod("10.0.0.3", 8080)],
            "b" => vec![pod("10.0.1.2", 80)],
            _ => Vec::new(),
        };
        let dns = serde_json::from_value(
            json!({"spec": {"clusterIPs": ["10.96.0.10"], "selector": {"k8s-app": "kube-dns"}}}),
        )
        .unwrap();
        let cluster =
            Cluster { namespaces: ["a", "b", "kube-system"].map(namespace).into(), pods_with: &pods_with, dns };
        let policy = json!({"metadata": {"namespace": "a"}, "spec": {"policyTypes": ["Egress"], "egress": [rule]}});
        let resolved = resolve(&serde_json::from_value(policy).unwrap(), &cluster);
        assert_eq!(resolved.ingress, None);
        json!(resolved.egress)
    }

    #[test]
    fn selectors_and_blocks_become_ranges() {
        let peers = |peer: Value| egress(json!({"to": [peer]}))[0]["peers"].clone();
        assert_eq!(peers(json!({"podSelector": {}})), json!(["10.0.0.2/31"]));
        assert_eq!(peers(json!({"namespaceSelector": {"matchLabels": {"name": "b"}}})), json!(["10.0.1.2/32"]));
        assert_eq!(peers(json!({"podSelector": {"matchLabels": {"no": "such"}}})), json!([]));
        assert_eq!(
            peers(json!({"namespaceSelector": {}, "podSelector": {"matchLabels": {"k8s-app": "kube-dns"}}})),
            json!(["10.96.0.10/32"])
        );
        assert_eq!(
            peers(json!({"ipBlock": {"cidr": "10.0.0.0/24", "except": ["10.0.0.64/26"]}})),
            json!(["10.0.0.0/26", "10.0.0.128/25"])
        );
    }

    #[test]
    fn a_named_egress_port_has_each_destinations_number() {
        let rule =
            |peer: &str, port: u16| json!({"peers": [peer], "ports": [{"protocol": "TCP", "numbers": [port, port]}]});
        let rules = egress(json!({"to": [{"podSelector": {}}], "ports": [{"port": "http"}]}));
        assert_eq!(
            rules,
            json!([rule("10.0.0.2/32", 80), rule("10.0.0.3/32", 8080), {"peers": ["10.0.0.2/31"], "ports": []}])
        );
    }
}
