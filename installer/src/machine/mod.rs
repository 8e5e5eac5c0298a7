//! One machine of an installed cluster: its configuration file, what `init` or `join` made of it, and its files.

mod cluster_id;
pub mod config;
pub(crate) mod config_check;
pub(crate) mod config_file;
pub mod config_trial;
pub(crate) mod containerd;
pub(crate) mod encryption;
pub(crate) mod interface;
pub(crate) mod keys;
pub(crate) mod kubernetes_version;
pub(crate) mod latency;
pub(crate) mod named_files;
pub(crate) mod needed_keys;
pub(crate) mod pod_network;
pub(crate) mod ports;
pub(crate) mod preflight;
pub(crate) mod program;
pub(crate) mod records;
pub(crate) mod sealed;
pub(crate) mod service;
pub(crate) mod shared_config;
pub(crate) mod store_client;
pub(crate) mod store_dir;
pub(crate) mod survey;
pub(crate) mod trial;

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};
use xebec_client::{ConnectOptions, Connection};
use xebec_pki::{MasterCertificates, MasterNames};

use crate::files::{self, read_json, write_json};
use config::Config;
use kubernetes_version::FirstVersion;
pub(crate) use named_files::read_document;
pub use service::packaged_units;

/// The directory of the configuration file and the certificates, unless `--config-dir` names another.
pub const CONFIG_DIR: &str = "/etc/xebec";
pub(crate) const API_PORT: u16 = 6443;
/// A watch cache that cannot be filled is a finding of its own. It must neither hide a master's other evidence nor block its repair.
pub(crate) const READY_PATH: &str = "/readyz?exclude=watch-caches";
pub(crate) const STORE_CLIENT_PORT: u16 = 2379;
pub(crate) const STORE_PEER_PORT: u16 = 2380;
pub(crate) const KUBELET_PORT: u16 = 10250;
/// Where a master hands the cluster's keys to a joining master, and its program to a node.
pub(crate) const JOIN_PORT: u16 = 9345;
/// The port of a node's load balancer on a machine whose master has 6443.
pub const NODE_BALANCER_PORT_BESIDE_MASTER: u16 = 6444;
pub(crate) const INSTALLATION_FILE: &str = "installation.json";
/// The config.yaml with which the master last became ready.
pub(crate) const LAST_GOOD_FILE: &str = "config.last-good.yaml";
/// Copies of the cluster's settings and member list, for when the store is not running.
pub(crate) const SETTINGS_FILE: &str = "cluster-settings.json";
pub(crate) const MEMBERS_FILE: &str = "members.json";
/// What the manifests directory last had in common with the store.
pub(crate) const SYNCED_MANIFESTS_FILE: &str = "manifests-synced.json";
/// While this file exists, `xebec upgrade --nodes` may replace the node's program.
pub(crate) const ALLOW_UPGRADES_FILE: &str = "allow-upgrades";
/// While this file exists, the master is a copy of a cluster, and writes no backups (ADR 181).
pub(crate) const TEST_COPY_FILE: &str = "test-copy";
/// In a master's data directory: the token with which it checks that earlier ones are accepted.
pub(crate) const PROBE_TOKEN_FILE: &str = "probe-token.json";
/// In the same: the key that the newest archive lacks, if it does.
pub(crate) const MISSING_KEY_FILE: &str = "backup-missing-key";
const MASTER_DIR: &str = "master";

/// What `init`, `join` or `restore` decided for this machine. It has no `Debug`: it holds a token.
#[derive(Clone, Serialize, Deserialize)]
pub struct Installation {
    /// The name of the master and of the Node.
    pub name: String,
    /// The address at which the other machines reach this one.
    pub address: IpAddr,
    /// Random. A master's token can be used again only with the same value, by a `join` that was interrupted.
    pub(crate) join_id: String,
    /// Set on a master.
    pub master: Option<MasterInstallation>,
    /// Set on a node.
    pub node: Option<NodeInstallation>,
    /// The fingerprint of the cluster that a node joined, which outlasts rotations and restores.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cluster_fingerprint: Option<String>,
    /// The Kubernetes version that `init` chose for the first master's store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) first_version: Option<FirstVersion>,
}

impl Installation {
    /// A machine without a role.
    pub(crate) fn new(name: String, address: IpAddr) -> Result<Self> {
        let join_id = xebec_pki::random_key()?;
        Ok(Self { name, address, join_id, master: None, node: None, cluster_fingerprint: None, first_version: None })
    }
}

