//! NetworkPolicies as one nftables table. Pods are routed, so all their traffic passes the node's forward or input hook,
//! after Service addresses have been translated.

use std::{collections::BTreeMap, net::IpAddr};

use k8s_openapi::api::core::v1::Pod;
use xebec_api::typed::{
    network_policy::{Numbers, Policy, Port, Rule, named_port},
    selector,
};

use crate::pod;

/// Name of the nftables table.
pub const TABLE: &str = "xebec-policy";
/// A chain of it that has rules, and no hook.
pub const CHAIN: &str = "exempt";
/// Each family's keyword and address type, and whether it is IPv4.
const FAMILIES: [(&str, &str, bool); 2] = [("ip", "ipv4_addr", true), ("ip6", "ipv6_addr", false)];

/// A direction's chain, and the fields that have the pod's address and the peer's.
struct Direction {
    name: &'static str,
    own: &'static str,
    peer: &'static str,
    rules: fn(&Policy) -> Option<&Vec<Rule>>,
}

const DIRECTIONS: [Direction; 2] = [
    Direction { name: "egress", own: "saddr", peer: "daddr", rules: |policy| policy.egress.as_ref() },
    Direction { name: "ingress", own: "daddr", peer: "saddr", rules: |policy| policy.ingress.as_ref() },
];

#[derive(Default)]
struct Table {
    /// Definitions by name.
    sets: BTreeMap<String, String>,
    chains: BTreeMap<String, Vec<String>>,
}

/// One transaction that replaces the table, or removes it if no pod is isolated. `pods` are this node's, with their addresses.
pub fn ruleset(policies: &[&Policy], pods: &[(&Pod, Vec<IpAddr>)]) -> String {
    let mut table = Table::default();
    for (index, (pod, addresses)) in pods.iter().filter(|(_, addresses)| !addresses.is_empty()).enumerate() {
        for direction in &DIRECTIONS {
            table.isolate(&format!("{}-{index}", direction.name), direction, pod, addresses, policies);
        }
    }
    let mut text = format!("add table inet {TABLE}\ndelete table inet {TABLE}\n");
    if table.chains.is_empty() {
        return text;
    }
    // Replies pass, and so does neighbour discovery. What the node itself sends to a pod passes neither hook.
    let exempt =
        ["ct state established,related accept", "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept"];
    table.chains.insert(CHAIN.to_owned(), exempt.map(str::to_owned).into());
    for (hook, directions) in [("forward", &DIRECTIONS[..]), ("input", &DIRECTIONS[..1])] {
        let jumps = directions.iter().filter(|direction| table.chains.contains_key(direction.name));
        let head = [format!("type filter hook {hook} priority filter; policy accept;"), format!("jump {CHAIN}")];
        let rules = head.into_iter().chain(jumps.map(|direction| format!("jump {}", direction.name))).collect();
        table.chains.insert(format!("filter-{hook}"), rules);
    }
    text += &format!("table inet {TABLE} {{\n");
    text.extend(table.sets.iter().map(|(name, definition)| format!("set {name} {{ {definition} }}\n")));
    text.extend(table.chains.iter().map(|(name, rules)| format!("chain {name} {{\n{}\n}}\n", rules.join("\n"))));
    text + "}\n"
}

