//! The released configuration, whose virtual IP can only be IPv4, and the items that name it.

use std::{
    net::{IpAddr, Ipv4Addr},
    path::{Path, PathBuf},
};

use anyhow::Result;
use ipnet::IpNet;
use live::{
    machine::{
        Installation,
        config::{self, Args, Backup, CloudProvider, LogFormat},
    },
    maintenance::End,
};
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;
use xebec_pki::Keyring;

/// The whole file. Every key is optional.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "config::Config", into = "config::Config")]
pub struct Config {
    /// Holds `master/` and `node/`.
    pub data_dir: PathBuf,
    /// The format of the log.
    pub log_format: LogFormat,
    /// The same on all machines.
    pub cluster: Cluster,
    /// Scheduled backups.
    pub backup: Backup,
    /// Flags of the components, each `flag=value`.
    pub args: Args,
}

impl From<config::Config> for Config {
    fn from(value: config::Config) -> Self {
        let config::Config { data_dir, log_format, cluster, backup, args } = value;
        let cluster = cluster.into();
        Self { data_dir, log_format, cluster, backup, args }
    }
}

impl From<Config> for config::Config {
    fn from(value: Config) -> Self {
        let Config { data_dir, log_format, cluster, backup, args } = value;
        let cluster = cluster.into();
        Self { data_dir, log_format, cluster, backup, args }
    }
}

impl Default for Config {
    fn default() -> Self {
        config::Config::default().into()
    }
}

impl Config {
    /// Reads the file in `dir`, if there is one.
    pub fn load(dir: &Path) -> Result<Option<Self>> {
        Ok(config::Config::load(dir)?.map(Self::from))
    }
}

/// Settings that all machines share.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "config::Cluster", into = "config::Cluster")]
pub struct Cluster {
    /// Further DNS names and addresses of the API servers' certificates.
    pub tls_sans: Vec<String>,
    /// An address that one master at a time holds, if it is IPv4. [`Machine::virtual_ip`](Machine::virtual_ip) gives either family.
    pub virtual_ip: Option<Ipv4Addr>,
    /// The range of pod addresses.
    pub pod_cidr: IpNet,
    /// The range of ClusterIPs.
    pub service_cidr: IpNet,
    /// The DNS domain of Services.
    pub domain: String,
    /// For dual stack: the pods' range of the other family.
    pub secondary_pod_cidr: Option<IpNet>,
    /// For dual stack: the ClusterIPs' range of the other family.
    pub secondary_service_cidr: Option<IpNet>,
    /// Where the nodes run.
    pub cloud_provider: Option<CloudProvider>,
    /// The address pool of `metal`.
    pub load_balancer_addresses: Vec<String>,
}

impl From<config::Cluster> for Cluster {
    fn from(value: config::Cluster) -> Self {
        let config::Cluster {
            tls_sans,
            virtual_ip,
            pod_cidr,
            service_cidr,
            domain,
            secondary_pod_cidr,
            secondary_service_cidr,
            cloud_provider,
            load_balancer_addresses,
        } = value;
        let virtual_ip = if let Some(IpAddr::V4(address)) = virtual_ip { Some(address) } else { None };
        Self {
            tls_sans,
            virtual_ip,
            pod_cidr,
            service_cidr,
            domain,
            secondary_pod_cidr,
            secondary_service_cidr,
            cloud_provider,
            load_balancer_addresses,
        }
    }
}

impl From<Cluster> for config::Cluster {
    fn from(value: Cluster) -> Self {
        let Cluster {
            tls_sans,
            virtual_ip,
            pod_cidr,
            service_cidr,
            domain,
            secondary_pod_cidr,
            secondary_service_cidr,
            cloud_provider,
            load_balancer_addresses,
        } = value;
        let virtual_ip = virtual_ip.map(IpAddr::V4);
        Self {
            tls_sans,
            virtual_ip,
            pod_cidr,
            service_cidr,
            domain,
            secondary_pod_cidr,
            secondary_service_cidr,
            cloud_provider,
            load_balancer_addresses,
        }
    }
}

impl Default for Cluster {
    fn default() -> Self {
        config::Cluster::default().into()
    }
}

