//! The node's network services: the pod network, NetworkPolicies, the service proxy, load balancers' addresses and DNS.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::Path,
    sync::Arc,
    time::Duration,
};

use ipnet::IpNet;
use k8s_openapi::api::{
    core::v1::{Node, Service},
    discovery::v1::EndpointSlice,
};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use xebec_client::{Cache, ObjectKey};
use xebec_machine::files::write_atomically;
use xebec_node_core::{
    cni, egress,
    pod_network::{Mode, Peer},
    proxy::{Family, Options},
};

use crate::{
    Flags,
    announcer::Announcer,
    dns, machine,
    nftables::{self, Table},
    proxy::{HealthServers, Proxy},
    restart::Loops,
    routes,
};

/// Interface that carries the address of cluster DNS on every node.
const DNS_INTERFACE: &str = "xebec-dns";
/// Pause before DNS tries again to listen.
const DNS_RETRY: Duration = Duration::from_secs(2);
/// kube-proxy's `--conntrack-min`.
const CONNTRACK_ENTRIES_MIN: u64 = 131_072;

#[derive(Clone)]
pub(crate) struct Network {
    pub(crate) flags: Arc<Flags>,
    pub(crate) node_name: String,
    pub(crate) nodes: Cache<Node>,
    pub(crate) services: Cache<Service>,
    pub(crate) slices: Cache<EndpointSlice>,
}

impl Network {
    /// Starts the services that the flags leave on. Their rules and routes stay when they end.
    pub(crate) fn start(self, loops: &mut Loops, stop: &CancellationToken) {
        if self.flags.pod_network != Mode::None {
            self.enable_forwarding();
            loops.spawn("pod network", self.clone(), Self::keep_pod_network);
            loops.spawn("routes", self.clone(), Self::keep_routes);
        }
        if !self.flags.disable_proxy {
            size_conntrack(self.flags.conntrack_max_per_core);
            loops.spawn("service proxy", self.clone(), Self::run_proxy);
        }
        for address in self.dns_addresses() {
            loops.spawn("DNS", (self.clone(), stop.clone()), move |(network, stop)| network.serve_dns(address, stop));
        }
        loops.spawn("announcer", self, |Self { node_name, nodes, services, slices, .. }| {
            Announcer { node_name, nodes, services, slices }.run()
        });
    }

    async fn keep_routes(self) {
        let cluster = self.cluster_cidrs();
        routes::follow(self.node_name, self.flags.pod_network, cluster, self.nodes).await;
    }

    async fn run_proxy(self) {
        let proxy = Proxy {
            ipv4: self.proxy_options(),
            ipv6: self.has_ipv6().then(|| self.proxy_options()),
            node_port_ranges: self.flags.nodeport_addresses.clone(),
            nodes: self.nodes,
            health: HealthServers::new(self.flags.proxy_healthz_port),
        };
        proxy.run(self.services, self.slices).await;
    }

    fn cluster_cidrs(&self) -> Vec<IpNet> {
        [self.flags.cluster_cidr].into_iter().chain(self.flags.secondary.cluster_cidr).collect()
    }

    fn has_ipv6(&self) -> bool {
        self.cluster_cidrs().iter().any(|range| range.addr().is_ipv6())
    }

    /// The first of each family.
    fn dns_addresses(&self) -> Vec<IpAddr> {
        let first = |is_ipv4| self.flags.cluster_dns.iter().copied().find(|address| address.is_ipv4() == is_ipv4);
        [true, false].into_iter().filter_map(first).filter(|_| !self.flags.disable_dns).collect()
    }

    fn proxy_options<A: Family>(&self) -> Options<A> {
        Options {
            node_name: self.node_name.clone(),
            cluster_cidr: self.cluster_cidrs().into_iter().find_map(A::net),
            served_here: self.dns_addresses().iter().filter_map(|address| address.to_string().parse().ok()).collect(),
        }
    }

