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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_are_masqueraded_only_towards_the_outside() {
        let text = masquerading(&["10.244.1.0/24".parse().unwrap()], &["10.244.0.0/16".parse().unwrap()]);
        let rule = "ip saddr 10.244.1.0/24 ip daddr != 10.244.0.0/16 masquerade";
        assert!(text.contains(rule) && text.starts_with("add table inet xebec-egress\ndelete table"), "{text}");
    }
}