/// How a master's store member first started.
#[derive(Clone, Serialize, Deserialize)]
pub struct MasterInstallation {
    /// The store's `--initial-cluster`.
    pub initial_cluster: String,
    /// The store's `--initial-cluster-token`.
    pub cluster_token: String,
    /// Whether the member was added to a running store.
    pub joined: bool,
    /// Whether the member has served. From then on a missing data directory is an error.
    pub has_data: bool,
    /// Whether the next start removes all other members. Only release 0.2 sets it.
    #[serde(default)]
    pub force_new_cluster: bool,
}

/// How a node first reaches the masters.
#[derive(Clone, Serialize, Deserialize)]
pub struct NodeInstallation {
    /// URLs of API servers.
    pub servers: Vec<String>,
    /// Hash of the cluster CA's public key.
    pub ca_hash: String,
    /// The bootstrap token.
    pub token: String,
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
    /// Reads the machine's files.
    ///
    /// # Errors
    /// The machine is in no cluster, or a file is invalid.
    pub fn load(dir: &Path) -> Result<Self> {
        let installation = read_json(&dir.join(INSTALLATION_FILE))?.with_context(|| not_installed(dir))?;
        Ok(Self::new(dir, Config::load(dir)?.unwrap_or_default(), installation))
    }

    pub(crate) fn new(dir: &Path, config: Config, installation: Installation) -> Self {
        Self { dir: dir.to_owned(), config, installation }
    }

    /// For commands, which must find the data and work while config.yaml is invalid, deleted or has a wrong `dataDir`.
    pub(crate) fn find(dir: &Path) -> Result<Option<Self>> {
        let Some(installation) = read_json(&dir.join(INSTALLATION_FILE))? else { return Ok(None) };
        let last_good = Config::read(&dir.join(LAST_GOOD_FILE)).ok().flatten();
        let has_data = |file: &Config| file.data_dir.join(MASTER_DIR).exists();
        let written = if config_trial::is_file_lost(dir) { Ok(None) } else { Config::load(dir) };

        let file = match (written, last_good) {
            (Ok(Some(file)), Some(last_good)) if has_data(&file) || !has_data(&last_good) => file,
            (_, Some(last_good)) => {
                errln!("warning: using {LAST_GOOD_FILE}; `xebec config check` says what is wrong with config.yaml");
                last_good
            }
            (file, None) => file?.unwrap_or_default(),
        };
        Ok(Some(Self::new(dir, file, installation)))
    }

    pub(crate) fn load_master(dir: &Path) -> Result<Self> {
        let machine = Self::find(dir)?.with_context(|| not_installed(dir))?;
        ensure!(machine.installation.master.is_some(), "this machine is not a master; run the command on one");
        Ok(machine)
    }

    /// The configuration with which the master last became ready.
    pub(crate) fn running_config(&self) -> Result<Config> {
        Ok(Config::read(&self.dir.join(LAST_GOOD_FILE))?.unwrap_or_else(|| self.config.clone()))
    }

    pub(crate) fn with_config(&self, file: Config) -> Self {
        Self::new(&self.dir, file, self.installation.clone())
    }

    /// `cluster.virtualIP`.
    pub fn virtual_ip(&self) -> Option<IpAddr> {
        self.config.cluster.virtual_ip
    }

    /// Writes the installation, and the configuration file unless it says the same.
    pub(crate) fn save(&self) -> Result<()> {
        files::create_dir(&self.dir, 0o755)?;
        self.config.save(&self.dir)?;
        self.save_installation()
    }

    pub(crate) fn save_installation(&self) -> Result<()> {
        files::create_dir(&self.dir, 0o755)?;
        write_json(&self.dir.join(INSTALLATION_FILE), &self.installation)
    }

    /// Deletes what the master has noted of its cluster, before it gets another store or none.
    pub(crate) fn forget_cluster(&self) -> Result<()> {
        for name in
            [SETTINGS_FILE, MEMBERS_FILE, LAST_GOOD_FILE, SYNCED_MANIFESTS_FILE].into_iter().chain(config_trial::FILES)
        {
            files::remove_file(&self.dir.join(name))?;
        }
        for name in [PROBE_TOKEN_FILE, MISSING_KEY_FILE] {
            files::remove_file(&self.master_dir().join(name))?;
        }
        Ok(())
    }

    pub(crate) fn is_test_copy(&self) -> bool {
        self.dir.join(TEST_COPY_FILE).exists()
    }

    pub(crate) fn set_test_copy(&self, is_test_copy: bool) -> Result<()> {
        let path = self.dir.join(TEST_COPY_FILE);
        if is_test_copy {
            files::write(&path, "This master writes no backups while this file exists.\n")
        } else {
            files::remove_file(&path)
        }
    }

    /// What a test copy does not do, and how to end that.
    pub(crate) fn test_copy_notice(&self) -> String {
        let path = self.dir.join(TEST_COPY_FILE);
        format!("a test copy writes no backups; if this is the real cluster, delete {} on each master", path.display())
    }

