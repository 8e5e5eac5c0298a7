//! Where the API server's outgoing connections go: the address of a kubelet, a pod, or a Service's endpoints.

use std::fmt;
use std::net::IpAddr;

use serde_json::Value;
use xebec_api::{Status, meta};

/// The kubelet's port where the Node names none.
const KUBELET_PORT: u16 = 10_250;

/// A TCP address, and the node whose agent can reach it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// IP address or DNS name, without brackets.
    pub host: String,
    /// TCP port.
    pub port: u16,
    /// The node that runs the pod with this address; `None`: the address is dialled directly.
    pub node: Option<String>,
}

impl Endpoint {
    /// An address that is dialled directly.
    pub fn direct(host: &str, port: u16) -> Self {
        Self { host: host.trim_matches(['[', ']']).to_owned(), port, node: None }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port, .. } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

/// The address of a node's kubelet.
///
/// # Errors
/// 500 if the Node has no address.
pub fn kubelet_endpoint(node: &Value, preferred_types: &[impl AsRef<str>]) -> Result<Endpoint, Status> {
    let addresses = meta::list_at(node, &["status", "addresses"]);
    let of_type = |wanted: &str| {
        let address = addresses.iter().find(|address| meta::str_at(address, &["type"]) == wanted)?;
        Some(meta::str_at(address, &["address"])).filter(|host| !host.is_empty())
    };
    let host = preferred_types.iter().map(AsRef::as_ref).find_map(of_type);
    let host = host.ok_or_else(|| Status::internal_error(&format!("node {:?} has no address", meta::name(node))))?;
    let port = port_at(node, &["status", "daemonEndpoints", "kubeletEndpoint", "Port"]);
    Ok(Endpoint::direct(host, port.unwrap_or(KUBELET_PORT)))
}

/// The address of a pod's port, given by number or name; empty means its first port, or 80.
///
/// # Errors
/// 400 if the pod has no IP address that may be proxied to, or no such port.
pub fn pod_endpoint(pod: &Value, port: &str) -> Result<Endpoint, Status> {
    let name = meta::name(pod);
    let address = meta::str_at(pod, &["status", "podIP"]);
    if address.is_empty() {
        return Err(Status::bad_request(format!("pod {name:?} does not have an IP yet")));
    }
    if has_ended(pod) {
        return Err(Status::bad_request(format!("pod {name:?} has ended, and another pod may have its IP")));
    }
    if !is_global_unicast(address) {
        return Err(Status::bad_request("address not allowed"));
    }

    let containers = meta::list_at(pod, &["spec", "containers"]);
    let mut declared = containers.iter().flat_map(|container| meta::list_at(container, &["ports"]));
    let number = match port.parse::<u16>() {
        Ok(number) => Some(number),
        Err(_) if port.is_empty() => declared.next().and_then(|port| port_at(port, &["containerPort"])).or(Some(80)),
        Err(_) => {
            declared.find(|one| meta::str_at(one, &["name"]) == port).and_then(|p| port_at(p, &["containerPort"]))
        }
    };

    let port = number.ok_or_else(|| Status::bad_request(format!("pod {name:?} has no port {port:?}")))?;
    Ok(Endpoint { host: address.to_owned(), port, node: non_empty(meta::str_at(pod, &["spec", "nodeName"])) })
}

/// One ready endpoint of a Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceEndpoint {
    /// Its address.
    pub endpoint: Endpoint,
    /// The pod of the Service's namespace that the EndpointSlice names for it.
    pub pod: Option<String>,
}

/// The ready endpoints of a Service's port, given by number or name; empty means its only or unnamed port.
///
/// # Errors
/// 503 if the Service has no such port, or no ready endpoint.
pub fn service_endpoints(service: &Value, slices: &[Value], port: &str) -> Result<Vec<ServiceEndpoint>, Status> {
    let name = meta::name(service);
    let ports = meta::list_at(service, &["spec", "ports"]);
    let is_meant = |one: &&Value| match port.parse::<u16>() {
        Ok(number) => port_at(one, &["port"]) == Some(number),
        Err(_) => meta::str_at(one, &["name"]) == port || (port.is_empty() && ports.len() == 1),
    };
    let Some(port_name) = ports.iter().find(is_meant).map(|one| meta::str_at(one, &["name"])) else {
        return Err(Status::service_unavailable(format!("no service port {port} found for service {name:?}")));
    };

    let mut found = Vec::new();
    for slice in slices.iter().filter(|slice| meta::label(slice, "kubernetes.io/service-name") == Some(name)) {
        let slice_port = meta::list_at(slice, &["ports"]).iter().find(|one| meta::str_at(one, &["name"]) == port_name);
        let Some(port) = slice_port.and_then(|one| port_at(one, &["port"])) else { continue };
        found.extend(meta::list_at(slice, &["endpoints"]).iter().filter_map(|one| ready_endpoint(one, port)));
    }

    if found.is_empty() {
        return Err(Status::service_unavailable(format!("no endpoints available for service {name:?}")));
    }
    Ok(found)
}

