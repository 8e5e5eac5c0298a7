//! The service proxy's rules: Services and EndpointSlices in, the text of one nftables table out.
//!
//! The semantics are kube-proxy's (`pkg/proxy/nftables`, KEP-3866): verdict maps from service addresses to chains,
//! random choice among endpoints, client affinity in sets with timeouts, rejection where there are no endpoints. The same
//! input always gives the same text, so an unchanged world costs no transaction.

mod endpoints;
mod family;
mod health_check;
mod ownership;
mod ruleset;
mod table;

pub(crate) use endpoints::serving_udp_endpoints;
pub use endpoints::{Endpoint, ServicePort, UdpTarget, stale_flows, truncated_services};
pub use family::Family;
pub use health_check::{HealthCheck, health_checks, ready_on};
pub use table::Ruleset;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use std::net::Ipv4Addr;

/// What the rules depend on besides Services and endpoints.
#[derive(Clone, Debug)]
pub struct Options<A: Family = Ipv4Addr> {
    /// The node the rules are for.
    pub node_name: String,
    /// Addresses of all pods: traffic to Services from anywhere else is masqueraded.
    pub cluster_cidr: Option<A::Net>,
    /// Service addresses that this node answers itself (cluster DNS); no rule touches them.
    pub served_here: Vec<A>,
}

impl Default for Options {
    fn default() -> Self {
        Self { node_name: String::new(), cluster_cidr: None, served_here: Vec::new() }
    }
}

impl<A: Family> Options<A> {
    /// The ports to balance in this family, ordered by name. `zone` is the node's, for the endpoints' hints.
    pub fn service_ports<'a>(
        &self,
        zone: Option<&str>,
        services: impl IntoIterator<Item = &'a Service>,
        slices: impl IntoIterator<Item = &'a EndpointSlice>,
    ) -> Vec<ServicePort<A>> {
        endpoints::service_ports(self, zone, services, slices)
    }

    /// The table for these ports. Node ports are served on the node's addresses in `node_port_ranges`, or on all.
    pub fn render(&self, ports: &[ServicePort<A>], node_port_ranges: &[ipnet::IpNet]) -> Ruleset {
        ruleset::render(self, ports, node_port_ranges)
    }
}

#[cfg(test)]
#[path = "proxy_tests.rs"]
mod tests;