impl Table {
    /// Gives the pod a chain that drops what no rule allows, if a policy selects it for this direction.
    fn isolate(&mut self, chain: &str, direction: &Direction, pod: &Pod, addresses: &[IpAddr], policies: &[&Policy]) {
        let selects = |policy: &Policy| {
            policy.namespace == pod::namespace(pod)
                && selector::matches(&policy.pod_selector, pod.metadata.labels.as_ref())
        };
        let selecting = policies.iter().enumerate().filter(|(_, policy)| selects(policy));
        let selecting: Vec<_> =
            selecting.filter_map(|(index, policy)| Some((index, (direction.rules)(policy)?))).collect();
        if selecting.is_empty() {
            return;
        }
        let mut rules = Vec::new();
        for address in addresses {
            let family = if address.is_ipv4() { "ip" } else { "ip6" };
            let dispatch = format!("{family} {} {address} goto {chain}", direction.own);
            self.chains.entry(direction.name.to_owned()).or_default().push(dispatch);
            // A pod cannot block itself.
            rules.push(format!("{family} {} {address} return", direction.peer));
        }
        for (policy, allowed) in selecting {
            for (index, rule) in allowed.iter().enumerate() {
                let ports = port_matches(rule, pod);
                for peers in self.peer_matches(&format!("{}-{policy}-{index}", direction.name), direction, rule) {
                    rules.extend(ports.iter().map(|port| format!("{peers}{port}return")));
                }
            }
        }
        rules.push("drop".to_owned());
        self.chains.insert(chain.to_owned(), rules);
    }

    fn peer_matches(&mut self, set: &str, direction: &Direction, rule: &Rule) -> Vec<String> {
        let Some(peers) = &rule.peers else { return vec![String::new()] };
        let mut matches = Vec::new();
        for (family, address_type, is_ipv4) in FAMILIES {
            let ranges = || {
                peers.iter().filter(|range| range.addr().is_ipv4() == is_ipv4).map(|range| range.trunc().to_string())
            };
            if ranges().next().is_some() {
                let elements = || ranges().collect::<Vec<_>>().join(", ");
                let definition =
                    || format!("type {address_type}; flags interval; auto-merge; elements = {{ {} }}", elements());
                self.sets.entry(format!("{set}-{family}")).or_insert_with(definition);
                matches.push(format!("{family} {} @{set}-{family} ", direction.peer));
            }
        }
        matches
    }
}

fn port_matches(rule: &Rule, pod: &Pod) -> Vec<String> {
    let Some(ports) = &rule.ports else { return vec![String::new()] };
    let one = |Port { protocol, numbers }: &Port| {
        let keyword = ["tcp", "udp", "sctp"].into_iter().find(|known| known.eq_ignore_ascii_case(protocol))?;
        let (first, last) = match numbers {
            Numbers::Range(first, last) => (*first, *last),
            Numbers::Named(name) => named_port(pod, protocol, name).map(|number| (number, number))?,
        };
        Some(if first < last {
            format!("{keyword} dport {first}-{last} ")
        } else {
            format!("{keyword} dport {first} ")
        })
    };
    ports.iter().filter_map(one).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn rules_for(policy: Value) -> String {
        let pod = json!({"metadata": {"namespace": "a", "labels": {"app": "web"}},
            "spec": {"containers": [{"name": "c", "ports": [{"name": "http", "containerPort": 8080}]}]}});
        ruleset(
            &[&serde_json::from_value(policy).unwrap()],
            &[(&serde_json::from_value(pod).unwrap(), vec!["10.0.0.5".parse().unwrap()])],
        )
    }

    #[test]
    fn a_pod_that_no_policy_selects_has_no_rules() {
        for (namespace, app) in [("b", "web"), ("a", "db")] {
            let text =
                rules_for(json!({"namespace": namespace, "podSelector": {"matchLabels": {"app": app}}, "ingress": []}));
            assert_eq!(text.lines().count(), 2, "{text}");
        }
    }

    #[test]
    fn named_ports_are_the_pods_own_and_a_rule_without_peers_allows_nobody() {
        let ports = json!([{"protocol": "TCP", "numbers": "http"}, {"protocol": "UDP", "numbers": "http"}, {"protocol": "UDP", "numbers": [5, 9]}]);
        let text = rules_for(
            json!({"namespace": "a", "podSelector": {}, "ingress": [{"peers": ["10.1.0.0/16"], "ports": ports}, {"peers": []}]}),
        );
        let chain = "chain ingress-0 {\nip saddr 10.0.0.5 return\nip saddr @ingress-0-0-ip tcp dport 8080 return\n\
                     ip saddr @ingress-0-0-ip udp dport 5-9 return\ndrop\n}";
        assert!(text.contains(chain) && !text.contains("egress"), "{text}");
    }
}