fn ready_endpoint(endpoint: &Value, port: u16) -> Option<ServiceEndpoint> {
    let is_ready = meta::get(endpoint, &["conditions", "ready"]).and_then(Value::as_bool).unwrap_or(true);
    let address = meta::list_at(endpoint, &["addresses"]).first()?.as_str()?;
    let is_pod = meta::str_at(endpoint, &["targetRef", "kind"]) == "Pod";
    (is_ready && is_global_unicast(address)).then(|| ServiceEndpoint {
        endpoint: Endpoint { host: address.to_owned(), port, node: non_empty(meta::str_at(endpoint, &["nodeName"])) },
        pod: if is_pod { non_empty(meta::str_at(endpoint, &["targetRef", "name"])) } else { None },
    })
}

/// Whether a pod has this address. The author of an EndpointSlice could otherwise point `services/proxy` at anything
/// that the API server can reach.
pub fn pod_has_address(pod: &Value, address: &str) -> bool {
    let others = meta::list_at(pod, &["status", "podIPs"]).iter().map(|one| meta::str_at(one, &["ip"]));
    !has_ended(pod) && others.chain([meta::str_at(pod, &["status", "podIP"])]).any(|own| own == address)
}

/// Its status keeps an address that its node gives to later pods. The node dials it, which no NetworkPolicy stops.
fn has_ended(pod: &Value) -> bool {
    matches!(meta::str_at(pod, &["status", "phase"]), "Succeeded" | "Failed")
}

/// Excludes the master's own loopback services and link-local metadata services, as upstream's `IsProxyableIP` does.
fn is_global_unicast(address: &str) -> bool {
    match address.parse::<IpAddr>().map(|ip| ip.to_canonical()) {
        Ok(ip) if ip.is_loopback() || ip.is_unspecified() || ip.is_multicast() => false,
        Ok(IpAddr::V4(ip)) => !ip.is_link_local() && !ip.is_broadcast(),
        Ok(IpAddr::V6(ip)) => !ip.is_unicast_link_local(),
        Err(_) => false,
    }
}

fn port_at(object: &Value, path: &[&str]) -> Option<u16> {
    meta::i64_at(object, path).and_then(|port| u16::try_from(port).ok()).filter(|port| *port != 0)
}

fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pod(ip: &str) -> Value {
        json!({"metadata": {"name": "p"}, "status": {"podIP": ip},
            "spec": {"nodeName": "n1", "containers": [{"ports": [{"name": "web", "containerPort": 8080}]}]}})
    }

    #[test]
    fn a_pod_is_reached_through_its_node() {
        for port in ["", "web", "8080"] {
            let endpoint = pod_endpoint(&pod("fd00::1"), port).expect("a port");
            assert_eq!((endpoint.to_string().as_str(), endpoint.node.as_deref()), ("[fd00::1]:8080", Some("n1")));
        }
        assert_eq!(pod_endpoint(&pod("10.0.0.1"), "other").expect_err("no such port").code, 400);
    }

    #[test]
    fn the_address_of_an_ended_pod_is_not_its_own() {
        let mut ended = pod("10.0.0.1");
        assert!(pod_has_address(&ended, "10.0.0.1"));

        ended["status"]["phase"] = "Failed".into();
        assert!(!pod_has_address(&ended, "10.0.0.1"));
        assert_eq!(pod_endpoint(&ended, "80").expect_err("it has ended").code, 400);
    }

    #[test]
    fn local_addresses_are_never_proxied_to() {
        for address in ["127.0.0.1", "::1", "::ffff:127.0.0.1", "169.254.1.1", "fe80::1", "0.0.0.0", "localhost"] {
            assert_eq!(pod_endpoint(&pod(address), "").expect_err(address).message, "address not allowed");
        }
    }

    #[test]
    fn a_service_port_leads_to_the_ready_endpoints_of_its_own_slices() {
        let service = json!({"metadata": {"name": "s"}, "spec": {"ports": [{"name": "tls", "port": 443}]}});
        let slice = |owner: &str, address: &str, ready: bool| {
            json!({"metadata": {"labels": {"kubernetes.io/service-name": owner}}, "ports": [{"name": "tls", "port": 8443}],
                "endpoints": [{"addresses": [address], "nodeName": "n1", "conditions": {"ready": ready},
                    "targetRef": {"kind": "Pod", "name": "p"}}]})
        };
        let slices = [slice("s", "10.0.0.1", true), slice("s", "10.0.0.2", false), slice("other", "10.0.0.3", true)];
        for port in ["443", "tls", ""] {
            let found = service_endpoints(&service, &slices, port).expect("one is ready");
            let found: Vec<_> = found.iter().map(|one| (one.endpoint.to_string(), one.pod.as_deref())).collect();
            assert_eq!(found, [("10.0.0.1:8443".to_owned(), Some("p"))]);
        }
        assert_eq!(service_endpoints(&service, &slices, "80").expect_err("no such port").code, 503);
        assert_eq!(service_endpoints(&service, &slices[1..], "443").expect_err("none is ready").code, 503);
    }
}
