//! Whose rule an address and port get. Any editor can write any address into `externalIPs`, so those come last.

use std::collections::BTreeSet;

use super::{Family, ServicePort};

/// The prefix of the names of the API servers' ports.
const API_SERVICE: &str = "default/kubernetes/";
/// A master's ports besides the API server's: the store's two, the join port and the kubelet's.
const MASTER_PORTS: [u16; 4] = [2379, 2380, 9345, 10250];

/// Removes the outside addresses that would take another's traffic. `ports` are in the order of their Services' age, and
/// `served_here` are ClusterIPs without a port among them.
pub(super) fn drop_foreign_addresses<A: Family>(ports: &mut [ServicePort<A>], served_here: &[A]) {
    let cluster_ips: BTreeSet<A> =
        ports.iter().map(|port| port.cluster_ip).chain(served_here.iter().copied()).collect();
    let mut taken = BTreeSet::new();
    for master in ports.iter().filter(|port| port.name.starts_with(API_SERVICE)).flat_map(|port| &port.cluster) {
        taken.extend(MASTER_PORTS.into_iter().chain([master.port]).map(|number| (master.address, "tcp", number)));
    }

    let mut claim =
        |address: &A, protocol, number| !cluster_ips.contains(address) && taken.insert((*address, protocol, number));
    for port in ports.iter_mut() {
        port.load_balancer_ips.retain(|address| claim(address, port.protocol, port.port));
    }
    for port in ports {
        port.external_ips.retain(|address| claim(address, port.protocol, port.port));
    }
}
