//! Masquerading of pod traffic that leaves the pod network: other hosts, the masters included, have no route to pods.

use ipnet::IpNet;

use crate::pod_network::DEVICE;

/// Name of the nftables table.
pub const TABLE: &str = "xebec-egress";

/// A chain of it that has rules, and no hook.
pub const CHAIN: &str = "pods";

/// The table as one transaction that replaces whatever was there before.
pub fn masquerading(pod_cidrs: &[IpNet], cluster_cidrs: &[IpNet]) -> String {
    let mut text = format!("add table inet {TABLE}\ndelete table inet {TABLE}\nadd table inet {TABLE}\n");
    text += &format!("add chain inet {TABLE} postrouting {{ type nat hook postrouting priority srcnat; }}\n");
    text += &format!("add chain inet {TABLE} {CHAIN}\nadd rule inet {TABLE} postrouting jump {CHAIN}\n");
    for cidr in pod_cidrs {
        let family = if cidr.addr().is_ipv4() { "ip" } else { "ip6" };
        let inside = cluster_cidrs.iter().find(|range| range.addr().is_ipv4() == cidr.addr().is_ipv4()).unwrap_or(cidr);
        text += &format!("add rule inet {TABLE} {CHAIN} {family} saddr {cidr} {family} daddr != {inside} masquerade\n");
    }
    text
}

/// To follow [`masquerading`]: lowers the MSS of TCP through VXLAN, for pods that started before the node needed a tunnel.
pub fn mss_clamping() -> String {
    let mut text = format!("add chain inet {TABLE} forward {{ type filter hook forward priority mangle; }}\n");
    for side in ["iifname", "oifname"] {
        text +=
            &format!("add rule inet {TABLE} forward {side} {DEVICE} tcp flags syn tcp option maxseg size set rt mtu\n");
    }
    text
}

/// To follow [`masquerading`]: gives the node's probes of other nodes a source in its pod range, so that firewalls and the network
/// treat them as a pod's packets. They go to the first address of a range, which no pod has.
pub fn probe_source(pod_cidrs: &[IpNet], cluster_cidrs: &[IpNet]) -> String {
    let mut text = String::new();
    for own in pod_cidrs {
        let Some(cluster) = cluster_cidrs.iter().find(|cluster| cluster.contains(own)) else { continue };
        let (ip, zero) = if own.addr().is_ipv4() { ("ip", "0.0.0.0") } else { ("ip6", "::") };

        let is_probe = format!("{ip} daddr {cluster} {ip} daddr & {} == {zero} udp dport 53", own.hostmask());
        let source = own.network();
        text += &format!("add rule inet {TABLE} {CHAIN} {ip} saddr != {cluster} {is_probe} snat {ip} to {source}\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_are_masqueraded_only_towards_the_outside() {
        let text = masquerading(&["10.244.1.0/24".parse().unwrap()], &["10.244.0.0/16".parse().unwrap()]);
        let rule = "ip saddr 10.244.1.0/24 ip daddr != 10.244.0.0/16 masquerade";
        assert!(text.contains(rule) && text.starts_with("add table inet xebec-egress\ndelete table"), "{text}");
    }

    #[test]
    fn only_a_probe_gets_a_source_in_the_pod_range() {
        let text = probe_source(&["10.244.1.0/24".parse().unwrap()], &["10.244.0.0/16".parse().unwrap()]);
        assert!(text.ends_with("ip daddr & 0.0.0.255 == 0.0.0.0 udp dport 53 snat ip to 10.244.1.0\n"), "{text}");
    }
}
