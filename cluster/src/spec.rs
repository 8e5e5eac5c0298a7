//! The specification of a cluster: its hosts, addresses and directories.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
};

use xebec_installer::Role;
use xebec_pki::ClientTls;

/// Masters of the reference cluster.
pub const MASTERS: u8 = 3;
/// At most this many workers fit the address plan.
pub const WORKERS_MAX: u8 = 100;
/// The number of the worker on a subnet of its own, behind a router.
pub const ROUTED_WORKER: u8 = WORKERS_MAX + 1;
/// An empty file in the directory of a dual-stack cluster.
const DUAL_STACK_FILE: &str = "dual-stack";
/// The first worker's last address byte.
const FIRST_WORKER: u8 = 21;
/// The first master's last address byte.
const FIRST_MASTER: u8 = 11;

/// How hosts are isolated from each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placement {
    /// Each host is a network namespace on a bridge `10.77.<subnet>.0/24`; needs root.
    Namespaces {
        /// The third address byte.
        subnet: u8,
    },
    /// All on the loopback address with ports of their own, for hollow nodes; needs no root.
    Loopback {
        /// The first port; each master takes ten.
        base_port: u16,
    },
}

/// A cluster to bring up.
#[derive(Clone, Debug)]
pub struct ClusterSpec {
    /// Prefix of the cluster's namespaces, links and cgroups: at most ten characters.
    pub name: String,
    /// Directory of the cluster's files.
    pub dir: PathBuf,
    /// The `xebec` program.
    pub binary: PathBuf,
    /// How hosts are isolated from each other.
    pub placement: Placement,
    /// Worker hosts to start with.
    pub workers: u8,
    /// Hollow nodes per worker host; `None`: each worker is one node that runs containers.
    pub hollow: Option<u8>,
}

/// One host.
#[derive(Clone, Debug)]
pub struct Host {
    /// The name, such as `m1` or `n2`.
    pub name: String,
    /// Whether the host runs a master or a node agent.
    pub role: Role,
    /// The IP address.
    pub address: Ipv4Addr,
    /// Its network namespace, if it has one of its own.
    pub network_namespace: Option<String>,
    /// Directory of the host's data and logs.
    pub dir: PathBuf,
    /// Ports of a master: API server, store clients, store peers.
    pub ports: [u16; 3],
}

impl ClusterSpec {
    /// The masters' hosts in order, from `m1`.
    pub fn masters(&self) -> Vec<Host> {
        (0..MASTERS).map(|i| self.host(Role::Master, i)).collect()
    }

    /// A fourth master host, for membership changes.
    pub fn spare_master(&self) -> Host {
        self.host(Role::Master, MASTERS)
    }

    /// The worker with a number, counted from 1.
    pub fn worker(&self, number: u8) -> Host {
        self.host(Role::Worker, number - 1)
    }

    fn host(&self, role: Role, index: u8) -> Host {
        let (letter, first) = match role {
            Role::Master => ('m', FIRST_MASTER),
            Role::Worker => ('n', FIRST_WORKER),
        };
        let name = format!("{letter}{}", index + 1);
        let (address, network_namespace, ports) = match self.placement {
            Placement::Namespaces { subnet } => {
                let address =
                    Ipv4Addr::new(10, if index + 1 == ROUTED_WORKER { 79 } else { 77 }, subnet, first + index);
                (address, Some(format!("{}-{name}", self.name)), [6443, 2379, 2380])
            }
            Placement::Loopback { base_port } => {
                let base = base_port + 10 * u16::from(index + 1);
                (Ipv4Addr::LOCALHOST, None, [base, base + 1, base + 2])
            }
        };
        Host { dir: self.dir.join(&name), name, role, address, network_namespace, ports }
    }

    /// Address of the load balancer in front of the API servers.
    pub fn balancer(&self) -> SocketAddr {
        match self.placement {
            Placement::Namespaces { subnet } => (Ipv4Addr::new(10, 77, subnet, 1), 6443).into(),
            Placement::Loopback { base_port } => (Ipv4Addr::LOCALHOST, base_port).into(),
        }
    }

    /// Further SANs of the API servers' certificates: the load balancer, each node's local balancer, and the `kubernetes`
    /// Service.
    pub fn api_addresses(&self) -> Vec<IpAddr> {
        vec![self.balancer().ip(), Ipv4Addr::LOCALHOST.into(), Ipv4Addr::new(10, 96, 0, 1).into()]
    }

    /// Gives hosts, pods and Services IPv6 addresses too. Call it before [`crate::install`].
    ///
    /// # Errors
    /// The cluster has run without them, or its directory cannot be written.
    pub fn enable_dual_stack(&self) -> anyhow::Result<()> {
        let is_new = !self.masters()[0].dir.exists();
        anyhow::ensure!(is_new || self.is_dual_stack(), "the existing cluster has IPv4 only; take it down first");
        std::fs::create_dir_all(&self.dir)?;
        Ok(std::fs::write(self.dir.join(DUAL_STACK_FILE), "")?)
    }

    pub(crate) fn is_dual_stack(&self) -> bool {
        self.dir.join(DUAL_STACK_FILE).exists()
    }

    /// Name of the bridge.
    pub fn bridge(&self) -> String {
        format!("{}-br0", self.name)
    }

    /// Number of nodes on this many worker hosts.
    pub fn nodes(&self, workers: usize) -> usize {
        workers * usize::from(self.hollow.unwrap_or(1))
    }

    /// Whether workers run containers.
    pub fn has_containers(&self) -> bool {
        self.hollow.is_none()
    }

    /// Whether hosts are network namespaces.
    pub fn has_hosts(&self) -> bool {
        matches!(self.placement, Placement::Namespaces { .. })
    }
}

/// The host of a master or store member, counted from 0; also beyond the reference cluster's three.
pub fn master(spec: &ClusterSpec, index: u8) -> Host {
    spec.host(Role::Master, index)
}

impl Host {
    /// The number in its name, counted from 1.
    pub fn number(&self) -> Option<u8> {
        self.name[1..].parse().ok()
    }

    /// The API server's address.
    pub fn api(&self) -> SocketAddr {
        (self.address, self.ports[0]).into()
    }

    /// The API server's URL.
    pub fn api_url(&self) -> String {
        format!("https://{}", self.api())
    }

    /// The store's URL for clients.
    pub fn store_client_url(&self) -> String {
        format!("https://{}:{}", self.address, self.ports[1])
    }

    /// TLS client configuration for the master's store member.
    pub fn store_tls(&self) -> ClientTls {
        let certificates = self.dir.join("certs");
        ClientTls {
            ca: certificates.join("etcd/ca.crt"),
            cert: Some(certificates.join("apiserver-etcd-client.crt")),
            key: Some(certificates.join("apiserver-etcd-client.key")),
            alpn: vec![b"h2".to_vec()],
        }
    }

    /// The store's URL for its peers.
    pub fn store_peer_url(&self) -> String {
        format!("https://{}:{}", self.address, self.ports[2])
    }
}
