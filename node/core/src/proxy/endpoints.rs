//! Which endpoints each port of each Service has on this node.

use k8s_openapi::api::core::v1::{Service, ServicePort as ApiPort};
use k8s_openapi::api::discovery::v1::{Endpoint as ApiEndpoint, EndpointSlice};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::Ipv4Addr;

use super::{Family, Options};
use crate::load_balancer::is_serving;

/// Longest affinity of a client, in seconds (Service validation's bound).
const AFFINITY_SECONDS_MAX: u32 = 86_400;
/// Affinity if none is given, in seconds (`DefaultClientIPServiceAffinitySeconds`).
const AFFINITY_SECONDS: u32 = 10_800;
/// The product of one Service's ports and its addresses, source ranges and endpoints. Further ports get no rules.
const SERVICE_RULES_MAX: usize = 100_000;
/// A port with more outside addresses loses all its UDP flows with an endpoint: each pair would take a deletion.
const SELECTIVE_FLUSH_ADDRESSES_MAX: usize = 8;
/// The label that ties a slice to its Service.
const SERVICE_LABEL: &str = "kubernetes.io/service-name";
/// Labels of Services that kube-proxy leaves alone: with the first, another proxy claims one.
const UNPROXIED_LABELS: [&str; 2] = ["service.kubernetes.io/service-proxy-name", "service.kubernetes.io/headless"];

/// An address and port to send to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Endpoint<A = Ipv4Addr> {
    /// The endpoint's first address; any others are ignored, as upstream.
    pub address: A,
    /// The target port, not the Service's.
    pub port: u16,
}

/// One port of one Service, with the endpoints that traffic may go to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServicePort<A: Family = Ipv4Addr> {
    /// `namespace/name/protocol/port name`: unique, and safe in names of nftables.
    pub name: String,
    /// `tcp`, `udp` or `sctp`.
    pub protocol: &'static str,
    /// The port of the cluster address.
    pub port: u16,
    /// The cluster address.
    pub cluster_ip: A,
    /// External addresses and those of load balancers.
    pub external_ips: BTreeSet<A>,
    /// Addresses of load balancers, with `loadBalancerSourceRanges` to be respected.
    pub load_balancer_ips: BTreeSet<A>,
    /// `loadBalancerSourceRanges`; empty allows all.
    pub source_ranges: Vec<A::Net>,
    /// The port on every node, if any.
    pub node_port: Option<u16>,
    /// How long a client stays with its endpoint, in seconds, if it does.
    pub affinity_seconds: Option<u32>,
    /// Traffic from the cluster stays on the node.
    pub internal_local: bool,
    /// Traffic from outside stays on the node.
    pub external_local: bool,
    /// The endpoints of the whole cluster.
    pub cluster: BTreeSet<Endpoint<A>>,
    /// The endpoints of this node.
    pub local: BTreeSet<Endpoint<A>>,
    /// Whether there is any endpoint at all.
    pub any: bool,
}

impl<A: Family> ServicePort<A> {
    /// Where traffic to the cluster address goes.
    pub fn internal_endpoints(&self) -> &BTreeSet<Endpoint<A>> {
        if self.internal_local { &self.local } else { &self.cluster }
    }
}

/// Endpoints in the order of preference of KEP-1669: the ready ones; failing those, those that still serve while they
/// terminate.
struct Candidates<A> {
    ready: BTreeSet<Endpoint<A>>,
    draining: BTreeSet<Endpoint<A>>,
    ready_here: BTreeSet<Endpoint<A>>,
    draining_here: BTreeSet<Endpoint<A>>,
    /// The ready ones that are hinted for this node, and for its zone; `None` once one has no such hint (KEP-4444).
    hinted: [Option<BTreeSet<Endpoint<A>>>; 2],
}

