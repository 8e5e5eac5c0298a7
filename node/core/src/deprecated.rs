//! Released items that have a successor. Each converts its arguments and calls that.
//!
//! A module here has the released path of one in `internal`, and exports exactly what was released from it. The other items are
//! re-exported at their released paths.

#![allow(deprecated, reason = "wrappers name the released types")]

pub(crate) mod dns_failover;
pub mod env;
pub mod files;
pub mod plan;
pub mod resize;
pub mod resolv;
pub mod security;
pub mod status;
pub mod termination;

use std::{collections::BTreeSet, net::IpAddr};

use ipnet::IpNet;
use jiff::Timestamp;
use k8s_openapi::api::{
    core::v1::{Pod, Service},
    discovery::v1::EndpointSlice,
};
use xebec_api::typed::network_policy::Policy;

use crate::{
    allocation::Allocations,
    backoff::Backoff,
    byte_budget::{BuildError, ByteBudget},
    cgroup::{Limits, Version},
    cpu_policy::{NotEnoughCpus, StaticPolicy},
    egress,
    eviction::Threshold,
    internal::{
        cgroup::Config,
        resource_managers::{Managers, Refusal},
        udp_flows::Frontends,
    },
    network_policy,
    proxy::{Family, Options, Ruleset, ServicePort, UdpTarget, stale_flows},
};

/// Former name of [`crate::pod::target_container`].
#[deprecated(note = "renamed to `target_container`")]
pub fn debugged<'a>(pod: &'a Pod, name: &str) -> Option<&'a str> {
    crate::pod::target_container(pod, name)
}

impl Backoff {
    /// Notes that `key` is tried again after a failure: the next one waits twice as long.
    #[deprecated(note = "use `next_after`")]
    pub fn next(&mut self, key: &str, now: Timestamp) {
        self.next_after(key, now, now);
    }
}

impl Limits {
    /// The interface files and their values. A file's name begins with its controller.
    #[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
    pub fn files(self, version: Version) -> Vec<(&'static str, String)> {
        Config::from(self).files(version)
    }

    /// The same settings as properties of a slice (systemd.resource-control(5)).
    #[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
    pub fn systemd_properties(self, version: Version) -> Vec<String> {
        Config::from(self).systemd_properties(version)
    }
}

impl Allocations {
    /// Gives a pod the exclusive CPUs that it is entitled to, unless it has them.
    ///
    /// # Errors
    /// Too few are free.
    #[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
    pub fn assign_cpus(&mut self, pod: &Pod, policy: &StaticPolicy) -> Result<(), NotEnoughCpus> {
        // The other refusals need options or managers that the released items cannot name.
        match self.place(pod, Managers { cpus: Some(policy), ..Managers::default() }) {
            Err(Refusal::Cpus(error)) => Err(error),
            _ => Ok(()),
        }
    }
}

impl Threshold {
    /// Whether so little is free that the threshold is crossed. A size of 0 means that nothing is known.
    #[deprecated(note = "compare with `amount`")]
    #[must_use]
    #[allow(clippy::cast_precision_loss)] // Thresholds are coarse; a petabyte is still exact to the byte.
    pub fn is_crossed(self, free_bytes: u64, size_bytes: u64) -> bool {
        let free = free_bytes as f64;
        let size = size_bytes as f64;

        size_bytes > 0
            && match self {
                Self::Percent(percent) => free * 100.0 < size * percent,
                Self::Bytes(bytes) => free < bytes,
            }
    }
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
        BuildError::TooLarge(_) => unreachable!("no sum exceeds usize::MAX"),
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