impl Cluster {
    /// The address of the DNS Service.
    pub fn dns_service_ip(&self) -> Result<IpAddr> {
        config::Cluster::from(self.clone()).dns_service_ip()
    }
}

/// An installed machine.
#[derive(Clone)]
pub struct Machine {
    /// The configuration directory.
    pub dir: PathBuf,
    /// The configuration file.
    pub config: Config,
    /// The machine's name, address and roles.
    pub installation: Installation,
}

impl Machine {
    fn of(machine: live::machine::Machine) -> Self {
        Self { dir: machine.dir, config: machine.config.into(), installation: machine.installation }
    }

    /// A virtual IP that is IPv6 has no place in this form, and is read from the file again.
    fn complete(&self) -> live::machine::Machine {
        let mut config = config::Config::from(self.config.clone());
        if config.cluster.virtual_ip.is_none()
            && let Ok(Some(file)) = config::Config::load(&self.dir)
        {
            config.cluster.virtual_ip = file.cluster.virtual_ip.filter(IpAddr::is_ipv6);
        }
        live::machine::Machine { dir: self.dir.clone(), config, installation: self.installation.clone() }
    }

    /// Reads the machine's files.
    pub fn load(dir: &Path) -> Result<Self> {
        live::machine::Machine::load(dir).map(Self::of)
    }

    /// `cluster.virtualIP`, of either IP family.
    pub fn virtual_ip(&self) -> Option<IpAddr> {
        self.complete().virtual_ip()
    }

    /// A master's certificates and keys.
    pub fn cert_dir(&self) -> PathBuf {
        self.complete().cert_dir()
    }

    /// The master's `--data-dir`.
    pub fn master_dir(&self) -> PathBuf {
        self.complete().master_dir()
    }

    /// The node's `--data-dir`.
    pub fn node_dir(&self) -> PathBuf {
        self.complete().node_dir()
    }

    /// The administrator's kubeconfig.
    pub fn kubeconfig(&self) -> PathBuf {
        self.complete().kubeconfig()
    }

    /// The configuration of encryption at rest.
    pub fn encryption_config(&self) -> PathBuf {
        self.complete().encryption_config()
    }

    /// Checks that the machine still has its address.
    pub fn check_address(&self) -> Result<()> {
        self.complete().check_address()
    }

    /// Checks the configuration against the cluster's.
    pub fn check_settings(&self) -> Result<()> {
        self.complete().check_settings()
    }
}

/// What a running master does beside its components.
pub struct Maintenance(live::maintenance::Maintenance);

impl Maintenance {
    /// Checks the machine, and renews its certificates if they need it.
    pub fn prepare(machine: &Machine) -> Result<Self> {
        live::maintenance::Maintenance::prepare(&machine.complete()).map(Self)
    }

    /// Runs until `stop`, or until the master must restart.
    pub async fn run(&self, stop: &CancellationToken) -> Result<End> {
        self.0.run(stop).await
    }
}

/// What the masters of one new cluster share.
pub struct Provisioner(live::provision::Provisioner);

impl Provisioner {
    /// `initial_cluster` and `cluster_token` are the store's `--initial-cluster` and `--initial-cluster-token`.
    pub fn new(keyring: Keyring, initial_cluster: String, cluster_token: String) -> Result<Self> {
        live::provision::Provisioner::new(keyring, initial_cluster, cluster_token).map(Self)
    }

    /// Writes the files that `xebec init` would into the configuration directory `dir`.
    pub fn master(&self, dir: PathBuf, config: Config, name: String, address: IpAddr) -> Result<Machine> {
        self.0.master(dir, config.into(), name, address).map(Machine::of)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_keeps_a_virtual_ip_that_its_configuration_cannot_hold() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("config.yaml"), "cluster: {virtualIP: 'fd00::1', domain: example}").unwrap();
        let installation = r#"{"name": "m1", "address": "fd00::2", "join_id": "j"}"#;
        std::fs::write(dir.path().join("installation.json"), installation).unwrap();

        let machine = Machine::load(dir.path()).unwrap();

        assert_eq!((machine.config.cluster.virtual_ip, &*machine.config.cluster.domain), (None, "example"));
        assert_eq!(machine.virtual_ip(), "fd00::1".parse().ok());
    }
}
