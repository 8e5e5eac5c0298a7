//! Tries the node's network services as a pod would use them, and keeps the [report](xebec_node_core::self_check) in its Node.
//!
//! Nothing acts on the report but `xebec status` and the commands that compare it. A failure here never makes the node unready.

use std::{
    fs,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use ipnet::IpNet;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use kube::{
    Api, ResourceExt as _,
    api::{Patch, PatchParams},
};
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use serde_json::json;
use tokio::{task::spawn_blocking, time::Instant};
use xebec_api::typed::pod_cidr;
use xebec_client::{Cache, ObjectKey, error_text::with_causes, jitter};
use xebec_node_core::{
    dns_rules::LISTEN_PORT,
    pod_network::Mode,
    self_check::{ANNOTATION, Failures, Part, Report, links_without_route, neighbors},
};

use super::{Network, api_endpoints::ApiEndpoints, probe, probe_sandbox::ProbeSandbox};
use crate::{dns, network_policy::Enforcer};

const INTERVAL: Duration = Duration::from_secs(10);
/// The part by which it varies, so that nodes that started together spread out.
const JITTER: f64 = 0.1;
/// Peers that are tried in a row from the sandbox.
const POD_PROBES_MAX: usize = 2;

#[derive(Clone)]
pub(super) struct SelfCheck {
    pub(super) network: Network,
    pub(super) client: kube::Client,
    pub(super) own_node: Cache<Node>,
    pub(super) enforcer: Option<Arc<Enforcer>>,
}

impl SelfCheck {
    pub(super) async fn run(self) {
        let started = Instant::now();
        let mut failures = Failures::default();
        let mut sandbox = None;
        let mut api_endpoints = ApiEndpoints::default();
        loop {
            // First, since the services have only just been started.
            tokio::time::sleep(jitter(INTERVAL, JITTER)).await;

            let peers = if self.routes_pods() { self.peers() } else { Vec::new() };
            let (of_dns, of_peers, of_masters) = tokio::join!(
                self.dns_error(),
                self.peer_errors(&peers),
                api_endpoints.errors(&self.network.slices.cache)
            );
            let mut errors = self.rule_errors();
            errors.extend(of_dns.into_iter().chain(of_peers).chain(of_masters).chain(self.pod_route_error()));

            let servers = self.reached_servers(&peers, &errors);
            errors.extend(self.firewall_error(&mut sandbox, &servers).await);

            let failures = failures.update(errors, started.elapsed(), Timestamp::now());
            self.publish(&Report { responds_to_probes: self.responds_to_probes(), failures }).await;
        }
    }

    /// A probe goes to the first address of a pod range, which only the rules of DNS failover lead to the agent.
    fn responds_to_probes(&self) -> bool {
        let network = &self.network;
        let has_dns = |range: &IpNet| network.dns_addresses().iter().any(|dns| dns.is_ipv4() == range.addr().is_ipv4());

        self.routes_pods()
            && !network.config.disable_proxy
            && network.dns_port.get() == Some(&LISTEN_PORT)
            && network.cluster_cidrs().iter().all(has_dns)
    }

    fn routes_pods(&self) -> bool {
        matches!(self.network.config.pod_network, Mode::Auto | Mode::Vxlan)
    }

    fn rule_errors(&self) -> Vec<(Part, String)> {
        let Network { config, services, slices, proxy_failure, .. } = &self.network;
        let mut errors = Vec::new();

        if !config.disable_proxy
            && let Some(error) = proxy_failure.get().or_else(|| services.failure()).or_else(|| slices.failure())
        {
            errors.push((Part::ServiceRules, error));
        }
        if let Some(error) = self.enforcer.as_ref().and_then(|enforcer| enforcer.failure()) {
            errors.push((Part::NetworkPolicies, error));
        }

        for range in self.network.cluster_cidrs() {
            let switch = if range.addr().is_ipv4() { "net/ipv4/ip_forward" } else { "net/ipv6/conf/all/forwarding" };
            if config.pod_network != Mode::None
                && fs::read_to_string(format!("/proc/sys/{switch}")).is_ok_and(|value| value.trim() == "0")
            {
                errors.push((Part::Forwarding, format!("{} is 0", switch.replace('/', "."))));
            }
        }
        errors
    }

    /// `ptp` gives the host's end of each pod's link the first address of the range.
    fn pod_route_error(&self) -> Option<(Part, String)> {
        let range = self.own_ranges().into_iter().find(|range| self.routes_pods() && range.addr().is_ipv4())?;
        let gateway = range.hosts().next()?;

        let has_gateway = |entry: &InterfaceAddress| {
            entry.address.is_some_and(|address| address.as_sockaddr_in().is_some_and(|own| own.ip() == gateway))
        };
        let links: Vec<_> = getifaddrs().ok()?.filter(has_gateway).map(|entry| entry.interface_name).collect();
        if links.is_empty() {
            return None;
        }

        let lost = links_without_route(links, &fs::read_to_string("/proc/net/route").ok()?);
        (!lost.is_empty()).then(|| (Part::PodRoutes, format!("no route through {}", lost.join(", "))))
    }

    async fn dns_error(&self) -> Option<(Part, String)> {
        for address in self.network.dns_addresses() {
            if let Err(error) = probe::dns((address, dns::PORT).into(), &self.network.config.cluster_domain).await {
                return Some((Part::Dns, format!("{address}: {error}")));
            }
        }
        None
    }

    /// The servers that have just responded to the node itself: its DNS, and peers. Each group has those of one kind and family.
    fn reached_servers(&self, peers: &[(String, IpNet)], errors: &[(Part, String)]) -> Vec<Vec<IpAddr>> {
        let has_failed = |wanted: Part| errors.iter().any(|(part, _)| *part == wanted);
        let mut groups = Vec::new();
        if !has_failed(Part::Dns) {
            groups.extend(self.network.dns_addresses().into_iter().map(|address| vec![address]));
        }

        if !has_failed(Part::Forwarding) {
            let reached = peers.iter().filter(|(name, _)| !has_failed(Part::Peer(name.clone())));
            let (ipv4, ipv6) = reached.map(|(_, range)| range.network()).partition(IpAddr::is_ipv4);
            groups.extend([ipv4, ipv6]);
        }
        groups
    }

    /// Asks the same servers as a pod would. Another enforcer of NetworkPolicies may drop what is not from a pod that it knows.
    async fn firewall_error(
        &self,
        sandbox: &mut Option<ProbeSandbox>,
        servers: &[Vec<IpAddr>],
    ) -> Option<(Part, String)> {
        let ranges = self.own_ranges();
        if !self.routes_pods() || self.enforcer.is_none() || ranges.is_empty() {
            return None;
        }
        if sandbox.as_ref().is_none_or(|sandbox| sandbox.ranges != ranges) {
            let created = spawn_blocking(move || ProbeSandbox::create(ranges)).await.ok()?;
            *sandbox =
                created.inspect_err(|error| tracing::debug!(%error, "failed to create the probes' sandbox")).ok();
        }

        let current = sandbox.as_ref()?;
        let probes = servers.iter().map(|group| self.pod_error(current, group));
        let error = join_all(probes).await.into_iter().flatten().next()?;

        // Without its routes, the sandbox itself is at fault. The next round has a new one.
        let used = sandbox.take()?;
        *sandbox = spawn_blocking(move || used.is_attached().then_some(used)).await.ok()?;
        sandbox.is_some().then_some((Part::Firewall, error))
    }

    /// One response is enough, since a single peer's silence may be its own firewall's doing.
    async fn pod_error(&self, sandbox: &ProbeSandbox, servers: &[IpAddr]) -> Option<String> {
        let has_family =
            |server: &&IpAddr| sandbox.ranges.iter().any(|range| range.addr().is_ipv4() == server.is_ipv4());

        let mut last_error = None;
        for server in servers.iter().filter(has_family).take(POD_PROBES_MAX) {
            let server = SocketAddr::new(*server, dns::PORT);
            let error = probe::from_pod(sandbox, server, &self.network.config.cluster_domain).await.err()?;
            last_error = Some(format!("{server} responds to the node, but not to a pod: {error}"));
        }
        last_error
    }

    async fn peer_errors(&self, peers: &[(String, IpNet)]) -> Vec<(Part, String)> {
        if peers.is_empty() {
            return Vec::new();
        }

        let mtu = self.network.pod_mtu().await.unwrap_or(0) as usize;
        let errors = join_all(peers.iter().map(|(name, range)| self.peer_error(name.clone(), *range, mtu))).await;
        errors.into_iter().flatten().collect()
    }

    async fn peer_error(&self, name: String, range: IpNet, mtu: usize) -> Option<(Part, String)> {
        let peer = SocketAddr::new(range.network(), dns::PORT);
        let domain = &self.network.config.cluster_domain;
        probe::path(peer, domain, mtu).await.err()?;

        Some(match probe::path(peer, domain, 0).await {
            Ok(()) => (Part::LargePackets(name), format!("packets of {mtu} bytes are lost")),
            Err(error) => (Part::Peer(name), format!("{range}: {error}")),
        })
    }

    fn own_ranges(&self) -> Vec<IpNet> {
        let Network { nodes, node_name, .. } = &self.network;
        nodes.cache.get(&ObjectKey::cluster(node_name)).as_deref().map(pod_cidr::claimed).unwrap_or_default()
    }

    fn peers(&self) -> Vec<(String, IpNet)> {
        let Network { nodes, node_name, .. } = &self.network;
        let own = self.own_ranges();

        let all = nodes.cache.list();
        let others = all.iter().map(AsRef::as_ref).filter(|node| node.metadata.name.as_ref() != Some(node_name));
        let routable = pod_cidr::routable(others, &self.network.cluster_cidrs(), &own);
        let others: Vec<_> = routable.into_iter().map(|(node, range)| (node.name_any(), range)).collect();
        own.iter().flat_map(|own| neighbors(*own, &others)).collect()
    }

    /// Compares with the Node, not with the last write: the Node may have been created again.
    async fn publish(&self, report: &Report) {
        let name = &self.network.node_name;
        let Some(node) = self.own_node.get(&ObjectKey::cluster(name)) else { return };
        let text = json!(report).to_string();
        if node.annotations().get(ANNOTATION) == Some(&text) {
            return;
        }

        let patch = Patch::Merge(json!({"metadata": {"annotations": {ANNOTATION: text}}}));
        let nodes = Api::<Node>::all(self.client.clone());
        match tokio::time::timeout(INTERVAL, nodes.patch(name, &PatchParams::default(), &patch)).await {
            Ok(Ok(_)) => tracing::info!(report = text, "self-check published"),
            Ok(Err(error)) => tracing::warn!(error = with_causes(&error), "failed to publish the self-check; retrying"),
            Err(error) => tracing::warn!(%error, "failed to publish the self-check; retrying"),
        }
    }
}
