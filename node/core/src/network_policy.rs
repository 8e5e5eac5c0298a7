//! NetworkPolicies as one nftables table. Pods are routed, so all their traffic passes the node's forward or input hook,
//! after Service addresses have been translated.
//!
//! Each policy is one chain, to which the chains of its pods jump. Each direction has a base chain of its own, so that `accept`
//! ends only that direction's check.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use k8s_openapi::api::core::v1::Pod;
use xebec_api::typed::{
    network_policy::{Numbers, Policy, Port, Rule, merged, named_ports},
    selector,
};

use crate::pod;

/// Name of the nftables table.
pub const TABLE: &str = "xebec-policy";
/// A chain of it that has rules, and no hook.
pub const CHAIN: &str = "exempt";
/// Each family's keyword and address type, and whether it is IPv4.
const FAMILIES: [(&str, &str, bool); 2] = [("ip", "ipv4_addr", true), ("ip6", "ipv6_addr", false)];

/// What one namespace's policies may cost, in set elements. `nft` takes about a kilobyte for each, and containers wait for it.
const NAMESPACE_COST_MAX: usize = 250_000;
const RULE_COST: usize = 2;
const SET_COST: usize = 40;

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

/// The table for one node.
#[derive(Debug)]
#[non_exhaustive]
pub struct Rendered {
    /// One transaction that replaces the table, or removes it if no pod is isolated.
    pub transaction: String,
    /// Namespaces whose policies cost too much. Their pods are isolated, and the rules beyond the limit allow nothing.
    pub truncated: BTreeSet<String>,
    has_egress: bool,
}

impl Rendered {
    /// Checks egress to the addresses of cluster DNS before DNAT and not after it, so that a policy allows the same
    /// when [another node](crate::dns_failover) answers.
    #[must_use]
    pub fn with_dns_failover(mut self, addresses: &[IpAddr]) -> Self {
        if !self.has_egress {
            return self;
        }

        let text = &mut self.transaction;
        *text += &format!("add chain inet {TABLE} dns {{ type filter hook prerouting priority dstnat - 10; }}\n");
        for address in addresses {
            let query = format!("{} daddr {address}", if address.is_ipv4() { "ip" } else { "ip6" });
            *text += &format!("add rule inet {TABLE} dns {query} ct state new jump egress\n");
            *text += &format!("insert rule inet {TABLE} filter-forward-egress ct original {query} accept\n");
        }
        self
    }
}

/// The addresses and numbers that pods give a named port, by its protocol and name.
type NamedPorts<'a> = BTreeMap<(&'a str, &'a str), BTreeSet<(IpAddr, u16)>>;

#[derive(Default)]
struct Table {
    /// The number of each set by its definition, so that rules with the same peers share one.
    sets: BTreeMap<String, usize>,
    chains: BTreeMap<String, Vec<String>>,
}

/// Adds the rules of one namespace to the table.
struct Namespace<'a> {
    table: &'a mut Table,
    /// Each with its number among the node's pods.
    pods: Vec<(usize, &'a Pod, &'a [IpAddr])>,
    named_ports: NamedPorts<'a>,
    cost: usize,
}

/// The table for this node's `pods`, with their addresses.
pub fn render(policies: &[&Policy], pods: &[(&Pod, Vec<IpAddr>)]) -> Rendered {
    let mut by_namespace = BTreeMap::<&str, Vec<_>>::new();
    for (index, (pod, addresses)) in pods.iter().filter(|(_, addresses)| !addresses.is_empty()).enumerate() {
        by_namespace.entry(pod::namespace(pod)).or_default().push((index, *pod, addresses.as_slice()));
    }

    let mut table = Table::default();
    let mut truncated = BTreeSet::new();
    for (name, pods) in by_namespace {
        let own: Vec<&Policy> = policies.iter().copied().filter(|policy| policy.namespace == name).collect();
        let mut namespace = Namespace::new(&mut table, pods);
        for direction in &DIRECTIONS {
            namespace.isolate(direction, &own);
        }
        if namespace.cost > NAMESPACE_COST_MAX {
            truncated.insert(name.to_owned());
        }
    }

    Rendered { has_egress: table.chains.contains_key("egress"), transaction: table.transaction(), truncated }
}

