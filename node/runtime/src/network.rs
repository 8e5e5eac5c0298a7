//! The node's network services: the pod network, NetworkPolicies, the service proxy, load balancers' addresses and DNS.

mod api_endpoints;
mod cni;
mod firewall;
mod host_ports;
pub(crate) mod mode;
mod probe;
mod probe_sandbox;
mod saved_cache;
mod self_check;
mod service_routes;

use std::{
    fs,
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures::FutureExt as _;
use ipnet::IpNet;
use k8s_openapi::api::{
    core::v1::{ConfigMap, Node, Service},
    discovery::v1::EndpointSlice,
};
use tokio::sync::{Notify, OnceCell};
use tokio_util::sync::CancellationToken;
use xebec_api::typed::node_network;
use xebec_client::{Cache, LastFailure};
use xebec_node_core::{
    dns_failover, egress, network_policy,
    pod_network::Mode,
    proxy::{Family, Options, Ruleset},
};

use self::{saved_cache::SavedCache, self_check::SelfCheck};
use crate::{
    announcer::Announcer,
    dns::{self, failover::Failover},
    kernel::set_sysctl,
    kubelet::Kubelet,
    machine,
    network_checkpoint::Checkpoint,
    network_policy::{Enforcer, Sources},
    nftables,
    node_object::ViewTracker,
    proxy::{HealthServers, Proxy},
    restart::{Loops, after_panics},
    routes,
};

/// Time that rules and routes stay as they are after a start, before they are set from the checkpoints, which may be older.
const MASTERS_WAIT_MAX: Duration = Duration::from_secs(3);
/// Attempts to remove the state of disabled services. A host without nftables would fail for ever.
const REMOVAL_ATTEMPTS_MAX: u32 = 10;
/// Pause before DNS tries again to listen.
const DNS_RETRY: Duration = Duration::from_secs(2);
/// Time between two reads of the host's `resolv.conf`.
const RESOLV_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The flags of the network services, under their names.
pub(crate) struct NetworkConfig {
    pub(crate) data_dir: PathBuf,
    pub(crate) node_ip: Option<IpAddr>,
    /// One for each IP family.
    pub(crate) cluster_cidrs: Vec<IpNet>,

    pub(crate) pod_network: Mode,
    pub(crate) cni_conf_dir: PathBuf,
    pub(crate) network_plugin_mtu: u32,
    pub(crate) disable_network_policy: bool,

    pub(crate) disable_proxy: bool,
    pub(crate) nodeport_addresses: Vec<IpNet>,
    pub(crate) proxy_healthz_port: u16,
    pub(crate) conntrack_max_per_core: u64,

    pub(crate) disable_dns: bool,
    pub(crate) cluster_dns: Vec<IpAddr>,
    pub(crate) cluster_domain: String,
    pub(crate) resolv_conf: PathBuf,
    pub(crate) dns_stub_domains: Vec<dns::StubDomain>,
}

#[derive(Clone)]
pub(crate) struct Network {
    config: Arc<NetworkConfig>,
    node_name: String,
    /// Only the fields that [`node_network::project`] keeps.
    nodes: SavedCache<Node>,
    services: SavedCache<Service>,
    slices: SavedCache<EndpointSlice>,
    /// The cluster's choice of a pod network.
    choice: SavedCache<ConfigMap>,
    proxy_failure: LastFailure,
    /// Where DNS listens, once that is decided.
    dns_port: Arc<OnceCell<u16>>,
}

impl Network {
    /// Begins with the objects that the last run saved, until the caches are synced.
    pub(crate) fn open(
        config: NetworkConfig,
        node_name: String,
        nodes: Cache<Node>,
        services: Cache<Service>,
        slices: Cache<EndpointSlice>,
        choice: Cache<ConfigMap>,
    ) -> Self {
        let checkpoint = |name| Checkpoint::new(&config.data_dir, name);
        Self {
            nodes: SavedCache::open(nodes, checkpoint("nodes"), node_network::project),
            services: SavedCache::open(services, checkpoint("services"), saved_cache::strip_service),
            slices: SavedCache::open(slices, checkpoint("endpointslices"), saved_cache::strip_slice),
            choice: SavedCache::open(choice, checkpoint("pod-network"), |_| {}),
            proxy_failure: LastFailure::default(),
            dns_port: Arc::default(),
            config: Arc::new(config),
            node_name,
        }
    }

    pub(crate) fn enforce_policies(&self, loops: &mut Loops, enforcer: Arc<Enforcer>, sources: Sources) {
        let checkpoint = Checkpoint::new(&self.config.data_dir, "policies");
        let dns_addresses = self.dns_addresses();
        loops.spawn("network policy", sources, move |sources| {
            enforcer.clone().run(sources, checkpoint.clone(), dns_addresses.clone())
        });
    }

    /// Starts trying the services, and publishing the outcome in the node's Node.
    pub(crate) fn check_itself(
        &self,
        loops: &mut Loops,
        client: kube::Client,
        own_node: Cache<Node>,
        enforcer: Option<Arc<Enforcer>>,
    ) {
        loops.spawn("self-check", SelfCheck { network: self.clone(), client, own_node, enforcer }, SelfCheck::run);
    }

    /// Starts the services that the flags leave on. Their rules and routes stay when they end.
    pub(crate) fn start(
        self,
        kubelet: Arc<Kubelet>,
        own_node: Cache<Node>,
        view: ViewTracker,
        loops: &mut Loops,
        stop: &CancellationToken,
    ) {
        loops.tasks.spawn(self.nodes.clone().run(stop.clone()));
        loops.tasks.spawn(self.services.clone().run(stop.clone()));
        loops.tasks.spawn(self.slices.clone().run(stop.clone()));
        loops.tasks.spawn(self.choice.clone().run(stop.clone()));
        loops.spawn("network cleanup", self.clone(), Self::remove_disabled);

        if self.config.pod_network != Mode::None {
            let runtime = kubelet.settings.runtime.clone();
            loops.spawn("host ports", kubelet, host_ports::keep);
            loops.spawn("pod network", (self.clone(), runtime), |(network, runtime)| network.keep_pod_network(runtime));
            loops.spawn("routes", self.clone(), Self::keep_routes);
        }
        if !self.config.disable_proxy {
            loops.spawn("service proxy", (self.clone(), own_node.clone()), |(network, own_node)| {
                network.run_proxy(own_node)
            });
            loops.spawn("service routes", self.clone(), Self::keep_service_routes);
        }
        if !self.dns_addresses().is_empty() {
            self.start_dns(loops, stop);
        }
        loops.spawn(
            "announcer",
            (self, own_node, view),
            |(Self { config, node_name, nodes, services, slices, .. }, own_node, view)| {
                let checkpoint = Checkpoint::new(&config.data_dir, "announced");
                Announcer {
                    node_name,
                    own_node,
                    nodes: nodes.cache,
                    services: services.cache,
                    slices: slices.cache,
                    checkpoint,
                    view,
                }
                .run()
            },
        );
    }

    fn start_dns(&self, loops: &mut Loops, stop: &CancellationToken) {
        let has_other_cni = self.config.pod_network == Mode::None;
        if has_other_cni {
            tracing::warn!(
                "kube-dns has no endpoints; a CNI plugin that handles Services in eBPF needs --disable-dns and CoreDNS"
            );
        }
        let failover = Failover {
            addresses: self.dns_addresses(),
            domain: self.config.cluster_domain.clone(),
            node_name: self.node_name.clone(),
            nodes: self.nodes.cache.clone(),
            cluster_cidrs: if has_other_cni { Vec::new() } else { self.cluster_cidrs() },
            has_other_proxy: self.config.disable_proxy,
            listen_port: self.dns_port.clone(),
        };

        let drained = CancellationToken::new();
        for address in self.dns_addresses() {
            let inputs = (self.clone(), failover.clone(), drained.clone());
            let serve = after_panics("DNS", inputs, move |(network, failover, drained)| async move {
                network.serve_dns(address, failover.listen_port().await, drained).await;
            });
            loops.tasks.spawn(drained.clone().run_until_cancelled_owned(serve).map(drop));
        }

        let run = after_panics("DNS failover", (failover, stop.clone()), |(failover, stop)| failover.run(stop));
        loops.tasks.spawn(run.map(move |()| drained.cancel()));
    }

    /// Removes what an earlier run left of the services that are now off; it would shadow their replacements.
    async fn remove_disabled(self) {
        for _ in 0..REMOVAL_ATTEMPTS_MAX {
            if self.try_to_remove_disabled().await {
                return;
            }
            tokio::time::sleep(nftables::CHECK_INTERVAL).await;
        }
    }

    /// Returns whether every part succeeded. One that fails does not keep the others from being removed.
    async fn try_to_remove_disabled(&self) -> bool {
        let mut is_complete = true;
        let removal = |table| format!("add table inet {table}\ndelete table inet {table}\n");
        let mut transaction = String::new();
        if self.config.disable_proxy {
            transaction += &Ruleset::removal();
        }
        if self.config.disable_network_policy || self.config.pod_network == Mode::None {
            transaction += &removal(network_policy::TABLE);
        }
        if self.config.pod_network == Mode::None {
            transaction += &removal(egress::TABLE);
            transaction += &removal(xebec_node_core::host_ports::TABLE);
            if let Err(error) = self.remove_pod_network().await {
                tracing::warn!(%error, "failed to remove the built-in pod network");
                is_complete = false;
            }
        }
        if self.dns_addresses().is_empty() {
            transaction += &removal(dns_failover::TABLE);
        }
        if let Err(error) = dns::interface::remove_others(&self.dns_addresses()).await {
            tracing::warn!(%error, "failed to remove a former address of cluster DNS");
            is_complete = false;
        }

        if !transaction.is_empty()
            && let Err(error) = nftables::apply(&transaction).await
        {
            tracing::warn!(%error, "failed to remove the rules of disabled network services");
            is_complete = false;
        }
        is_complete
    }

    async fn wait_for_masters(&self) {
        let current = futures::future::join3(self.nodes.current(), self.services.current(), self.slices.current());
        tokio::time::timeout(MASTERS_WAIT_MAX, current).await.ok();
    }

    /// As [`Self::wait_for_masters`], for what depends on the mode too. Other control planes do not let a node read it.
    async fn wait_for_mode(&self) {
        let choice = tokio::time::timeout(MASTERS_WAIT_MAX, self.choice.current());
        tokio::join!(choice, self.wait_for_masters()).0.ok();
    }

    async fn keep_routes(self) {
        self.wait_for_mode().await;
        let cluster = self.cluster_cidrs();

        let changed = Arc::new(Notify::new());
        let wake = changed.clone();
        self.choice.cache.on_change(move |_| wake.notify_one());
        let mode = move || mode::effective(self.config.pod_network, &self.choice.cache);
        routes::follow(self.node_name, mode, changed, cluster, self.nodes.cache).await;
    }

    async fn run_proxy(self, own_node: Cache<Node>) {
        self.wait_for_masters().await;
        let proxy = Proxy {
            ipv4: self.proxy_options(),
            ipv6: self.has_ipv6().then(|| self.proxy_options()),
            node_port_ranges: self.config.nodeport_addresses.clone(),
            nodes: self.nodes.cache,
            health: HealthServers::new(self.config.proxy_healthz_port, own_node, self.proxy_failure.clone()),
            conntrack_max_per_core: Some(self.config.conntrack_max_per_core),
        };
        proxy.run(self.services.cache, self.slices.cache).await;
    }

    fn cluster_cidrs(&self) -> Vec<IpNet> {
        self.config.cluster_cidrs.clone()
    }

    fn has_ipv6(&self) -> bool {
        self.cluster_cidrs().iter().any(|range| range.addr().is_ipv6())
    }

    /// The first of each family.
    fn dns_addresses(&self) -> Vec<IpAddr> {
        if self.config.disable_dns {
            return Vec::new();
        }

        let first = |is_ipv4| self.config.cluster_dns.iter().copied().find(|address| address.is_ipv4() == is_ipv4);
        [true, false].into_iter().filter_map(first).collect()
    }

    fn proxy_options<A: Family>(&self) -> Options<A> {
        Options {
            node_name: self.node_name.clone(),
            cluster_cidr: self.cluster_cidrs().into_iter().find_map(A::net),
            served_here: self.dns_addresses().iter().filter_map(|address| address.to_string().parse().ok()).collect(),
        }
    }

    /// `sysctl --system` turns it off again on a host whose hardening says so.
    fn enable_forwarding(&self) {
        let has = |path: &Path, wanted| fs::read_to_string(path).is_ok_and(|value| value.trim() == wanted);

        let ipv4 = Path::new("/proc/sys/net/ipv4/ip_forward");
        if has(ipv4, "0") {
            set_sysctl(ipv4, "1");
        }
        let of_tunnel =
            Path::new("/proc/sys/net/ipv4/conf").join(xebec_node_core::pod_network::DEVICE).join("forwarding");
        if has(&of_tunnel, "0") {
            set_sysctl(&of_tunnel, "1");
        }

        let ipv6 = Path::new("/proc/sys/net/ipv6/conf/all/forwarding");
        if self.has_ipv6() && has(ipv6, "0") {
            // A host that forwards ignores router advertisements, unless its interface has 2 here.
            let settings = fs::read_dir("/proc/sys/net/ipv6/conf").into_iter().flatten().flatten();
            let interfaces =
                settings.filter(|entry| entry.file_name() != "default").map(|entry| entry.path().join("accept_ra"));
            for path in interfaces.filter(|path| has(path, "1")) {
                set_sysctl(&path, "2");
            }
            set_sysctl(ipv6, "1");
        }
    }

    /// The servers in the host's `resolv.conf`. Cluster DNS runs on the host's network, so it can use a loopback resolver.
    fn upstreams(&self) -> Vec<SocketAddr> {
        let servers = machine::read_resolv(&self.config.resolv_conf).unwrap_or_default().servers;
        let addresses = servers.iter().filter_map(|server| machine::name_server(server, dns::PORT));
        addresses.filter(|server| !self.config.cluster_dns.contains(&server.ip())).collect()
    }

    /// A file without servers is most likely being written, or waits for DHCP. The last ones stay.
    async fn follow_upstreams(&self, upstreams: dns::Upstreams) {
        loop {
            tokio::time::sleep(RESOLV_CHECK_INTERVAL).await;
            let servers = self.upstreams();
            if !servers.is_empty() && servers != **upstreams.load() {
                tracing::info!(?servers, "upstream DNS servers changed");
                upstreams.store(Arc::new(servers));
            }
        }
    }

    async fn serve_dns(self, address: IpAddr, port: u16, stop: CancellationToken) {
        let settings = dns::Settings {
            address,
            port,
            interface: Some(dns::interface::NAME.to_owned()),
            domain: self.config.cluster_domain.clone(),
            upstreams: self.upstreams(),
            stub_domains: self.config.dns_stub_domains.clone(),
        };
        loop {
            match dns::Server::listen(settings.clone()).await {
                Ok(server) => {
                    let follow = self.follow_upstreams(server.upstreams());
                    let serve = server.serve(self.services.cache.clone(), self.slices.cache.clone(), stop);
                    return tokio::select! {
                        () = serve => {}
                        () = follow => {}
                    };
                }
                Err(error) => tracing::error!(%error, "failed to serve cluster DNS; retrying"),
            }
            tokio::time::sleep(DNS_RETRY).await;
        }
    }
}
