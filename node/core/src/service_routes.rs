//! Routes to ClusterIPs, for a host without a default route.
//!
//! The kernel routes a process's packet before NAT sees it, so without a route `connect` fails. The route is never used: after NAT
//! the packet is routed again. Pods' packets are translated first, and need none.

use std::{collections::BTreeSet, net::IpAddr};

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Service;

/// The protocol number of these routes, beside [that of the pods' routes](crate::pod_network::PROTOCOL).
pub const PROTOCOL: &str = "89";

/// By the text of `/proc/net/route`. A VPN's two halves of the address space count too.
pub fn has_ipv4_default(table: &str) -> bool {
    table.lines().any(|route| route.split_whitespace().nth(1) == Some("00000000"))
}

/// By the text of `/proc/net/ipv6_route`, which always has a default route that rejects, on `lo`.
pub fn has_ipv6_default(table: &str) -> bool {
    let is_default = |route: &str| route.starts_with(&format!("{} 00 ", "0".repeat(32))) && !route.ends_with(" lo");
    table.lines().any(is_default)
}

/// The ClusterIPs of the families for which `needs_route` holds.
pub fn wanted<'a>(
    services: impl IntoIterator<Item = &'a Service>,
    needs_route: impl Fn(&IpAddr) -> bool,
) -> BTreeSet<IpNet> {
    let listed = services.into_iter().filter_map(|service| service.spec.as_ref()?.cluster_ips.as_ref()).flatten();
    listed.filter_map(|address| address.parse().ok()).filter(needs_route).map(IpNet::from).collect()
}

/// The input of `ip -batch`.
pub fn commands(present: &BTreeSet<IpNet>, wanted: &BTreeSet<IpNet>, interface: &str) -> String {
    let deletions = present.difference(wanted).map(|address| format!("route del {address} proto {PROTOCOL}\n"));
    let additions =
        wanted.difference(present).map(|address| format!("route replace {address} dev {interface} proto {PROTOCOL}\n"));
    deletions.chain(additions).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_subnets_route_and_the_kernels_rejecting_one_are_no_default_route() {
        let subnet = "Iface\tDestination\tGateway\neth0\t000200C0\t00000000\n";
        assert!(!has_ipv4_default(subnet) && has_ipv4_default(&format!("{subnet}eth0\t00000000\t010200C0\n")));

        let default = |interface| {
            format!("{0} 00 {0} 00 {0} ffffffff 00000001 00000000 00200200 {interface:>8}\n", "0".repeat(32))
        };
        assert!(!has_ipv6_default(&default("lo")) && has_ipv6_default(&default("eth0")));
    }

    #[test]
    fn only_the_cluster_ips_of_a_family_without_a_default_route_get_one() {
        let service =
            |addresses| serde_json::from_value::<Service>(json!({"spec": {"clusterIPs": addresses}})).unwrap();
        let services = [service(json!(["10.96.0.1", "fd00::1"])), service(json!(["None"]))];

        let present = ["10.96.0.7/32".parse().unwrap()].into();
        assert_eq!(
            commands(&present, &wanted(&services, IpAddr::is_ipv4), "eth0"),
            "route del 10.96.0.7/32 proto 89\nroute replace 10.96.0.1/32 dev eth0 proto 89\n"
        );
    }
}
