//! Released items that have a successor. Each converts its arguments and calls that.

pub(crate) mod dns_failover;
pub mod env;
pub mod files;
pub mod plan;
pub mod resize;
pub mod resolv;
pub mod routes;
pub mod status;
pub mod termination;

use std::{collections::BTreeSet, net::IpAddr};

use ipnet::IpNet;
use k8s_openapi::api::{
    core::v1::{Pod, Service},
    discovery::v1::EndpointSlice,
};
use xebec_api::typed::network_policy::Policy;

use live::{
    byte_budget::{BuildError, ByteBudget},
    egress, network_policy,
    proxy::{Family, Options, Ruleset, ServicePort, UdpTarget, stale_flows},
    udp_flows::Frontends,
};

/// Former name of [`live::pod::target_container`].
#[deprecated(note = "renamed to `target_container`")]
pub fn debugged<'a>(pod: &'a Pod, name: &str) -> Option<&'a str> {
    live::pod::target_container(pod, name)
}

/// [`egress::masquerading`] in a cluster of one IP family.
#[deprecated(note = "use `masquerading`")]
pub fn egress_ruleset(pod_cidrs: &[IpNet], cluster_cidr: IpNet) -> String {
    egress::masquerading(pod_cidrs, &[cluster_cidr])
}

/// The transaction of [`network_policy::render`].
#[deprecated(note = "use `render`")]
pub fn policy_ruleset(policies: &[&Policy], pods: &[(&Pod, Vec<IpAddr>)]) -> String {
    network_policy::render(policies, pods).transaction
}

/// The IPv4 ports to balance, ordered by name.
#[deprecated(note = "use `Options::service_ports`")]
pub fn service_ports<'a>(
    options: &Options,
    services: impl IntoIterator<Item = &'a Service>,
    slices: impl IntoIterator<Item = &'a EndpointSlice>,
) -> Vec<ServicePort> {
    options.service_ports(None, services, slices)
}

/// The table for these ports.
#[deprecated(note = "use `Options::render`")]
pub fn render(options: &Options, ports: &[ServicePort]) -> Ruleset {
    options.render(ports, &[])
}

/// [`stale_flows`] of IPv4.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
pub fn stale_udp(before: &[ServicePort], after: &[ServicePort]) -> BTreeSet<UdpTarget> {
    stale_flows(before, after)
}

/// Runs `build` without a limit, for trusted input.
fn unlimited<T, E>(build: impl FnOnce(&mut ByteBudget) -> Result<T, BuildError<E>>) -> Result<T, E> {
    build(&mut ByteBudget::new(usize::MAX)).map_err(|error| match error {
        BuildError::Invalid(error) => error,
        _ => unreachable!("no sum exceeds usize::MAX"),
    })
}

/// The flows in `listing`, the output of `conntrack -L -p udp`, that go to a Service but to none of its endpoints.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
pub fn misdirected_flows<A: Family>(
    listing: &str,
    ports: &[ServicePort<A>],
    node_addresses: &[IpAddr],
) -> BTreeSet<UdpTarget<A>> {
    Frontends::with_endpoints(ports, |port| &port.cluster | &port.local).stale_flows(listing, node_addresses)
}

#[cfg(test)]
mod tests;
