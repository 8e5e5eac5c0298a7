//! The rules of pods' host ports.
//!
//! The CNI plugin `portmap` writes its own when a sandbox is made, and never again. These come after them, so they count only once a
//! firewall's reload has removed those.

use std::{collections::BTreeSet, net::IpAddr};

use k8s_openapi::api::core::v1::Pod;

use crate::pod;

/// Name of the nftables table.
pub const TABLE: &str = "xebec-host-ports";
/// A chain of it that has rules, and no hook.
pub const CHAIN: &str = "mappings";
/// After portmap's and the service proxy's -100.
const PRIORITY: i32 = -99;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Mapping {
    pod: IpAddr,
    protocol: &'static str,
    host_port: i32,
    /// `None` for all addresses of the pod's family.
    host: Option<IpAddr>,
    container_port: i32,
}

/// The table for these running pods, as one transaction. Without host ports there is no table.
pub fn ruleset<'a>(pods: impl IntoIterator<Item = &'a Pod>) -> String {
    let reset = format!("add table inet {TABLE}\ndelete table inet {TABLE}\n");
    let all: BTreeSet<Mapping> = pods.into_iter().flat_map(mappings).collect();
    if all.is_empty() {
        return reset;
    }

    let mut translations = String::new();
    for Mapping { pod, protocol, host_port, host, container_port } in &all {
        let (ip, family) = if pod.is_ipv4() { ("ip", "ipv4") } else { ("ip6", "ipv6") };
        let address = host.map_or_else(|| format!("meta nfproto {family}"), |host| format!("{ip} daddr {host}"));
        let target =
            if pod.is_ipv4() { format!("{pod}:{container_port}") } else { format!("[{pod}]:{container_port}") };
        translations += &format!("{address} {protocol} dport {host_port} dnat {ip} to {target}\n");
    }

    // A pod could not answer itself, nor the host's loopback address.
    let mut masquerading = String::new();
    for pod in all.iter().map(|mapping| mapping.pod).collect::<BTreeSet<_>>() {
        let (ip, loopback) = if pod.is_ipv4() { ("ip", ", 127.0.0.0/8") } else { ("ip6", "") };
        masquerading += &format!("ct status dnat {ip} daddr {pod} {ip} saddr {{ {pod}{loopback} }} masquerade\n");
    }

    // A neighbour could otherwise send to 127.0.0.1, and reach a port that is bound there.
    format!(
        "{reset}table inet {TABLE} {{
chain {CHAIN} {{\n{translations}}}
chain prerouting {{
type nat hook prerouting priority {PRIORITY};
ip daddr 127.0.0.0/8 return
fib daddr type local jump {CHAIN}
}}
chain output {{
type nat hook output priority {PRIORITY};
ip6 daddr ::1 return
fib daddr type local jump {CHAIN}
}}
chain postrouting {{\ntype nat hook postrouting priority 101;\n{masquerading}}}
}}\n"
    )
}

fn mappings(pod: &Pod) -> Vec<Mapping> {
    if pod::host_network(pod) {
        return Vec::new();
    }
    let listed = pod.status.iter().flat_map(|status| status.pod_ips.iter().flatten());
    let addresses: Vec<IpAddr> = listed.filter_map(|entry| entry.ip.parse().ok()).collect();

    let mut found = Vec::new();
    for port in pod::long_running_containers(pod).flat_map(|container| container.ports.iter().flatten()) {
        let Some(host_port) = port.host_port.filter(|number| is_port(*number) && is_port(port.container_port)) else {
            continue;
        };
        let Ok(host) = port.host_ip.as_deref().filter(|text| !text.is_empty()).map(str::parse::<IpAddr>).transpose()
        else {
            continue;
        };
        let protocol = match port.protocol.as_deref() {
            Some("UDP") => "udp",
            Some("SCTP") => "sctp",
            _ => "tcp",
        };

        for pod in addresses.iter().copied().filter(|pod| host.is_none_or(|host| host.is_ipv4() == pod.is_ipv4())) {
            let host = host.filter(|host| !host.is_unspecified());
            found.push(Mapping { pod, protocol, host_port, host, container_port: port.container_port });
        }
    }
    found
}

/// A static pod is not validated, and one invalid rule would fail them all.
fn is_port(number: i32) -> bool {
    (1..=65_535).contains(&number)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn translations(host_network: bool) -> Vec<String> {
        let ports = json!([
            {"containerPort": 80, "hostPort": 8080},
            {"containerPort": 53, "hostPort": 53, "protocol": "UDP", "hostIP": "192.0.2.1"},
            {"containerPort": 81, "hostPort": 81, "hostIP": "0.0.0.0"},
            {"containerPort": 82, "hostPort": 82, "hostIP": "accept; flush ruleset"},
            {"containerPort": 83},
        ]);
        let pod = json!({
            "spec": {"hostNetwork": host_network, "containers": [{"name": "a", "ports": ports}]},
            "status": {"podIPs": [{"ip": "10.244.0.2"}, {"ip": "fd00::2"}]},
        });
        let text = ruleset([&serde_json::from_value(pod).unwrap()]);
        text.lines().filter(|line| line.contains(" to ")).map(str::to_owned).collect()
    }

    #[test]
    fn each_host_port_leads_to_the_pods_address_of_its_family() {
        assert_eq!(
            translations(false),
            [
                "meta nfproto ipv4 tcp dport 81 dnat ip to 10.244.0.2:81",
                "meta nfproto ipv4 tcp dport 8080 dnat ip to 10.244.0.2:80",
                "ip daddr 192.0.2.1 udp dport 53 dnat ip to 10.244.0.2:53",
                "meta nfproto ipv6 tcp dport 8080 dnat ip6 to [fd00::2]:80",
            ]
        );
        assert!(translations(true).is_empty());
    }
}