impl Table {
    fn transaction(mut self) -> String {
        let mut text = format!("add table inet {TABLE}\ndelete table inet {TABLE}\n");
        if self.chains.is_empty() {
            return text;
        }

        // Replies pass, and so does neighbour discovery. What the node itself sends to a pod passes neither hook.
        let exempt =
            ["ct state established,related accept", "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept"];
        self.chains.insert(CHAIN.to_owned(), exempt.map(str::to_owned).into());
        for (hook, direction) in [("forward", "egress"), ("forward", "ingress"), ("input", "egress")] {
            if self.chains.contains_key(direction) {
                let base = format!("type filter hook {hook} priority filter; policy accept;");
                self.chains.insert(
                    format!("filter-{hook}-{direction}"),
                    vec![base, format!("jump {CHAIN}"), format!("jump {direction}")],
                );
            }
        }

        text += &format!("table inet {TABLE} {{\n");
        text.extend(self.sets.iter().map(|(definition, number)| format!("set set-{number} {{ {definition} }}\n")));
        text.extend(self.chains.iter().map(|(name, rules)| format!("chain {name} {{\n{}\n}}\n", rules.join("\n"))));
        text + "}\n"
    }
}

impl<'a> Namespace<'a> {
    fn new(table: &'a mut Table, pods: Vec<(usize, &'a Pod, &'a [IpAddr])>) -> Self {
        let mut named = NamedPorts::new();
        for (_, pod, addresses) in &pods {
            for (key, number) in named_ports(pod) {
                named.entry(key).or_default().extend(addresses.iter().map(|address| (*address, number)));
            }
        }
        Self { table, pods, named_ports: named, cost: 0 }
    }

    /// `None` from the first thing on that exceeds the limit.
    fn charge(&mut self, cost: usize) -> Option<()> {
        self.cost += cost;
        (self.cost <= NAMESPACE_COST_MAX).then_some(())
    }

    /// Gives each pod that a policy selects for this direction a chain that drops what no policy accepts.
    fn isolate(&mut self, direction: &Direction, policies: &[&Policy]) {
        let mut jumps = BTreeMap::<usize, Vec<String>>::new();
        for policy in policies {
            let Some(rules) = (direction.rules)(policy) else { continue };
            let selected = self
                .pods
                .iter()
                .filter(|(_, pod, _)| selector::matches(&policy.pod_selector, pod.metadata.labels.as_ref()));
            let selected: Vec<usize> = selected.map(|(index, ..)| *index).collect();
            if selected.is_empty() {
                continue;
            }

            let jump = self
                .charge(selected.len() * RULE_COST)
                .map(|()| format!("jump {}", self.policy_chain(direction, rules)));
            for index in selected {
                jumps.entry(index).or_default().extend(jump.clone());
            }
        }

        for (index, _, addresses) in &self.pods {
            let Some(mut rules) = jumps.remove(index) else { continue };
            let chain = format!("{}-{index}", direction.name);
            for address in *addresses {
                let family = if address.is_ipv4() { "ip" } else { "ip6" };
                let dispatch = format!("{family} {} {address} goto {chain}", direction.own);
                self.table.chains.entry(direction.name.to_owned()).or_default().push(dispatch);
                // A pod cannot block itself.
                rules.push(format!("{family} {} {address} accept", direction.peer));
            }
            rules.push("drop".to_owned());
            self.table.chains.insert(chain, rules);
        }
    }

    fn policy_chain(&mut self, direction: &Direction, rules: &[Rule]) -> String {
        let statements = rules.iter().map_while(|rule| self.statements(direction, rule)).flatten().collect();
        let name = format!("policy-{}", self.table.chains.len());
        self.table.chains.insert(name.clone(), statements);
        name
    }

    fn statements(&mut self, direction: &Direction, rule: &Rule) -> Option<BTreeSet<String>> {
        let ports = rule.ports.clone().map(merged);
        let mut statements = BTreeSet::new();
        for family @ (keyword, address_type, is_ipv4) in FAMILIES {
            let mut peer_match = String::new();
            if let Some(peers) = &rule.peers {
                let ranges = peers.iter().filter(|range| range.addr().is_ipv4() == is_ipv4);
                let ranges: Vec<String> = ranges.map(|range| range.trunc().to_string()).collect();
                if ranges.is_empty() {
                    continue;
                }
                peer_match = format!("{keyword} {} {} ", direction.peer, self.one_of(address_type, &ranges)?);
            }

            let port_matches = match &ports {
                Some(ports) => self.port_matches(ports, family)?,
                None => vec![String::new()],
            };
            statements.extend(port_matches.iter().map(|port_match| format!("{peer_match}{port_match}accept")));
        }

        self.charge(statements.len() * RULE_COST)?;
        Some(statements)
    }

