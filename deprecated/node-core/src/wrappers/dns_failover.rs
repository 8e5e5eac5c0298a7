//! The released DNS rules, for a server at port 53. The agent's own have other chains and priorities.

use std::net::IpAddr;

use ipnet::IpNet;

use live::dns_failover::{CHAIN, TABLE};

const QUERY: &str = "meta l4proto { tcp, udp } th dport 53";
const RESPONSE: &str = "meta l4proto { tcp, udp } th sport 53";
const HAS_SOCKET: &str = "socket wildcard 0";
/// Before the exemption of these addresses from host ports.
const FAILOVER_PRIORITY: i32 = -102;

/// The table of a node that serves DNS at `addresses`. `peers` are the candidates that respond.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
pub fn ruleset(addresses: &[IpAddr], own_ranges: &[IpNet], peers: &[IpAddr]) -> String {
    let mut rules = String::new();
    for address in addresses {
        let ip = family(*address);
        for own in own_ranges.iter().map(IpNet::network).filter(|own| family(*own) == ip) {
            rules += &format!("{ip} daddr {own} {QUERY} dnat {ip} to {address}\n");
        }

        let peers = peers.iter().filter(|peer| family(**peer) == ip);
        let choices: Vec<String> = peers.enumerate().map(|(index, peer)| format!("{index} : {peer}")).collect();
        if !choices.is_empty() {
            let peer = format!("numgen random mod {} map {{ {} }}", choices.len(), choices.join(", "));
            rules += &format!("{ip} daddr {address} {QUERY} {HAS_SOCKET} return\n");
            rules += &format!("{ip} daddr {address} {QUERY} dnat {ip} to {peer}\n");
        }
    }
    table(addresses, &base_chain("nat", "prerouting", FAILOVER_PRIORITY, &rules))
}

/// The table beside kube-proxy, which rejects new connections to `kube-dns` since it has no endpoints. Untracked packets
/// pass its rules, as with NodeLocal DNSCache; they cannot be sent to another node.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
pub fn untracked_ruleset(addresses: &[IpAddr]) -> String {
    let mut rules = String::new();
    for address in addresses {
        let ip = family(*address);
        rules += &format!("{ip} daddr {address} {QUERY} notrack\n{ip} saddr {address} {RESPONSE} notrack\n");
    }
    table(addresses, &["prerouting", "output"].map(|hook| base_chain("filter", hook, -300, &rules)).concat())
}

fn table(addresses: &[IpAddr], chains: &str) -> String {
    let queries: String = addresses
        .iter()
        .map(|address| format!("{} daddr {address} {QUERY} jump {CHAIN}\n", family(*address)))
        .collect();
    let input = base_chain("filter", "input", 0, &queries);
    // An open TCP connection must get its reset.
    let unserved = format!("chain {CHAIN} {{\n{HAS_SOCKET} return\ntcp flags & syn == 0 return\ndrop\n}}\n");
    format!("add table inet {TABLE}\ndelete table inet {TABLE}\ntable inet {TABLE} {{\n{unserved}{input}{chains}}}\n")
}

fn base_chain(kind: &str, hook: &str, priority: i32, rules: &str) -> String {
    format!("chain {kind}-{hook} {{\ntype {kind} hook {hook} priority {priority}; policy accept;\n{rules}}}\n")
}

fn family(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "ip" } else { "ip6" }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(node: u8) -> IpNet {
        format!("10.244.{node}.0/24").parse().unwrap()
    }

    #[test]
    fn a_query_leaves_the_node_only_if_it_has_no_socket_and_a_peer_responds() {
        let address = ["10.96.0.10".parse().unwrap()];
        assert!(!ruleset(&address, &[range(1)], &[]).contains("numgen"));

        let text = ruleset(&address, &[range(1)], &[range(2).network()]).replace(QUERY, "DNS");
        let expected = "ip daddr 10.244.1.0 DNS dnat ip to 10.96.0.10\n\
            ip daddr 10.96.0.10 DNS socket wildcard 0 return\n\
            ip daddr 10.96.0.10 DNS dnat ip to numgen random mod 1 map { 0 : 10.244.2.0 }\n";
        assert!(text.contains(expected), "{text}");
    }
}
