//! The rules for each Service port.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use ipnet::IpNet;

use super::table::HAIRPINS;
use super::{Endpoint, Family, Options, Ruleset, ServicePort};

/// The packet mark that asks for masquerading (kube-proxy's `--iptables-masquerade-bit` 14).
const MASQUERADE_MARK: &str = "0x4000";
/// The part of a port's name in the names of its chains and sets. With an IPv6 endpoint those stay within the kernel's 255 bytes,
/// beyond which it would reject the whole transaction.
const PORT_NAME_BYTES_MAX: usize = 180;
/// Endpoints among which a chain chooses by rules, which a new connection passes one by one. More get a map. The kernel takes time
/// in the square of the number of maps to load a table, so ordinary Services have none.
const CHOICES_BY_RULES_MAX: usize = 64;

pub(super) fn render<A: Family>(options: &Options<A>, ports: &[ServicePort<A>], node_port_ranges: &[IpNet]) -> Ruleset {
    let mut rules = Ruleset::new::<A>();
    base::<A>(&mut rules, node_port_ranges);
    for port in ports {
        service(&mut rules, options, port);
    }
    rules
}

fn base<A: Family>(rules: &mut Ruleset, node_port_ranges: &[IpNet]) {
    let ip = A::NFT;
    let mut to_node = format!("fib daddr type local {ip} daddr != {}", A::LOOPBACK);
    if !node_port_ranges.is_empty() {
        let own = IpNet::aggregate(&node_port_ranges.to_vec()).into_iter().filter_map(A::net);
        let own: Vec<String> = own.map(|range| range.to_string()).collect();
        to_node +=
            &format!(" {ip} daddr {{ {} }}", if own.is_empty() { A::NO_HOST.to_string() } else { own.join(", ") });
    }

    for (chain, rule) in [
        ("nat-prerouting", "jump services".to_owned()),
        ("nat-output", "jump services".to_owned()),
        ("services", format!("{ip} daddr . meta l4proto . th dport vmap @service-ips")),
        ("services", format!("{to_node} meta l4proto . th dport vmap @node-ports")),
        ("filter-prerouting", "ct state new jump refusals".to_owned()),
        ("filter-output", "ct state new jump refusals".to_owned()),
        ("refusals", format!("{ip} daddr . meta l4proto . th dport vmap @refused-ips")),
        ("refusals", format!("{to_node} meta l4proto . th dport vmap @refused-node-ports")),
        ("mark-for-masquerade", format!("meta mark set meta mark or {MASQUERADE_MARK}")),
        // A pod that reaches itself through its Service would answer itself directly.
        ("nat-postrouting", format!("ct status dnat {ip} saddr . {ip} daddr @{HAIRPINS} jump mark-for-masquerade")),
        ("nat-postrouting", format!("meta mark & {MASQUERADE_MARK} == 0 return")),
        // The mark goes, so that an encapsulated packet is not masqueraded once more.
        ("nat-postrouting", format!("meta mark set meta mark xor {MASQUERADE_MARK}")),
        ("nat-postrouting", "masquerade fully-random".to_owned()),
        ("do-reject", "reject".to_owned()),
        ("do-drop", "drop".to_owned()),
    ] {
        rules.rule(chain, rule);
    }
}

fn service<A: Family>(rules: &mut Ruleset, options: &Options<A>, port: &ServicePort<A>) {
    let ip = A::NFT;
    let at = |address: &A| format!("{address} . {} . {}", port.protocol, port.port);
    let from_pods = options.cluster_cidr.map(|range| format!("{ip} saddr {range}"));
    // Traffic that must stay on a node without endpoints is dropped there, not rejected: elsewhere there are some
    // (upstream `internalTrafficPolicy`, `externalTrafficPolicy`).
    let refusal = if port.any { "goto do-drop" } else { "goto do-reject" };

    let internal = port.internal_endpoints();
    let cluster_chain = format!("cluster-{}", suffix(port));
    if internal.is_empty() {
        rules.element("refused-ips", at(&port.cluster_ip), refusal.to_owned());
    } else {
        let entry = format!("internal-{}", suffix(port));
        if let Some(range) = options.cluster_cidr {
            rules.rule(&entry, format!("{ip} saddr != {range} jump mark-for-masquerade"));
        }
        let balanced = if port.internal_local { format!("local-{}", suffix(port)) } else { cluster_chain.clone() };
        rules.rule(&entry, format!("goto {balanced}"));
        rules.element("service-ips", at(&port.cluster_ip), format!("goto {entry}"));
    }

    let outside = !port.external_ips.is_empty() || !port.load_balancer_ips.is_empty() || port.node_port.is_some();
    if outside && !port.any {
        refuse_outside(rules, port, "goto do-reject");
    } else if outside {
        let entry = format!("external-{}", suffix(port));
        external(rules, port, &entry, &cluster_chain, from_pods.as_deref());
    }

    let uses_local = (port.internal_local || (outside && port.external_local)) && !port.local.is_empty();
    let uses_cluster = (!port.internal_local || outside) && port.any;
    if uses_cluster {
        balance(rules, port, &cluster_chain, &port.cluster);
    }
    if uses_local {
        balance(rules, port, &format!("local-{}", suffix(port)), &port.local);
    }
}

fn refuse_outside<A: Family>(rules: &mut Ruleset, port: &ServicePort<A>, verdict: &str) {
    for address in port.external_ips.iter().chain(&port.load_balancer_ips) {
        rules.element("refused-ips", format!("{address} . {} . {}", port.protocol, port.port), verdict.to_owned());
    }
    if let Some(number) = port.node_port {
        rules.element("refused-node-ports", format!("{} . {number}", port.protocol), verdict.to_owned());
    }
}