    /// One match for each protocol's numbers, and one for its names.
    fn port_matches(
        &mut self,
        ports: &[Port],
        (family, address_type, is_ipv4): (&str, &str, bool),
    ) -> Option<Vec<String>> {
        let mut matches = Vec::new();
        for (protocol, keyword) in [("TCP", "tcp"), ("UDP", "udp"), ("SCTP", "sctp")] {
            let mut ranges = Vec::new();
            let mut sockets = BTreeSet::new();
            for port in ports.iter().filter(|port| port.protocol.eq_ignore_ascii_case(protocol)) {
                match &port.numbers {
                    Numbers::Range(first, last) if first < last => ranges.push(format!("{first}-{last}")),
                    Numbers::Range(first, _) => ranges.push(first.to_string()),
                    Numbers::Named(name) => {
                        let of_pods = self.named_ports.get(&(protocol, name.as_str())).into_iter().flatten();
                        sockets.extend(of_pods.copied().filter(|(address, _)| address.is_ipv4() == is_ipv4));
                    }
                }
            }

            if !ranges.is_empty() {
                matches.push(format!("{keyword} dport {} ", self.one_of("inet_service", &ranges)?));
            }
            if !sockets.is_empty() {
                let sockets: Vec<String> =
                    sockets.iter().map(|(address, port)| format!("{address} . {port}")).collect();
                let set = self.set(&format!("type {address_type} . inet_service"), &sockets)?;
                matches.push(format!("{family} daddr . {keyword} dport {set} "));
            }
        }
        Some(matches)
    }

    /// The operand that matches any of these ranges.
    fn one_of(&mut self, element_type: &str, ranges: &[String]) -> Option<String> {
        match ranges {
            [only] => Some(only.clone()),
            _ => self.set(&format!("type {element_type}; flags interval; auto-merge"), ranges),
        }
    }

    fn set(&mut self, declaration: &str, elements: &[String]) -> Option<String> {
        let definition = format!("{declaration}; elements = {{ {} }}", elements.join(", "));
        if !self.table.sets.contains_key(&definition) {
            self.charge(SET_COST + elements.len())?;
        }
        let next = self.table.sets.len();
        Some(format!("@set-{}", self.table.sets.entry(definition).or_insert(next)))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn rules_for(policy: Value) -> String {
        let pod = json!({"metadata": {"namespace": "a", "labels": {"app": "web"}},
            "spec": {"containers": [{"name": "c", "ports": [{"name": "http", "containerPort": 8080}]}]}});
        render(
            &[&serde_json::from_value(policy).unwrap()],
            &[(&serde_json::from_value(pod).unwrap(), vec!["10.0.0.5".parse().unwrap()])],
        )
        .transaction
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
        assert!(text.contains("set set-0 { type ipv4_addr . inet_service; elements = { 10.0.0.5 . 8080 } }"), "{text}");
        let chain = "chain policy-0 {\nip saddr 10.1.0.0/16 ip daddr . tcp dport @set-0 accept\n\
                     ip saddr 10.1.0.0/16 udp dport 5-9 accept\n}";
        assert!(text.contains(chain) && !text.contains("egress"), "{text}");
    }

    fn policy(namespace: &str, first_port: u16, ports: u16) -> Policy {
        let port = |number| Port { protocol: "TCP".to_owned(), numbers: Numbers::Range(number, number) };
        let rule = Rule { peers: None, ports: Some((0..ports).map(|index| port(first_port + 2 * index)).collect()) };
        Policy { namespace: namespace.to_owned(), ingress: Some(vec![rule]), ..Policy::default() }
    }

    fn rendered(policies: &[Policy], namespaces: &[&str]) -> Rendered {
        let pod = |namespace| serde_json::from_value(json!({"metadata": {"namespace": namespace}})).unwrap();
        let pods: Vec<Pod> = namespaces.iter().map(pod).collect();
        let pods: Vec<_> =
            pods.iter().zip(1..).map(|(pod, host)| (pod, vec![IpAddr::from([10, 0, 0, host])])).collect();
        render(&policies.iter().collect::<Vec<_>>(), &pods)
    }

    #[test]
    fn all_pods_share_one_rule_for_all_ports() {
        let text = rendered(&[policy("a", 1, 300)], &["a"; 20]).transaction;
        assert_eq!((text.matches("dport").count(), text.matches("jump policy-0").count()), (1, 20));
    }

    #[test]
    fn a_namespace_beyond_the_limit_stays_isolated_and_costs_no_other_its_rules() {
        let policies: Vec<Policy> =
            (1..=12).map(|first| policy("a", first, 30_000)).chain([policy("b", 80, 1)]).collect();
        let Rendered { transaction, truncated, .. } = rendered(&policies, &["a", "b"]);
        assert_eq!(Vec::from_iter(truncated), ["a"]);
        assert_eq!((transaction.matches("dport @").count(), transaction.matches("drop").count()), (8, 2));
        assert!(transaction.contains("tcp dport 80 accept"));
    }
}