impl<A: Family> Candidates<A> {
    fn new() -> Self {
        let (ready, draining, ready_here, draining_here) = Default::default();
        Self { ready, draining, ready_here, draining_here, hinted: [Some(BTreeSet::new()), Some(BTreeSet::new())] }
    }

    fn add_hints(&mut self, endpoint: &ApiEndpoint, target: Endpoint<A>, node: &str, zone: Option<&str>) {
        let hints = endpoint.hints.as_ref();
        let nodes = hints.and_then(|hints| hints.for_nodes.as_ref()).into_iter().flatten().map(|hint| &*hint.name);
        let zones = hints.and_then(|hints| hints.for_zones.as_ref()).into_iter().flatten().map(|hint| &*hint.name);
        let levels: [(Vec<&str>, _); 2] = [(nodes.collect(), Some(node)), (zones.collect(), zone)];

        for (hinted, (names, own)) in self.hinted.iter_mut().zip(levels) {
            match hinted {
                _ if names.is_empty() => *hinted = None,
                Some(hinted) if own.is_some_and(|own| names.contains(&own)) => drop(hinted.insert(target)),
                _ => {}
            }
        }
    }

    /// Those that `trafficDistribution` prefers, or all.
    fn nearest(&self) -> &BTreeSet<Endpoint<A>> {
        self.hinted.iter().flatten().find(|hinted| !hinted.is_empty()).unwrap_or(self.cluster())
    }

    fn add(&mut self, endpoint: &ApiEndpoint, port: u16, node: &str, zone: Option<&str>) {
        let conditions = endpoint.conditions.as_ref();
        // Absent conditions mean ready, and serving means ready (discovery/v1 EndpointConditions).
        let ready = conditions.and_then(|conditions| conditions.ready).unwrap_or(true);
        let serving = conditions.and_then(|conditions| conditions.serving).unwrap_or(ready);
        let terminating = conditions.and_then(|conditions| conditions.terminating).unwrap_or(false);
        let here = endpoint.node_name.as_deref() == Some(node);

        // Upstream uses the first address only; they are fungible.
        let Some(address) = endpoint.addresses.first().and_then(|address| address.parse().ok()) else { return };
        let target = Endpoint { address, port };
        if ready {
            self.add_hints(endpoint, target, node, zone);
        }

        let (all, local) = match (ready, serving && terminating) {
            (true, _) => (&mut self.ready, &mut self.ready_here),
            (false, true) => (&mut self.draining, &mut self.draining_here),
            (false, false) => return,
        };
        all.insert(target);
        if here {
            local.insert(target);
        }
    }

    fn cluster(&self) -> &BTreeSet<Endpoint<A>> {
        if self.ready.is_empty() { &self.draining } else { &self.ready }
    }

    fn local(&self) -> &BTreeSet<Endpoint<A>> {
        if self.ready_here.is_empty() { &self.draining_here } else { &self.ready_here }
    }
}

/// A Service's namespace and name.
pub(super) fn key_of(service: &Service) -> (&str, &str) {
    (service.metadata.namespace.as_deref().unwrap_or_default(), service.metadata.name.as_deref().unwrap_or_default())
}

pub(super) fn is_unproxied(service: &Service) -> bool {
    service
        .metadata
        .labels
        .as_ref()
        .is_some_and(|labels| UNPROXIED_LABELS.iter().any(|label| labels.contains_key(*label)))
}

pub(super) fn by_service<'a>(
    slices: impl IntoIterator<Item = &'a EndpointSlice>,
) -> HashMap<(&'a str, &'a str), Vec<&'a EndpointSlice>> {
    let mut by_service: HashMap<_, Vec<_>> = HashMap::new();
    for slice in slices {
        let namespace = slice.metadata.namespace.as_deref().unwrap_or_default();
        if let Some(service) = slice.metadata.labels.as_ref().and_then(|labels| labels.get(SERVICE_LABEL)) {
            by_service.entry((namespace, service.as_str())).or_default().push(slice);
        }
    }
    by_service
}

