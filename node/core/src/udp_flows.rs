//! Stale UDP flows, found in the kernel's own list (`pkg/proxy/conntrack/cleanup.go`).
//!
//! A flow stays for as long as its endpoint serves, as a TCP connection would. Termination, traffic policies and hints decide only
//! where new flows go, so a call or a game session can end during its pod's grace period.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    str::FromStr,
    sync::Arc,
};

use k8s_openapi::api::discovery::v1::EndpointSlice;

use crate::proxy::{Endpoint, Family, ServicePort, UdpTarget, serving_udp_endpoints};

/// The maps of the proxy's table that lead to endpoints.
pub const FRONTEND_MAPS: [&str; 2] = ["service-ips", "node-ports"];

/// A Service's address and port. A node port has no address.
type Frontend<A> = (Option<A>, u16);

/// The endpoints that the flows to each UDP address and port may keep.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frontends<A>(BTreeMap<Frontend<A>, Arc<BTreeSet<Endpoint<A>>>>);

impl<A> Default for Frontends<A> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<A: Family> Frontends<A> {
    /// Of the UDP ports among `ports`.
    pub fn new<'a>(ports: &[ServicePort<A>], slices: impl IntoIterator<Item = &'a EndpointSlice>) -> Self {
        let mut serving = serving_udp_endpoints(ports, slices);
        Self::with_endpoints(ports, |port| serving.remove(&port.name).unwrap_or_default())
    }

    pub fn with_endpoints(
        ports: &[ServicePort<A>],
        mut endpoints_of: impl FnMut(&ServicePort<A>) -> BTreeSet<Endpoint<A>>,
    ) -> Self {
        let mut frontends = BTreeMap::new();
        for port in ports.iter().filter(|port| port.protocol == "udp") {
            let endpoints = Arc::new(endpoints_of(port));
            for address in port.external_ips.iter().chain(&port.load_balancer_ips).chain([&port.cluster_ip]) {
                frontends.insert((Some(*address), port.port), endpoints.clone());
            }
            frontends.extend(port.node_port.map(|number| ((None, number), endpoints)));
        }
        Self(frontends)
    }

    /// Those in `nft --numeric list map` of the maps [`FRONTEND_MAPS`], without endpoints. A Service may have been deleted while the
    /// agent was away.
    pub fn of_listing(listing: &str) -> Self {
        let frontend = |element: &str| match element.split_whitespace().collect::<Vec<_>>()[..] {
            [address, ".", "17", ".", port, ":", ..] => Some((Some(address.parse().ok()?), port.parse().ok()?)),
            ["17", ".", port, ":", ..] => Some((None, port.parse().ok()?)),
            _ => None,
        };
        Self(listing.split(['{', ',']).filter_map(frontend).map(|frontend| (frontend, Arc::default())).collect())
    }

    /// Adds, without endpoints, what only `former` has.
    #[must_use]
    pub fn with_removed(mut self, former: &Self) -> Self {
        for frontend in former.0.keys() {
            self.0.entry(*frontend).or_default();
        }
        self
    }

    /// Whether no flow can be stale.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The flows in `listing`, the output of `conntrack -L -p udp`, that go to a frontend but to none of its endpoints.
    pub fn stale_flows(&self, listing: &str, node_addresses: &[IpAddr]) -> BTreeSet<UdpTarget<A>> {
        let mut stale = BTreeSet::new();
        for (Endpoint { address, port }, responder) in listing.lines().filter_map(parse::<A>) {
            let mut endpoints = self.0.get(&(Some(address), port));
            if endpoints.is_none() && node_addresses.contains(&address.into()) {
                endpoints = self.0.get(&(None, port));
            }

            if endpoints.is_some_and(|endpoints| !endpoints.contains(&responder)) {
                stale.insert(UdpTarget { address: Some(address), port, endpoint: Some(responder.address) });
            }
        }
        stale
    }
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

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn the_udp_frontends_of_an_earlier_run_are_read_from_its_maps() {
        let listing = "elements = { 10.96.0.1 . 6 . 443 : goto a,\n\t10.96.1.1 . 17 . 80 : goto b }\n\
            elements = { 17 . 30080 : goto c }";
        let found: Vec<_> = Frontends::of_listing(listing).0.into_keys().collect();
        assert_eq!(found, [(None, 30080), (Some(Ipv4Addr::new(10, 96, 1, 1)), 80)]);
    }
}
