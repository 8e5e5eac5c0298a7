//! Whose rule an address and port get. Any editor can write any address into `externalIPs`, so those come last.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{self, LoadBalancerIngress, Service};

use super::{Family, ServicePort};

/// The prefix of the names of the API servers' ports.
const API_SERVICE: &str = "default/kubernetes/";
/// A master's ports besides the API server's: the store's two, the join port and the kubelet's.
const MASTER_PORTS: [u16; 4] = [2379, 2380, 9345, 10250];

/// The condition of a Service whose addresses are the nodes' own.
const NODE_ADDRESSES_CONDITION: &str = "xebec.io/NodeAddresses";
/// From here on, an API server's port is none that applications usually have.
const UNPRIVILEGED_PORT_MIN: u16 = 1024;

/// Whether a load balancer's address serves this port. On a node's own address it must be one that the controller has granted,
/// since an editor can change the spec at any time. The controller of release 0.3 lists none.
pub(super) fn is_granted(service: &Service, ingress: &LoadBalancerIngress, port: &v1::ServicePort) -> bool {
    let mut conditions = service.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let is_on_nodes = conditions.any(|condition| condition.type_ == NODE_ADDRESSES_CONDITION);
    let protocol = port.protocol.as_deref().unwrap_or("TCP");

    match &ingress.ports {
        Some(granted) if is_on_nodes => granted.iter().any(|each| each.port == port.port && each.protocol == protocol),
        _ => true,
    }
}

/// Removes the outside addresses that would take another's traffic. `ports` are in the order of their Services' age, and
/// `served_here` are ClusterIPs without a port among them.
pub(super) fn drop_foreign_addresses<A: Family>(ports: &mut [ServicePort<A>], served_here: &[A]) {
    let cluster_ips: BTreeSet<A> =
        ports.iter().map(|port| port.cluster_ip).chain(served_here.iter().copied()).collect();
    let mut taken = BTreeSet::new();
    // A node does not know the virtual IP, or a balancer before the masters. So their port is refused at every external IP.
    let mut api_ports = BTreeSet::new();
    for master in ports.iter().filter(|port| port.name.starts_with(API_SERVICE)).flat_map(|port| &port.cluster) {
        taken.extend(MASTER_PORTS.into_iter().chain([master.port]).map(|number| (master.address, "tcp", number)));
        api_ports.extend((master.port >= UNPRIVILEGED_PORT_MIN).then_some(("tcp", master.port)));
    }

    let mut claim =
        |address: &A, protocol, number| !cluster_ips.contains(address) && taken.insert((*address, protocol, number));
    for port in ports.iter_mut() {
        port.load_balancer_ips.retain(|address| claim(address, port.protocol, port.port));
    }
    for port in ports {
        let is_api_port = api_ports.contains(&(port.protocol, port.port));
        port.external_ips.retain(|address| !is_api_port && claim(address, port.protocol, port.port));
    }
}
