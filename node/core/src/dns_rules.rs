//! The nftables table of cluster DNS: its port, and its [failover](crate::dns_failover).
//!
//! A socket at port 53 of any address would keep a DNS server on the host's network from binding the wildcard address. So the agent
//! listens at another port (ADR 0150). A query's port is rewritten after all other rules, and a response's before them: connection
//! tracking, NetworkPolicies and the host's firewall see only port 53.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::dns_failover::{CHAIN, TABLE};

/// Among the ports that Kubernetes' components reserve, and used by none.
pub const LISTEN_PORT: u16 = 10253;

const PROTOCOLS: [&str; 2] = ["tcp", "udp"];
const TCP_OR_UDP: &str = "meta l4proto { tcp, udp }";
const HAS_SOCKET: &str = "socket wildcard 0";
/// Before the exemption of these addresses from host ports.
const FAILOVER_PRIORITY: i32 = -102;
/// After all filters and source NAT.
const QUERY_PRIORITY: i32 = 1000;
/// Before iptables' table `raw`.
const RESPONSE_PRIORITY: i32 = -350;
const RAW_PRIORITY: i32 = -300;

/// Where a node serves DNS.
pub struct DnsRules<'a> {
    /// At most one of each family.
    pub addresses: &'a [IpAddr],
    /// The port of the agent's sockets.
    pub listen_port: u16,
}

impl DnsRules<'_> {
    /// The table as one transaction. `peers` are the [candidates](crate::dns_failover::candidates) that respond.
    pub fn with_failover(&self, own_ranges: &[IpNet], peers: &[IpAddr]) -> String {
        self.failover(own_ranges, peers, &PROTOCOLS)
    }

    /// The table of an agent that stops: new flows go to the peers, while it answers what it has received.
    pub fn draining(&self, own_ranges: &[IpNet], peers: &[IpAddr]) -> String {
        self.failover(own_ranges, peers, &[])
    }

    fn failover(&self, own_ranges: &[IpNet], peers: &[IpAddr], local_protocols: &[&str]) -> String {
        let port = self.listen_port;
        let mut rules = String::new();
        for address in self.addresses {
            let ip = family(*address);
            for own in own_ranges.iter().map(IpNet::network).filter(|own| family(*own) == ip) {
                rules += &format!("{ip} daddr {own} {TCP_OR_UDP} th dport 53 dnat {ip} to {address}\n");
            }

            let peers = peers.iter().filter(|peer| family(**peer) == ip);
            let choices: Vec<String> = peers.enumerate().map(|(index, peer)| format!("{index} : {peer}")).collect();
            if choices.is_empty() {
                continue;
            }

            // A socket is looked up by the packet's port, so the query has the agent's for just that long.
            for protocol in local_protocols {
                let field = format!("{protocol} dport");
                rules +=
                    &format!("{ip} daddr {address} {field} 53 {field} set {port} {HAS_SOCKET} {field} set 53 return\n");
                rules += &format!("{ip} daddr {address} {field} {port} {field} set 53\n");
            }
            let peer = format!("numgen random mod {} map {{ {} }}", choices.len(), choices.join(", "));
            rules += &format!("{ip} daddr {address} {TCP_OR_UDP} th dport 53 dnat {ip} to {peer}\n");
        }
        self.table(&base_chain("failover", "nat", "prerouting", FAILOVER_PRIORITY, &rules))
    }

    /// The table beside kube-proxy, which rejects new connections to `kube-dns` since it has no endpoints. Untracked packets
    /// pass its rules, as with NodeLocal DNSCache; they cannot be sent to another node.
    pub fn untracked(&self) -> String {
        let mut rules = String::new();
        for address in self.addresses {
            let ip = family(*address);
            rules += &format!("{ip} daddr {address} {TCP_OR_UDP} th dport 53 notrack\n");
            rules += &format!("{ip} saddr {address} {TCP_OR_UDP} th sport 53 notrack\n");
        }
        let chains = ["prerouting", "output"].map(|hook| base_chain("untracked", "filter", hook, RAW_PRIORITY, &rules));
        self.table(&chains.concat())
    }

    fn table(&self, chains: &str) -> String {
        let port = self.listen_port;
        let mut queries = String::new();
        let mut responses = String::new();
        for address in self.addresses {
            let ip = family(*address);
            for protocol in PROTOCOLS {
                queries +=
                    &format!("{ip} daddr {address} {protocol} dport 53 {protocol} dport set {port} jump {CHAIN}\n");
                responses += &format!("{ip} saddr {address} {protocol} sport {port} {protocol} sport set 53\n");
            }
        }

        let input = base_chain("queries", "filter", "input", QUERY_PRIORITY, &queries);
        let output = base_chain("responses", "filter", "output", RESPONSE_PRIORITY, &responses);
        // An open TCP connection must get its reset.
        let unserved = format!("chain {CHAIN} {{\n{HAS_SOCKET} return\ntcp flags & syn == 0 return\ndrop\n}}\n");
        let reset = format!("add table inet {TABLE}\ndelete table inet {TABLE}\n");
        format!("{reset}table inet {TABLE} {{\n{unserved}{input}{output}{chains}}}\n")
    }
}

fn base_chain(name: &str, kind: &str, hook: &str, priority: i32, rules: &str) -> String {
    format!("chain {name}-{hook} {{\ntype {kind} hook {hook} priority {priority}; policy accept;\n{rules}}}\n")
}

fn family(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "ip" } else { "ip6" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_leaves_the_node_only_if_it_has_no_socket_and_a_peer_responds() {
        let rules = DnsRules { addresses: &["10.96.0.10".parse().unwrap()], listen_port: LISTEN_PORT };
        let own = ["10.244.1.0/24".parse().unwrap()];
        assert!(!rules.with_failover(&own, &[]).contains("numgen"));

        let text = rules.with_failover(&own, &["10.244.2.0".parse().unwrap()]).replace("ip daddr 10.96.0.10 ", "");
        let expected = "udp dport 53 udp dport set 10253 socket wildcard 0 udp dport set 53 return\n\
            udp dport 10253 udp dport set 53\n\
            meta l4proto { tcp, udp } th dport 53 dnat ip to numgen random mod 1 map { 0 : 10.244.2.0 }\n";
        assert!(text.contains(expected), "{text}");
    }

    #[test]
    fn a_draining_node_keeps_new_flows_only_without_a_peer() {
        let rules = DnsRules { addresses: &["10.96.0.10".parse().unwrap()], listen_port: LISTEN_PORT };
        assert_eq!(rules.draining(&[], &[]), rules.with_failover(&[], &[]));

        let text = rules.draining(&[], &["10.244.2.0".parse().unwrap()]);
        assert!(text.contains("numgen") && !text.contains("set 53 return"), "{text}");
    }
}
