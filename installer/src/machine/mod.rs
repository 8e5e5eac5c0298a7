//! One machine of an installed cluster: its configuration file, what `init` or `join` made of it, and its files.

pub mod config;
pub(crate) mod keys;
pub(crate) mod preflight;
pub(crate) mod records;
pub(crate) mod service;
pub(crate) mod store_client;

use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use xebec_client::{ConnectOptions, Connection};
use xebec_pki::{MasterCertificates, MasterNames};

use config::Config;
pub use service::packaged_units;

/// The directory of the configuration file and the certificates, unless `--config-dir` names another.
pub const CONFIG_DIR: &str = "/etc/xebec";
pub(crate) const API_PORT: u16 = 6443;
pub(crate) const STORE_CLIENT_PORT: u16 = 2379;
pub(crate) const STORE_PEER_PORT: u16 = 2380;
/// Where a master hands the cluster's keys to a joining master.
pub(crate) const JOIN_PORT: u16 = 9345;
/// The port of a node's load balancer on a machine whose master has 6443.
pub const NODE_BALANCER_PORT_BESIDE_MASTER: u16 = 6444;
pub(crate) const INSTALLATION_FILE: &str = "installation.json";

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
    /// Whether the next start removes all other members.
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
        Self::find(dir)?.with_context(|| {
            format!(
                "this machine is in no cluster ({} has no {INSTALLATION_FILE}); run `xebec init` or `xebec join`",
                dir.display()
            )
        })
    }

    pub(crate) fn find(dir: &Path) -> Result<Option<Self>> {
        let Some(installation) = read_json(&dir.join(INSTALLATION_FILE))? else { return Ok(None) };
        Ok(Some(Self { dir: dir.to_owned(), config: Config::load(dir)?.unwrap_or_default(), installation }))
    }

    pub(crate) fn load_master(dir: &Path) -> Result<Self> {
        let machine = Self::load(dir)?;
        ensure!(machine.installation.master.is_some(), "this machine is not a master; run the command on one");
        Ok(machine)
    }

    /// Writes the installation, and the configuration file unless the operator has one.
    pub(crate) fn save(&self) -> Result<()> {
        fs::create_dir_all(&self.dir).with_context(|| format!("failed to create {}", self.dir.display()))?;
        self.config.write_if_missing(&self.dir)?;
        self.save_installation()
    }

    pub(crate) fn save_installation(&self) -> Result<()> {
        fs::create_dir_all(&self.dir).with_context(|| format!("failed to create {}", self.dir.display()))?;
        write_json(&self.dir.join(INSTALLATION_FILE), &self.installation)
    }

    /// A master's certificates and keys.
    pub fn cert_dir(&self) -> PathBuf {
        self.dir.join("pki")
    }

    /// The master's `--data-dir`.
    pub fn master_dir(&self) -> PathBuf {
        self.config.data_dir.join("master")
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

    pub(crate) fn peer_url(&self) -> String {
        url(self.installation.address, STORE_PEER_PORT)
    }

    pub(crate) fn certificates(&self) -> Result<MasterCertificates> {
        let cluster = &self.config.cluster;
        let (addresses, dns_names): (Vec<_>, Vec<_>) =
            cluster.tls_sans.iter().cloned().partition(|name| name.parse::<IpAddr>().is_ok());
        let addresses = addresses.iter().filter_map(|address| address.parse().ok());
        let names = MasterNames {
            host: self.installation.name.clone(),
            addresses: vec![self.installation.address, Ipv4Addr::LOCALHOST.into()],
            api_addresses: addresses
                .chain(cluster.virtual_ip.map(IpAddr::V4))
                .chain([cluster.api_service_ip()?])
                .collect(),
            cluster_domain: cluster.domain.clone(),
        };
        Ok(MasterCertificates::new(&self.cert_dir(), &names, &dns_names))
    }

    /// A connection to this master's own API server, as administrator.
    pub(crate) async fn connection(&self) -> Result<Connection> {
        let file = |name: &str| Some(self.cert_dir().join(name));
        let options = ConnectOptions {
            servers: vec![url(Ipv4Addr::LOCALHOST.into(), API_PORT)],
            ca_file: file("ca.crt"),
            cert_file: file("admin.crt"),
            key_file: file("admin.key"),
            component: "cluster".into(),
            ..ConnectOptions::default()
        };
        Ok(Connection::open(options).await?)
    }

    pub(crate) async fn client(&self) -> Result<kube::Client> {
        Ok(self.connection().await?.client()?)
    }

    /// Succeeds if this master's API server is ready.
    pub(crate) async fn check_ready(&self) -> Result<()> {
        self.client().await?.request_text(http::Request::get("/readyz").body(Vec::new())?).await?;
        Ok(())
    }
}

pub(crate) fn url(address: IpAddr, port: u16) -> String {
    format!("https://{}", SocketAddr::new(address, port))
}

/// The address in a store member's URL.
pub(crate) fn address_of(url: &str) -> Option<IpAddr> {
    url.strip_prefix("https://")?.parse::<SocketAddr>().ok().map(|address| address.ip())
}

/// A file's content; `None` if there is no such file.
pub(crate) fn read_optional(path: &Path) -> Result<Option<String>> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("failed to read {}", path.display())),
    }
}

pub(crate) fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>> {
    let Some(text) = read_optional(path)? else { return Ok(None) };
    // The parser's message may quote a key.
    serde_json::from_str(&text)
        .map_err(|error| anyhow::anyhow!("{} is corrupt at line {}", path.display(), error.line()))
}

/// Replaces a file atomically; only its owner can read it.
pub(crate) fn write_json(path: &Path, value: &impl Serialize) -> Result<()> {
    Ok(xebec_pki::write_private(path, &serde_json::to_string_pretty(value)?)?)
}