    fn enable_forwarding(&self) {
        set_sysctl(Path::new("/proc/sys/net/ipv4/ip_forward"), "1");
        if self.has_ipv6() {
            // A host that forwards ignores router advertisements, unless its interface has 2 here.
            let settings = fs::read_dir("/proc/sys/net/ipv6/conf").into_iter().flatten().flatten();
            let interfaces =
                settings.filter(|entry| entry.file_name() != "default").map(|entry| entry.path().join("accept_ra"));
            let accepting = interfaces.filter(|path| fs::read_to_string(path).is_ok_and(|value| value.trim() == "1"));
            if fs::read_to_string("/proc/sys/net/ipv6/conf/all/forwarding").is_ok_and(|value| value.trim() == "0") {
                accepting.for_each(|path| set_sysctl(&path, "2"));
            }
            set_sysctl(Path::new("/proc/sys/net/ipv6/conf/all/forwarding"), "1");
        }
    }

    /// Masquerades the pods' traffic to the outside, and then writes the CNI configuration, which makes the node ready.
    async fn keep_pod_network(self) {
        let (changed, key) = (Arc::new(Notify::new()), ObjectKey::cluster(&self.node_name));
        let (wake, own) = (changed.clone(), key.clone());
        self.nodes.on_change(move |change| {
            if change.key == own {
                wake.notify_one()
            }
        });
        let mut table = Table::new(["inet", egress::TABLE, egress::CHAIN]);
        loop {
            let ranges = self.nodes.get(&key).map(|node| Peer::of(&node).ranges).unwrap_or_default();
            if !ranges.is_empty() {
                table.check().await;
                if let Err(error) = table.set(egress::masquerading(&ranges, &self.cluster_cidrs())).await {
                    tracing::error!(%error, "failed to set up masquerading; pods cannot reach addresses outside the pod network");
                }
                self.write_cni_config(&ranges);
            }
            tokio::time::timeout(nftables::CHECK_INTERVAL, changed.notified()).await.ok();
        }
    }

    fn write_cni_config(&self, ranges: &[IpNet]) {
        let (dir, leases) = (&self.flags.cni_conf_dir, self.flags.data_dir.join("cni-leases"));
        let (path, text) =
            (dir.join(cni::FILE_NAME), cni::conflist(ranges, self.flags.network_plugin_mtu, &leases.to_string_lossy()));
        if fs::read_to_string(&path).is_ok_and(|old| old == text) {
            return;
        }
        match fs::create_dir_all(dir).and_then(|()| write_atomically(&path, text.as_bytes(), 0o644)) {
            Ok(()) => tracing::info!(path = %path.display(), "pod network configured"),
            Err(error) => tracing::error!(path = %path.display(), %error, "failed to write the CNI configuration"),
        }
    }

    async fn serve_dns(self, address: IpAddr, stop: CancellationToken) {
        // Cluster DNS runs on the host's network, so it can use a loopback resolver.
        let servers = machine::read_resolv(&self.flags.resolv_conf).unwrap_or_default().servers;
        let upstreams = servers
            .iter()
            .filter_map(|server| server.parse().ok())
            .filter(|server| !self.flags.cluster_dns.contains(server));
        let options = dns::Options {
            address: Ipv4Addr::UNSPECIFIED,
            port: dns::PORT,
            interface: Some(DNS_INTERFACE.to_owned()),
            domain: self.flags.cluster_domain.clone(),
            upstreams: upstreams.map(|server| SocketAddr::new(server, dns::PORT)).collect(),
        };
        loop {
            match dns::Server::bind_to(address, self.flags.dns_stub_domain.clone(), options.clone()).await {
                Ok(server) => return server.serve(self.services, self.slices, stop).await,
                Err(error) => tracing::error!(%error, "failed to serve cluster DNS; retrying"),
            }
            tokio::time::sleep(DNS_RETRY).await;
        }
    }
}

fn set_sysctl(path: &Path, value: &str) {
    if let Err(error) = fs::write(path, value) {
        tracing::warn!(path = %path.display(), %error, "failed to set a sysctl");
    }
}

/// Only ever raises the size. It can be set only in the host's own network namespace.
fn size_conntrack(entries_per_core: u64) {
    let path = Path::new("/proc/sys/net/netfilter/nf_conntrack_max");
    let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64);
    let wanted = entries_per_core.saturating_mul(cores).max(CONNTRACK_ENTRIES_MIN);
    let current = fs::read_to_string(path).ok().and_then(|text| text.trim().parse::<u64>().ok());
    if entries_per_core > 0 && current.is_some_and(|current| current < wanted) {
        set_sysctl(path, &wanted.to_string());
    }
}
