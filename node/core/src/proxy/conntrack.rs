//! Stale UDP flows, found in the kernel's own list (`pkg/proxy/conntrack/cleanup.go`).

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    str::FromStr,
};

use super::{Endpoint, Family, ServicePort, UdpTarget};

/// The flows in `listing`, the output of `conntrack -L -p udp`, that go to a Service but to none of its endpoints. Of
/// two ports with the same address and number, the later one counts.
pub fn misdirected_flows<A: Family>(
    listing: &str,
    ports: &[ServicePort<A>],
    node_addresses: &[IpAddr],
) -> BTreeSet<UdpTarget<A>> {
    // A node port has no address.
    let mut frontends = BTreeMap::new();
    for port in ports.iter().filter(|port| port.protocol == "udp") {
        for address in port.external_ips.iter().chain(&port.load_balancer_ips).chain([&port.cluster_ip]) {
            frontends.insert((Some(*address), port.port), port);
        }
        frontends.extend(port.node_port.map(|number| ((None, number), port)));
    }

    let mut stale = BTreeSet::new();
    for (destination, responder) in listing.lines().filter_map(parse::<A>) {
        let mut port = frontends.get(&(Some(destination.address), destination.port));
        if port.is_none() && node_addresses.contains(&destination.address.into()) {
            port = frontends.get(&(None, destination.port));
        }

        let Some(port) = port else { continue };

        let is_served = match destination.address == port.cluster_ip {
            true => port.internal_endpoints().contains(&responder),
            false => port.cluster.contains(&responder) || port.local.contains(&responder),
        };
        if !is_served {
            stale.insert(UdpTarget {
                address: Some(destination.address),
                port: destination.port,
                endpoint: Some(responder.address),
            });
        }
    }
    stale
}

/// A flow's original destination, and the source of its replies. A line has each key twice, once for each direction.
fn parse<A: Family>(line: &str) -> Option<(Endpoint<A>, Endpoint<A>)> {
    let destination = Endpoint { address: field(line, "dst=", 0)?, port: field(line, "dport=", 0)? };
    let responder = Endpoint { address: field(line, "src=", 1)?, port: field(line, "sport=", 1)? };
    Some((destination, responder))
}

fn field<T: FromStr>(line: &str, key: &str, direction: usize) -> Option<T> {
    line.split_whitespace().filter_map(|word| word.strip_prefix(key)).nth(direction)?.parse().ok()
}