    /// A master's certificates and keys.
    pub fn cert_dir(&self) -> PathBuf {
        self.dir.join("pki")
    }

    /// The master's `--data-dir`.
    pub fn master_dir(&self) -> PathBuf {
        self.config.data_dir.join(MASTER_DIR)
    }

    /// The node's `--data-dir`.
    pub fn node_dir(&self) -> PathBuf {
        self.config.data_dir.join("node")
    }

    /// The administrator's kubeconfig on a master.
    pub fn kubeconfig(&self) -> PathBuf {
        self.dir.join("admin.kubeconfig")
    }

    pub(crate) fn store_dir(&self) -> PathBuf {
        self.master_dir().join("store")
    }

    /// Exists from when a restore has built the new store until it is in place.
    pub(crate) fn staged_restore_dir(&self) -> PathBuf {
        self.config.data_dir.join("restore-staged")
    }

    /// A key of the store, below the API servers' prefix.
    pub(crate) fn registry_key(&self, name: &str) -> String {
        let root = xebec_installer_core::args::value(&self.config.args.apiserver, "etcd-prefix").unwrap_or("/registry");
        format!("/{}/{name}", root.trim_matches('/'))
    }

    pub(crate) fn peer_url(&self) -> String {
        url(self.installation.address, STORE_PEER_PORT)
    }

    pub(crate) fn certificates(&self) -> Result<MasterCertificates> {
        let cluster = &self.config.cluster;
        let (addresses, mut dns_names): (Vec<_>, Vec<_>) =
            cluster.tls_sans.iter().cloned().partition(|name| name.parse::<IpAddr>().is_ok());
        dns_names.extend(self.cluster_id()?.map(|id| id.dns_name()));

        let addresses = addresses.iter().filter_map(|address| address.parse().ok());
        let names = MasterNames {
            host: self.installation.name.clone(),
            addresses: vec![self.installation.address, Ipv4Addr::LOCALHOST.into()],
            api_addresses: addresses.chain(self.virtual_ip()).chain([cluster.api_service_ip()?]).collect(),
            cluster_domain: cluster.domain.clone(),
        };
        Ok(MasterCertificates::new(&self.cert_dir(), &names, &dns_names))
    }

    /// A connection to this master's own API server, as administrator.
    pub(crate) async fn connection(&self) -> Result<Connection> {
        self.connection_to(Ipv4Addr::LOCALHOST.into()).await
    }

    pub(crate) async fn connection_to(&self, address: IpAddr) -> Result<Connection> {
        let file = |name: &str| Some(self.cert_dir().join(name));
        let options = ConnectOptions {
            servers: vec![url(address, API_PORT)],
            ca_file: file("ca.crt"),
            cert_file: file("admin.crt"),
            key_file: file("admin.key"),
            component: "cluster".into(),
            ..ConnectOptions::default()
        };
        Ok(Connection::open(options).await?.with_ping_timeout(xebec_client::CONTROL_LOOP_PING_TIMEOUT))
    }

    pub(crate) async fn client(&self) -> Result<kube::Client> {
        Ok(self.connection().await?.client()?)
    }

    /// Succeeds if this master's API server is ready.
    pub(crate) async fn check_ready(&self) -> Result<()> {
        self.get(Ipv4Addr::LOCALHOST.into(), READY_PATH).await.map(drop)
    }

    /// The body of a successful response of the API server at `address`.
    pub(crate) async fn get(&self, address: IpAddr, path: &str) -> Result<String> {
        let client = self.connection_to(address).await?.client()?;
        let response = client.send(http::Request::get(path).body(kube::client::Body::empty())?).await?;

        let status = response.status();
        let body = String::from_utf8_lossy(&response.into_body().collect_bytes().await?).into_owned();
        if status.is_success() {
            return Ok(body);
        }
        let message = match serde_json::from_str::<serde_json::Value>(&body) {
            Ok(status) => status["message"].as_str().unwrap_or_default().to_owned(),
            // A health endpoint also lists the checks that pass.
            Err(_) => body.lines().filter(|line| !line.starts_with("[+]")).collect::<Vec<_>>().join(", "),
        };
        anyhow::bail!("{status}: {message}")
    }
}

pub(crate) fn not_installed(dir: &Path) -> String {
    format!(
        "this machine is in no cluster ({} has no {INSTALLATION_FILE}); run `xebec init` or `xebec join`",
        dir.display()
    )
}

pub(crate) fn url(address: IpAddr, port: u16) -> String {
    format!("https://{}", SocketAddr::new(address, port))
}

/// The address in a store member's URL.
pub(crate) fn address_of(url: &str) -> Option<IpAddr> {
    url.strip_prefix("https://")?.parse::<SocketAddr>().ok().map(|address| address.ip())
}
