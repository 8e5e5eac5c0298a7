//! Resolves a NetworkPolicy's peers to addresses, for the nodes to enforce (ADR 0053).
//!
//! A reconcile resolves the rules, drops those beyond the size limits, writes the result to a ConfigMap named after the
//! policy's UID, and then deletes the ConfigMaps of earlier or deleted policies of that name. The deletions come last,
//! so that nodes get a replacement before they lose the old policy.
//!
//! A policy that is too large is still written, with fewer rules and a warning Event: allowing less is safe, while a
//! missing policy would allow everything. A policy whose ConfigMap cannot be written gets a warning Event too.

mod resolver;

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use k8s_openapi::api::{
    core::v1::{ConfigMap, Namespace, Service},
    networking::v1::NetworkPolicy,
};
use serde::Serialize;
use xebec_api::typed::network_policy::{KEY, NAMESPACE, Policy};
use xebec_cached_pod::CachedPod;

use self::resolver::Resolver;
use crate::{Failure, action::Action, meta};

/// The annotation of a ConfigMap that has its policy's namespace and name.
pub const SOURCE: &str = xebec_api::typed::network_policy::SOURCE;
/// Below the limit of a ConfigMap.
const BYTES_MAX: usize = 1_000_000;
/// Rules of a resolved policy. Each may take several sets in the nftables of a node.
const RULES_MAX: usize = 1000;

/// The pods of a namespace that have all of some labels.
pub type PodsWith<'a> = &'a dyn Fn(&str, Option<&BTreeMap<String, String>>) -> Vec<Arc<CachedPod>>;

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
        let (resolved, is_complete) = resolve(policy, cluster);
        if !is_complete {
            let message = "it has too many rules, peers or ports; some of its rules allow nothing".to_owned();
            actions.push(Action::warning(policy, "NetworkPolicyTooLarge", message));
        }

        let old = existing.iter().find(|map| meta::name(&***map) == meta::uid(policy));
        let mut new = old.map(|old| (**old).clone()).unwrap_or_default();
        new.metadata.namespace = Some(NAMESPACE.to_owned());
        new.metadata.name = policy.metadata.uid.clone();
        new.metadata.annotations =
            Some([(SOURCE.to_owned(), format!("{}/{}", meta::namespace(policy), meta::name(policy)))].into());
        new.data = Some([(KEY.to_owned(), to_json(&resolved))].into());
        match old {
            None => actions.push(Action::create(&new)),
            Some(old) if **old != new => actions.push(Action::update(&new)),
            Some(_) => {}
        }
    }

    let stale = existing.iter().filter(|map| policy.is_none_or(|policy| meta::name(&***map) != meta::uid(policy)));
    for map in stale {
        // Nodes follow a ConfigMap for as long as it exists, so nobody's finalizer may keep it.
        if map.metadata.finalizers.as_ref().is_some_and(|all| !all.is_empty()) {
            let mut released = ConfigMap::clone(map);
            released.metadata.finalizers = None;
            actions.push(Action::update(&released));
        } else {
            actions.push(Action::delete(&**map));
        }
    }
    actions
}

