//! Which names and addresses a kubelet's serving certificate may have without a person's approval.
//!
//! A node writes its own `status.addresses` and, with a bootstrap token, chooses its own name, so neither proves
//! anything. The certificate comes from the cluster CA: with another server's name it could impersonate that server.

use std::{net::IpAddr, sync::Arc};

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;

use super::Parsed;
use crate::meta;

/// Names and addresses that belong to other servers of the cluster.
#[derive(Clone, Debug, Default)]
pub struct Reserved {
    /// DNS names of the API servers and of load balancers.
    pub api_server_names: Vec<String>,
    /// Addresses of the API servers and their load balancers.
    pub api_server_addresses: Vec<IpAddr>,
    /// The Service and pod ranges, and the addresses of Services' load balancers.
    pub ranges: Vec<IpNet>,
    /// All nodes.
    pub nodes: Vec<Arc<Node>>,
}

pub(super) fn reports(node: &Node, address: IpAddr) -> bool {
    let mut addresses = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    addresses.any(|reported| reported.address.parse() == Ok(address))
}

/// Hollow nodes share their host's address, and serve nothing worth impersonating.
fn is_hollow(node: &Node) -> bool {
    let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
    info.is_some_and(|info| info.container_runtime_version.starts_with("hollow://"))
}

impl Reserved {
    /// Why `node` may not have one of the requested names or addresses; `None` if it may have all.
    pub(super) fn objection(&self, node: &Node, request: &Parsed) -> Option<String> {
        let names =
            request.dns_names.iter().filter_map(|name| Some(format!("{name} {}", self.name_problem(node, name)?)));
        let addresses =
            request.addresses.iter().filter_map(|ip| Some(format!("{ip} {}", self.address_problem(node, *ip)?)));
        names.chain(addresses).next()
    }

    fn name_problem(&self, node: &Node, name: &str) -> Option<&'static str> {
        let is_service =
            matches!(name, "kubernetes" | "kubernetes.default") || name.split('.').skip(2).any(|label| label == "svc");
        if name != meta::name(node) {
            Some("is not the node's name")
        } else if is_service {
            Some("is the name of a Service")
        } else if name == "localhost" || self.api_server_names.iter().any(|other| other.eq_ignore_ascii_case(name)) {
            Some("is a name of an API server or a load balancer")
        } else {
            None
        }
    }

    fn address_problem(&self, node: &Node, address: IpAddr) -> Option<&'static str> {
        let address = address.to_canonical();
        let mut others = self.nodes.iter().filter(|other| meta::name(&***other) != meta::name(node));
        if address.is_unspecified() || address.is_multicast() {
            Some("is not a unicast address")
        } else if self.is_in_ranges(address) {
            Some("is in the Service or pod range")
        } else if others.any(|other| reports(other, address) && !is_hollow(other)) {
            Some("is an address of another node")
        } else if address.is_loopback() {
            // Every node reaches the API servers through a balancer on its loopback address.
            (!self.is_on_loopback()).then_some("is a loopback address")
        } else {
            self.api_server_addresses.contains(&address).then_some("is an address of an API server")
        }
    }

    fn is_in_ranges(&self, address: IpAddr) -> bool {
        self.ranges.iter().any(|range| range.contains(&address))
    }

    /// Whether the whole cluster runs on one machine's loopback interface, where there is no other address to give.
    fn is_on_loopback(&self) -> bool {
        let mut hosts = self.api_server_addresses.iter().filter(|address| !self.is_in_ranges(**address)).peekable();
        hosts.peek().is_some() && hosts.all(IpAddr::is_loopback)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn node(name: &str, address: &str, runtime: &str) -> Node {
        let status = json!({ "addresses": [{ "type": "InternalIP", "address": address }],
            "nodeInfo": { "containerRuntimeVersion": runtime } });
        serde_json::from_value(json!({ "metadata": { "name": name }, "status": status })).unwrap()
    }

    fn cluster(api_servers: &[&str]) -> Reserved {
        Reserved {
            api_server_names: vec!["m1".into()],
            api_server_addresses: api_servers.iter().map(|address| address.parse().unwrap()).collect(),
            ranges: vec!["10.96.0.0/16".parse().unwrap(), "10.244.0.0/16".parse().unwrap()],
            nodes: vec![
                node("n2", "10.77.0.22", "containerd://1").into(),
                node("h0", "10.77.0.23", "hollow://1").into(),
            ],
        }
    }

    fn allows(cluster: &Reserved, name: &str, address: &str) -> bool {
        let request =
            Parsed { dns_names: vec![name.into()], addresses: vec![address.parse().unwrap()], ..Parsed::default() };
        cluster.objection(&node(name, address, "containerd://1"), &request).is_none()
    }

    #[test]
    fn a_node_gets_nothing_that_belongs_to_another_server() {
        let cluster = cluster(&["10.77.0.11", "127.0.0.1", "10.96.0.1"]);
        assert!(allows(&cluster, "n1.example.com", "10.77.0.21"));
        assert!(allows(&cluster, "h1", "10.77.0.23"));
        for name in ["kubernetes", "kubernetes.default.svc", "hook.a.svc.cluster.local", "localhost", "m1"] {
            assert!(!allows(&cluster, name, "10.77.0.21"), "{name}");
        }
        for address in
            ["10.96.0.1", "10.244.3.4", "10.77.0.11", "::ffff:10.77.0.11", "10.77.0.22", "127.0.0.1", "0.0.0.0"]
        {
            assert!(!allows(&cluster, "n1", address), "{address}");
        }
        let reported = Parsed { dns_names: vec!["bank.example".into()], ..Parsed::default() };
        assert!(cluster.objection(&node("n1", "bank.example", ""), &reported).is_some());
    }

    #[test]
    fn loopback_is_allowed_only_where_the_masters_have_nothing_else() {
        assert!(allows(&cluster(&["127.0.0.1", "10.96.0.1"]), "h1", "127.0.0.1"));
        assert!(!allows(&cluster(&[]), "h1", "127.0.0.1"));
    }
}
