//! Where the addresses of pods and of the cluster meet the host's: a podCIDR that has changed, and host ports.

use std::net::IpAddr;

use ipnet::IpNet;
use serde_json::Value;

use crate::actual::Sandbox;

/// Between the failover of cluster DNS and portmap's rules, which have the usual -100.
const EXEMPTION_PRIORITY: i32 = -101;

/// The ranges in the text of a [`crate::cni::conflist`].
pub fn configured_ranges(conflist: &str) -> Vec<IpNet> {
    let list: Value = serde_json::from_str(conflist).unwrap_or_default();
    let ranges = list["plugins"][0]["ipam"]["ranges"].as_array().into_iter().flatten();
    ranges.filter_map(|range| range[0]["subnet"].as_str()?.parse().ok()).collect()
}

/// Whether a sandbox has an address from a range that its node has lost. Any other may be of another CNI plugin's.
pub fn is_stranded(sandbox: &Sandbox, former: &[IpNet], current: &[IpNet]) -> bool {
    let is_in = |ranges: &[IpNet], address: &IpAddr| ranges.iter().any(|range| range.contains(address));
    let mut addresses = sandbox.ips.iter().filter_map(|address| address.parse().ok());
    addresses.any(|address| is_in(former, &address) && !is_in(current, &address))
}

/// Chains for `table` that keep a pod with `hostPort: 53` from taking the queries to cluster DNS, whose addresses are
/// local ones too. A translation to the same address changes nothing, but no later chain sees the flow.
pub fn host_port_exemption(table: &str, dns_addresses: &[IpAddr]) -> String {
    let mut rules = String::new();
    for address in dns_addresses {
        let ip = if address.is_ipv4() { "ip" } else { "ip6" };
        rules += &format!("{ip} daddr {address} meta l4proto {{ tcp, udp }} th dport 53 dnat {ip} to {address}\n");
    }

    let chain = |hook| format!("chain dns-{hook} {{\ntype nat hook {hook} priority {EXEMPTION_PRIORITY};\n{rules}}}\n");
    format!("table inet {table} {{\n{}{}}}\n", chain("prerouting"), chain("output"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_address_of_the_former_range_is_stranded() {
        let former = configured_ranges(&crate::cni::conflist(&["10.244.1.0/24".parse().unwrap()], 0, "/leases"));
        let current = ["10.244.2.0/24".parse().unwrap()];
        let sandbox = |address: &str| Sandbox {
            id: "s".into(),
            attempt: 0,
            ready: true,
            created_at: jiff::Timestamp::UNIX_EPOCH,
            ips: vec![address.into()],
        };

        let addresses = ["10.244.1.5", "10.244.2.5", "192.0.2.5"];
        assert_eq!(addresses.map(|address| is_stranded(&sandbox(address), &former, &current)), [true, false, false]);
    }
}