pub(super) fn service_ports<'a, A: Family>(
    options: &Options<A>,
    zone: Option<&str>,
    services: impl IntoIterator<Item = &'a Service>,
    slices: impl IntoIterator<Item = &'a EndpointSlice>,
) -> Vec<ServicePort<A>> {
    let by_service = by_service(slices);
    let slices_of = |service| by_service.get(&key_of(service)).map(Vec::as_slice).unwrap_or_default();
    let mut services: Vec<&Service> = services.into_iter().collect();
    services.sort_by_key(|service| (&service.metadata.creation_timestamp, key_of(service)));

    let mut ports: Vec<_> =
        services.into_iter().flat_map(|service| ports_of(options, zone, service, slices_of(service))).collect();
    super::ownership::drop_foreign_addresses(&mut ports, &options.served_here);
    ports.sort_by(|a, b| a.name.cmp(&b.name));
    ports.dedup_by(|a, b| a.name == b.name);
    ports
}

/// The Services, as `namespace/name`, of which only the first ports get rules.
pub fn truncated_services<'a>(
    services: impl IntoIterator<Item = &'a Service>,
    slices: impl IntoIterator<Item = &'a EndpointSlice>,
) -> BTreeSet<String> {
    let by_service = by_service(slices);
    let is_truncated = |service: &&'a Service| {
        let ports = service.spec.as_ref().and_then(|spec| spec.ports.as_ref()).map_or(0, Vec::len);
        ports > ports_max(service, by_service.get(&key_of(service)).map(Vec::as_slice).unwrap_or_default())
    };

    services
        .into_iter()
        .filter(is_truncated)
        .map(key_of)
        .map(|(namespace, name)| format!("{namespace}/{name}"))
        .collect()
}

fn ports_max(service: &Service, slices: &[&EndpointSlice]) -> usize {
    let lists = service.spec.iter().flat_map(|spec| [&spec.external_ips, &spec.load_balancer_source_ranges]);
    let ingress = service.status.as_ref().and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    let endpoints: usize = slices.iter().map(|slice| slice.endpoints.len()).sum();
    let rules_per_port = 1 + lists.flatten().map(Vec::len).sum::<usize>() + ingress.map_or(0, Vec::len) + endpoints;
    (SERVICE_RULES_MAX / rules_per_port).max(1)
}

/// The slices that serve a port, each with its number for it, by the port's protocol and name.
type Backends<'a> = HashMap<(&'a str, &'a str), Vec<(&'a EndpointSlice, u16)>>;

fn backends<'a, A: Family>(slices: &[&'a EndpointSlice]) -> Backends<'a> {
    let mut backends = Backends::new();
    for slice in slices.iter().filter(|slice| slice.address_type == A::NAME) {
        for port in slice.ports.iter().flatten() {
            let Some(number) = port.port.and_then(|number| u16::try_from(number).ok()) else { continue };
            let key = (port.protocol.as_deref().unwrap_or("TCP"), port.name.as_deref().unwrap_or_default());
            backends.entry(key).or_default().push((slice, number));
        }
    }
    backends
}

/// All endpoints that serve each of these UDP ports, by its [`ServicePort::name`].
pub(crate) fn serving_udp_endpoints<'a, A: Family>(
    ports: &[ServicePort<A>],
    slices: impl IntoIterator<Item = &'a EndpointSlice>,
) -> HashMap<String, BTreeSet<Endpoint<A>>> {
    let udp_ports = ports.iter().filter(|port| port.protocol == "udp");
    let mut serving: HashMap<_, _> = udp_ports.map(|port| (port.name.clone(), BTreeSet::new())).collect();
    if serving.is_empty() {
        return serving;
    }

    for (service, slices) in by_service(slices) {
        for ((_, name), backends) in backends::<A>(&slices).into_iter().filter(|((protocol, _), _)| *protocol == "UDP")
        {
            let Some(endpoints) = serving.get_mut(&full_name(service, "udp", name)) else { continue };
            for (slice, port) in backends {
                let addresses = slice.endpoints.iter().filter(|each| is_serving(each));
                let addresses = addresses.filter_map(|each| each.addresses.first()?.parse().ok());
                endpoints.extend(addresses.map(|address| Endpoint { address, port }));
            }
        }
    }
    serving
}