/// The Event for a policy whose last reconcile has ended in `failure`, if `actions` show that its ConfigMap is still to be written.
#[must_use]
pub fn report_failure(policy: &NetworkPolicy, failure: &Failure, actions: &[Action]) -> Option<Action> {
    let consequence = actions.iter().find_map(|action| match action {
        Action::Create { .. } => Some("nodes do not enforce it"),
        Action::Update { .. } => Some("nodes enforce its earlier rules and peers"),
        _ => None,
    })?;

    let message = format!("{consequence}: failed to write its ConfigMap in {NAMESPACE}: {}", failure.message);
    Some(Action::warning(policy, "NetworkPolicyNotInForce", message))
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

/// The addresses of a pod that policies apply to: none on the host's network, and none that it has given back.
#[must_use]
pub fn addresses(pod: &CachedPod) -> Vec<IpAddr> {
    if pod.spec.host_network == Some(true) || pod.is_terminated() {
        return Vec::new();
    }
    pod.status.pod_ips.iter().filter_map(|address| address.parse().ok()).collect()
}

/// The policy for the nodes, and whether it has all its rules. Allowing less is safe; a policy that is not written would
/// allow everything.
fn resolve(policy: &NetworkPolicy, cluster: &Cluster<'_>) -> (Policy, bool) {
    let spec = policy.spec.clone().unwrap_or_default();
    let resolver = Resolver::new(cluster, meta::namespace(policy));
    let has = |kind: &str| spec.policy_types.iter().flatten().any(|listed| listed == kind);
    let ingress =
        spec.ingress.iter().flatten().filter_map(|rule| resolver.rule(rule.from.as_deref(), rule.ports.as_deref()));
    let egress = spec
        .egress
        .iter()
        .flatten()
        .filter_map(|rule| resolver.egress_rules(rule.to.as_deref(), rule.ports.as_deref()));

    let mut resolved = Policy {
        namespace: meta::namespace(policy).to_owned(),
        pod_selector: spec.pod_selector.clone().unwrap_or_default(),
        ingress: has("Ingress").then(|| ingress.collect()),
        egress: has("Egress").then(|| egress.flatten().collect()),
    };
    let fits = drop_excess(&mut resolved);
    (resolved, fits && !resolver.is_exhausted())
}

/// Drops the rules that do not fit into a ConfigMap, and returns whether all did.
fn drop_excess(policy: &mut Policy) -> bool {
    let mut bytes = to_json(&policy.pod_selector).len();
    let mut fits = bytes <= BYTES_MAX;
    if !fits {
        // No rule fits either, so this isolates all pods of the namespace and allows them nothing.
        policy.pod_selector = Default::default();
    }

    let mut kept = 0;
    for rules in policy.ingress.iter_mut().chain(&mut policy.egress) {
        rules.retain(|rule| {
            let with_rule = bytes + to_json(rule).len();
            if with_rule > BYTES_MAX || kept == RULES_MAX {
                fits = false;
                return false;
            }
            bytes = with_rule;
            kept += 1;
            true
        });
    }
    fits
}

fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("a policy has only strings as keys")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn no_finalizer_keeps_a_deleted_policy_in_force() {
        let cluster = Cluster { namespaces: Vec::new(), pods_with: &|_, _| Vec::new(), dns: None };
        let left = |finalizers: Value| {
            let map = serde_json::from_value(json!({"metadata": {"name": "uid", "finalizers": finalizers}})).unwrap();
            reconcile(None, &[map], &cluster)
        };

        assert!(matches!(left(json!(["example.com/hold"]))[..], [Action::Update { .. }]));
        assert!(matches!(left(json!([]))[..], [Action::Delete { .. }]));
    }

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
        let (resolved, _) = resolve(&serde_json::from_value(policy).unwrap(), &cluster);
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

    #[test]
    fn adjacent_ports_become_one_range() {
        let ports: Vec<Value> = (1..=30_000).map(|port| json!({"port": port})).collect();
        assert_eq!(egress(json!({"ports": ports}))[0]["ports"], json!([{"protocol": "TCP", "numbers": [1, 30_000]}]));
    }

    #[test]
    fn a_rule_that_is_too_large_allows_nothing() {
        let ports: Vec<Value> = (1..=30_000).map(|port| json!({"port": 2 * port})).collect();
        let except: Vec<String> = (1..5000).map(|index| format!("2001:db8:{index:x}::1/128")).collect();
        for rule in [json!({"ports": ports}), json!({"to": [{"ipBlock": {"cidr": "2001:db8::/32", "except": except}}]})]
        {
            assert_eq!(egress(rule), json!([]));
        }
    }

    #[test]
    fn a_selector_that_is_too_large_isolates_the_namespace() {
        let policy =
            json!({"namespace": "a", "podSelector": {"matchLabels": {"a": "x".repeat(BYTES_MAX)}}, "ingress": [{}]});
        let mut policy: Policy = serde_json::from_value(policy).unwrap();
        assert!(!drop_excess(&mut policy));
        assert_eq!(json!(policy), json!({"namespace": "a", "podSelector": {}, "ingress": [], "egress": null}));
    }
}