fn external<A: Family>(
    rules: &mut Ruleset,
    port: &ServicePort<A>,
    entry: &str,
    cluster_chain: &str,
    from_pods: Option<&str>,
) {
    let ip = A::NFT;
    if port.external_local {
        // Pods and the node itself are part of the cluster whichever address they use: the policy is for other clients.
        if let Some(from_pods) = from_pods {
            rules.rule(entry, format!("{from_pods} goto {cluster_chain}"));
        }
        rules.rule(entry, "fib saddr type local jump mark-for-masquerade");
        rules.rule(entry, format!("fib saddr type local goto {cluster_chain}"));
        // Others keep their source address, and find only what is on this node; health checks lead them elsewhere.
        let verdict = if port.local.is_empty() { "drop".to_owned() } else { format!("goto local-{}", suffix(port)) };
        rules.rule(entry, verdict);
    } else {
        rules.rule(entry, "jump mark-for-masquerade");
        rules.rule(entry, format!("goto {cluster_chain}"));
    }

    let at = |address: &A| format!("{address} . {} . {}", port.protocol, port.port);
    for address in &port.external_ips {
        rules.element("service-ips", at(address), format!("goto {entry}"));
    }

    let gate = if port.source_ranges.is_empty() || port.load_balancer_ips.is_empty() {
        entry.to_owned()
    } else {
        let gate = format!("admission-{}", suffix(port));
        for range in &port.source_ranges {
            rules.rule(&gate, format!("{ip} saddr {range} goto {entry}"));
        }
        rules.rule(&gate, "drop");
        gate
    };
    for address in &port.load_balancer_ips {
        rules.element("service-ips", at(address), format!("goto {gate}"));
    }

    if let Some(number) = port.node_port {
        rules.element("node-ports", format!("{} . {number}", port.protocol), format!("goto {entry}"));
    }
}

/// The chain that sends a connection to one of the endpoints.
fn balance<A: Family>(rules: &mut Ruleset, port: &ServicePort<A>, chain: &str, endpoints: &BTreeSet<Endpoint<A>>) {
    rules.hairpins.extend(endpoints.iter().map(|endpoint| format!("{0} . {0}", endpoint.address)));

    let choices: Vec<String> = if let Some(seconds) = port.affinity_seconds {
        endpoints.iter().map(|endpoint| with_affinity(rules, port, chain, endpoint, seconds)).collect()
    } else if endpoints.len() > CHOICES_BY_RULES_MAX {
        rules.rule(chain, dnat_by_map(port, endpoints));
        // A packet that is in the old chain while a transaction replaces it finds that map empty. Past NAT, its flow would time out.
        endpoints.iter().take(1).map(|endpoint| dnat(port, endpoint)).collect()
    } else {
        endpoints.iter().map(|endpoint| dnat(port, endpoint)).collect()
    };

    // Each rule takes an equal share of what the rules before it have left.
    for (index, choice) in choices.iter().enumerate() {
        match choices.len() - index {
            1 => rules.rule(chain, choice),
            left => rules.rule(chain, format!("numgen random mod {left} == 0 {choice}")),
        }
    }
}

fn dnat<A: Family>(port: &ServicePort<A>, endpoint: &Endpoint<A>) -> String {
    format!("meta l4proto {} dnat to {}", port.protocol, SocketAddr::new(endpoint.address.into(), endpoint.port))
}

fn dnat_by_map<A: Family>(port: &ServicePort<A>, endpoints: &BTreeSet<Endpoint<A>>) -> String {
    let element =
        |(index, endpoint): (usize, &Endpoint<A>)| format!("{index} : {} . {}", endpoint.address, endpoint.port);
    let elements: Vec<String> = endpoints.iter().enumerate().map(element).collect();

    let choice = format!("numgen random mod {} map {{ {} }}", elements.len(), elements.join(", "));
    format!("meta l4proto {} dnat {} addr . port to {choice}", port.protocol, A::NFT)
}

/// Sends the endpoint's known clients to it. Returns the verdict that does so for a new client, and remembers that one.
fn with_affinity<A: Family>(
    rules: &mut Ruleset,
    port: &ServicePort<A>,
    chain: &str,
    endpoint: &Endpoint<A>,
    seconds: u32,
) -> String {
    let ip = A::NFT;
    // Names cannot have colons.
    let name = format!("{}/{}/{}", suffix(port), endpoint.address, endpoint.port).replace(':', ".");
    let target = format!("endpoint-{name}");
    let clients = format!("affinity-{name}/{seconds}");
    rules.rule(chain, format!("{ip} saddr @{clients} goto {target}"));

    // Two rules, since an update of a full set ends its rule.
    if !rules.chains.contains_key(&target) {
        rules.rule(&target, format!("update @{clients} {{ {ip} saddr }}"));
        rules.rule(&target, dnat(port, endpoint));
        rules.sets.insert(clients, seconds);
    }
    format!("goto {target}")
}

/// A short hash keeps names apart should two differ only in what is cut off, or in characters that names cannot have (FNV-1a, 32 bits).
fn suffix<A: Family>(port: &ServicePort<A>) -> String {
    let hash = port.name.bytes().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    format!("{hash:08x}-{}", &port.name[..port.name.floor_char_boundary(PORT_NAME_BYTES_MAX)])
}