fn ports_of<A: Family>(
    options: &Options<A>,
    zone: Option<&str>,
    service: &Service,
    slices: &[&EndpointSlice],
) -> Vec<ServicePort<A>> {
    let Some(spec) = &service.spec else { return Vec::new() };
    let unproxied = is_unproxied(service);
    let external_name = spec.type_.as_deref() == Some("ExternalName");

    let families = spec.cluster_ips.iter().flatten().chain(&spec.cluster_ip);
    // Headless Services have "None", which is no address.
    let cluster_ip = families.filter_map(|address| address.parse::<A>().ok()).next();
    let Some(cluster_ip) = cluster_ip.filter(|ip| !options.served_here.contains(ip)) else { return Vec::new() };
    if unproxied || external_name {
        return Vec::new();
    }

    let backends = backends::<A>(slices);
    let build = |port: &ApiPort| build(options, zone, service, port, cluster_ip, &backends);
    spec.ports.iter().flatten().take(ports_max(service, slices)).filter_map(build).collect()
}

fn build<A: Family>(
    options: &Options<A>,
    zone: Option<&str>,
    service: &Service,
    port: &ApiPort,
    cluster_ip: A,
    backends: &Backends<'_>,
) -> Option<ServicePort<A>> {
    let spec = service.spec.as_ref()?;
    let protocol = match port.protocol.as_deref().unwrap_or("TCP") {
        "TCP" => "tcp",
        "UDP" => "udp",
        "SCTP" => "sctp",
        _ => return None,
    };

    let port_name = port.name.as_deref().unwrap_or_default();
    let mut candidates = Candidates::new();
    for (slice, number) in backends.get(&(port.protocol.as_deref().unwrap_or("TCP"), port_name)).into_iter().flatten() {
        for endpoint in &slice.endpoints {
            candidates.add(endpoint, *number, &options.node_name, zone);
        }
    }

    let affinity = (spec.session_affinity.as_deref() == Some("ClientIP")).then(|| {
        let config = spec.session_affinity_config.as_ref().and_then(|config| config.client_ip.as_ref());
        let seconds = config.and_then(|config| config.timeout_seconds).and_then(|seconds| u32::try_from(seconds).ok());
        seconds.unwrap_or(AFFINITY_SECONDS).clamp(1, AFFINITY_SECONDS_MAX)
    });

    let parse = |addresses: &[String]| addresses.iter().filter_map(|address| address.parse().ok()).collect();
    let ingress = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    let ingress = ingress.and_then(|status| status.ingress.as_ref()).into_iter().flatten();
    // "Proxy" addresses belong to a balancer that sends to node ports itself (KEP-1860).
    let ingress = ingress.filter(|ingress| ingress.ip_mode.as_deref() != Some("Proxy"));
    let ingress = ingress.filter(|ingress| super::ownership::is_granted(service, ingress, port));

    Some(ServicePort {
        name: full_name(key_of(service), protocol, port_name),
        protocol,
        port: u16::try_from(port.port).ok()?,
        cluster_ip,
        external_ips: spec.external_ips.as_deref().map(parse).unwrap_or_default(),
        load_balancer_ips: ingress.filter_map(|ingress| ingress.ip.as_ref()?.parse().ok()).collect(),
        source_ranges: source_ranges::<A>(spec.load_balancer_source_ranges.as_deref().unwrap_or_default()),
        node_port: port.node_port.and_then(|port| u16::try_from(port).ok()).filter(|port| *port > 0),
        affinity_seconds: affinity,
        internal_local: spec.internal_traffic_policy.as_deref() == Some("Local"),
        external_local: spec.external_traffic_policy.as_deref() == Some("Local"),
        cluster: candidates.nearest().clone(),
        local: candidates.local().clone(),
        any: !candidates.cluster().is_empty(),
    })
}

/// This family's ranges among `loadBalancerSourceRanges`. An empty result would admit every client, so a list without any
/// becomes one range that admits none.
fn source_ranges<A: Family>(listed: &[String]) -> Vec<A::Net> {
    let valid: Vec<_> = listed.iter().filter_map(|range| A::net(range.trim().parse().ok()?)).collect();
    if valid.is_empty() && !listed.is_empty() { vec![A::NO_HOST] } else { valid }
}

/// Only characters that nftables takes in names; nothing else gets through validation anyway.
fn full_name((namespace, service): (&str, &str), protocol: &str, port: &str) -> String {
    let name = format!("{namespace}/{service}/{protocol}/{port}");
    name.chars().filter(|c| c.is_ascii_alphanumeric() || "-._/".contains(*c)).collect()
}

/// Conntrack entries to delete: UDP flows to this address and port, of any endpoint or of the given one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct UdpTarget<A = Ipv4Addr> {
    /// The service's address; `None` for a node port.
    pub address: Option<A>,
    /// The service's port.
    pub port: u16,
    /// The removed endpoint; `None` if the Service got its first.
    pub endpoint: Option<A>,
}

/// Stale UDP flows: to removed endpoints, and from before a Service had any (`pkg/proxy/conntrack/cleanup.go`).
///
/// It misses changes of local endpoints and of addresses, so the proxy uses the kernel's list of flows.
pub fn stale_flows<A: Family>(before: &[ServicePort<A>], after: &[ServicePort<A>]) -> BTreeSet<UdpTarget<A>> {
    let now: BTreeMap<&str, &ServicePort<A>> = after.iter().map(|port| (port.name.as_str(), port)).collect();
    let known: BTreeMap<&str, &ServicePort<A>> = before.iter().map(|port| (port.name.as_str(), port)).collect();

    let mut stale = BTreeSet::new();
    let mut forget = |port: &ServicePort<A>, endpoint: Option<A>| {
        let addresses = std::iter::once(port.cluster_ip).chain(port.external_ips.iter().copied());
        for address in addresses.chain(port.load_balancer_ips.iter().copied()) {
            stale.insert(UdpTarget { address: Some(address), port: port.port, endpoint });
        }
        if let Some(node_port) = port.node_port {
            stale.insert(UdpTarget { address: None, port: node_port, endpoint });
        }
    };

    for port in before.iter().filter(|port| port.protocol == "udp") {
        let remaining = now.get(port.name.as_str()).map(|port| port.cluster.clone()).unwrap_or_default();
        let gone: Vec<_> = port.cluster.difference(&remaining).collect();
        if port.external_ips.len() + port.load_balancer_ips.len() > SELECTIVE_FLUSH_ADDRESSES_MAX && !gone.is_empty() {
            forget(port, None);
            continue;
        }
        for endpoint in gone {
            forget(port, Some(endpoint.address));
        }
    }

    for port in after.iter().filter(|port| port.protocol == "udp" && port.any) {
        if known.get(port.name.as_str()).is_none_or(|before| !before.any) {
            forget(port, None);
        }
    }
    stale
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_with_the_label_of_another_proxy_or_of_headless_ones_is_not_proxied() {
        let with =
            |label: &str| serde_json::from_value(serde_json::json!({"metadata": {"labels": {label: ""}}})).unwrap();
        let labels = ["service.kubernetes.io/service-proxy-name", "service.kubernetes.io/headless", "app"];
        assert_eq!(labels.map(|label| is_unproxied(&with(label))), [true, true, false]);
    }
}
