//! `xebec init` and `xebec join`.

use std::{
    net::{IpAddr, Ipv4Addr},
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow, ensure};
use clap::Args;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use kube::{
    Api,
    api::{Patch, PatchParams},
};
use serde_json::json;
use xebec_client::{ConnectOptions, Connection};

use super::{
    CheckArgs, Location, retry,
    token::{self, JoinRole, JoinToken},
};
use crate::{
    Role,
    machine::{
        API_PORT, Installation, Machine, MasterInstallation, NodeInstallation, STORE_CLIENT_PORT,
        config::{Config, is_dns_name},
        keys::Keys,
        preflight,
        records::{MASTERS_PREFIX, MasterStatus},
        service::Service,
        store_client::StoreClient,
        url,
    },
    maintenance::join_server,
};

/// Time for a service to become ready. A joining master first receives the whole store.
const READY_MAX: Duration = Duration::from_secs(600);
/// The store rejects a new member until all others have been in contact for 5 s.
const MEMBER_ADD_MAX: Duration = Duration::from_secs(30);
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(5);

/// Flags that say what this machine is.
#[derive(Args)]
pub struct MachineFlags {
    #[command(flatten)]
    pub(super) location: Location,
    /// Name of this master or Node [default: the host name]
    #[arg(long)]
    name: Option<String>,
    /// IP address at which the other machines reach this one [default: from the routing table]
    #[arg(long)]
    address: Option<IpAddr>,
    /// On a master: also run a node, so that pods run here too
    #[arg(long)]
    pub(super) with_node: bool,
}

/// Flags of `xebec init`.
#[derive(Args)]
pub struct Init {
    #[command(flatten)]
    machine: MachineFlags,
    /// A further DNS name or address for the API servers' certificates, such as a load balancer's. Repeatable
    #[arg(long, value_name = "NAME")]
    tls_san: Vec<String>,
    /// An unused IPv4 address on the masters' subnet, which one live master holds for clients
    #[arg(long, value_name = "ADDRESS")]
    virtual_ip: Option<Ipv4Addr>,
    /// CIDR range of pod addresses [default: 10.244.0.0/16]
    #[arg(long, value_name = "CIDR")]
    pod_cidr: Option<IpNet>,
    /// CIDR range of Service ClusterIPs [default: 10.96.0.0/16]
    #[arg(long, value_name = "CIDR")]
    service_cidr: Option<IpNet>,
    /// Unused addresses on the nodes' subnet for LoadBalancer Services: FIRST-LAST or a CIDR. Repeatable
    #[arg(long, value_name = "RANGE", value_delimiter = ',')]
    load_balancer_addresses: Vec<String>,
}

/// Flags of `xebec join`.
#[derive(Args)]
pub struct Join {
    #[command(flatten)]
    machine: MachineFlags,
    /// What this machine becomes
    #[arg(long, value_enum, default_value = "node")]
    role: JoinRole,
    /// The token that `xebec init` or `xebec token create --role ROLE` printed
    #[arg(env = "XEBEC_TOKEN", hide_env_values = true)]
    token: String,
}

impl MachineFlags {
    /// The machine as an earlier run left it, or a new one that is not saved yet.
    pub(super) fn machine(&self, peer: Option<IpAddr>) -> Result<Machine> {
        let dir = std::path::absolute(&self.location.config_dir)?;
        if let Some(machine) = Machine::find(&dir)? {
            let Installation { name, address, .. } = &machine.installation;
            let is_same =
                self.name.as_ref().is_none_or(|own| own == name) && self.address.is_none_or(|own| own == *address);
            ensure!(is_same, "this machine is installed as {name} at {address}; run `xebec reset` first");
            return Ok(machine);
        }
        let name = match &self.name {
            Some(name) => name.clone(),
            None => nix::unistd::gethostname()?.to_string_lossy().to_ascii_lowercase(),
        };
        ensure!(is_dns_name(&name), "{name:?} is not a lowercase DNS name; pass another with --name");
        let address = self.address.map_or_else(|| preflight::source_address(peer), Ok)?;
        let installation = Installation { name, address, join_id: xebec_pki::random_key()?, master: None, node: None };
        Ok(Machine { config: Config::load(&dir)?.unwrap_or_default(), dir, installation })
    }
}

pub(super) async fn init(flags: Init, check_args: CheckArgs) -> Result<()> {
    let mut machine = flags.machine.machine(None)?;
    let (before, cluster) = (machine.config.cluster.clone(), &mut machine.config.cluster);
    cluster.tls_sans.extend(flags.tls_san.into_iter().filter(|name| !before.tls_sans.contains(name)));
    cluster.virtual_ip = flags.virtual_ip.or(cluster.virtual_ip);
    cluster.pod_cidr = flags.pod_cidr.unwrap_or(cluster.pod_cidr);
    cluster.service_cidr = flags.service_cidr.unwrap_or(cluster.service_cidr);
    if !flags.load_balancer_addresses.is_empty() {
        cluster.cloud_provider = Some(crate::machine::config::CloudProvider::Metal);
        cluster.load_balancer_addresses = flags.load_balancer_addresses;
    }
    let is_consistent = *cluster == before || Config::load(&machine.dir)?.is_none();
    ensure!(
        is_consistent,
        "the flags differ from {}/config.yaml; set them in that file instead",
        machine.dir.display()
    );
    machine.config.validate()?;
    check_args(&machine.config)?;
    let Installation { master, node, .. } = &machine.installation;
    let has_joined = master.as_ref().map_or(node.is_some(), |master| master.joined);
    ensure!(!has_joined, "this machine has joined a cluster; run `xebec reset` first");
    if master.is_none() {
        check_no_data(&machine)?;
    }
    preflight::check(&machine, true, flags.machine.with_node).await?;
    Keys::load_or_create(&machine)?;
    if machine.installation.master.is_none() {
        machine.installation.master = Some(first_member(&machine));
        machine.save()?;
    }
    start_master(&mut machine, flags.machine.with_node).await?;
    println!("export KUBECONFIG={}\n", machine.kubeconfig().display());
    println!("# On each of two more masters; these tokens work once, within two hours:");
    for role in [JoinRole::Master, JoinRole::Master, JoinRole::Node] {
        if role == JoinRole::Node {
            println!("# On any number of nodes, within a day:");
        }
        println!("{}", token::create_for(&machine, role, role.default_ttl_hours()).await?.command(role));
    }
    Ok(())
}

/// The only member of a new store.
pub(super) fn first_member(machine: &Machine) -> MasterInstallation {
    MasterInstallation {
        initial_cluster: format!("{}={}", machine.installation.name, machine.peer_url()),
        cluster_token: join_server::hash(&machine.installation.join_id)[..16].to_owned(),
        joined: false,
        has_data: false,
        force_new_cluster: false,
    }
}

pub(super) fn check_no_data(machine: &Machine) -> Result<()> {
    let dir = machine.master_dir();
    let is_empty = dir.read_dir().map_or(true, |mut entries| entries.next().is_none());
    ensure!(is_empty, "{} holds another master's data; move it away, or set dataDir in config.yaml", dir.display());
    Ok(())
}

pub(super) async fn join(flags: Join, check_args: CheckArgs) -> Result<()> {
    let token: JoinToken = flags.token.parse()?;
    let with_node = flags.machine.with_node;
    ensure!(flags.role == JoinRole::Master || !with_node, "--with-node needs --role master");
    let mut machine = flags.machine.machine(token.masters.first().copied())?;
    check_args(&machine.config)?;
    preflight::check(&machine, flags.role == JoinRole::Master, with_node || flags.role == JoinRole::Node).await?;
    let (master, ca_pem) = discover(&token).await?;
    for ca in [machine.cert_dir().join("ca.crt"), machine.node_dir().join("pki/ca.crt")] {
        let is_same = crate::machine::read_optional(&ca)?.is_none_or(|own| own.contains(ca_pem.trim()));
        ensure!(is_same, "this machine belongs to another cluster ({}); run `xebec reset` first", ca.display());
    }
    let bearer = (flags.role == JoinRole::Node).then(|| token.bootstrap_token());
    let tls = Some(xebec_pki::client_config_from_pem(&ca_pem, Vec::new())?);
    let options = ConnectOptions {
        servers: vec![url(master, API_PORT)],
        tls,
        token: bearer,
        component: "join".into(),
        ..Default::default()
    };
    let client = Connection::open(options).await?.client()?;
    let response = client.send(http::Request::get("/livez").body(kube::client::Body::empty())?).await?;
    let date = response.headers().get(http::header::DATE).context("the master sent no date")?;
    preflight::check_clock(jiff::fmt::rfc2822::parse(date.to_str()?)?.timestamp(), jiff::Timestamp::now())?;
    if flags.role == JoinRole::Node {
        return join_node(&mut machine, &token, client).await;
    }
    ensure!(
        machine.installation.master.is_some() || machine.installation.node.is_none(),
        "this machine is a node; run `xebec reset` first"
    );
    if machine.installation.master.is_none() {
        check_no_data(&machine)?;
        fetch_keys(&mut machine, &token, master, &ca_pem).await?;
        check_args(&machine.config)?;
        preflight::check(&machine, true, with_node).await?;
        add_member(&mut machine, master).await?;
    }
    start_master(&mut machine, with_node).await
}

/// The first master that responds, and the CA that has the token's hash.
async fn discover(token: &JoinToken) -> Result<(IpAddr, String)> {
    let mut failures = Vec::new();
    for master in &token.masters {
        let host = master.to_string();
        match tokio::time::timeout(DISCOVERY_TIMEOUT, xebec_pki::discover_ca(&host, API_PORT, &token.ca_hash)).await {
            Ok(Ok(Some(ca_pem))) => return Ok((*master, ca_pem)),
            Ok(Ok(None)) => failures.push(format!("{master} has another CA than the token names")),
            Ok(Err(error)) => failures.push(format!("{master}: {error}")),
            Err(_) => failures.push(format!("{master}: timed out")),
        }
    }
    Err(anyhow!("failed to reach a master on port {API_PORT}: {}", failures.join("; ")))
}

async fn join_node(machine: &mut Machine, token: &JoinToken, client: kube::Client) -> Result<()> {
    ensure!(
        machine.installation.master.is_none(),
        "this machine is a master; repeat its `init` or `join` with --with-node"
    );
    let found = Api::<ConfigMap>::namespaced(client, "kube-system").get(token::CLUSTER_CONFIG_MAP).await;
    let found = found.context(
        "the token is not a node's, has expired or was deleted; create one with `xebec token create --role node`",
    )?;
    let cluster = found.data.unwrap_or_default().remove("cluster").context("the cluster's ConfigMap is empty")?;
    let offered = Config { cluster: serde_json::from_str(&cluster)?, ..Config::default() };
    // A node's own configuration file need not name it.
    let virtual_ip = offered.cluster.virtual_ip;
    adopt_config(machine, offered)?;
    preflight::check(machine, false, true).await?;
    start_node(machine, token, virtual_ip).await
}

/// Takes the cluster's configuration, unless the operator has written a file, which must then agree with it.
fn adopt_config(machine: &mut Machine, offered: Config) -> Result<()> {
    let Some(own) = Config::load(&machine.dir)? else {
        machine.config = offered;
        return Ok(());
    };
    let essentials = |config: &Config| crate::machine::config::Cluster {
        tls_sans: Vec::new(),
        virtual_ip: None,
        load_balancer_addresses: Vec::new(),
        ..config.cluster.clone()
    };
    let is_master = machine.cert_dir().exists();
    ensure!(
        essentials(&own) == essentials(&offered) && (!is_master || own.cluster == offered.cluster),
        "{}/config.yaml differs from the cluster's; give it this line:\ncluster: {}",
        machine.dir.display(),
        serde_json::to_string(&offered.cluster)?
    );
    Ok(())
}

async fn fetch_keys(machine: &mut Machine, token: &JoinToken, master: IpAddr, ca_pem: &str) -> Result<()> {
    // Saved first: a second run must present the same join ID.
    machine.save_installation()?;
    let Installation { name, join_id, .. } = machine.installation.clone();
    let request =
        join_server::Request { token_id: token.id.clone(), token_secret: token.secret.clone(), name, join_id };
    let grant = join_server::request(master, ca_pem, &request).await?;
    grant.keys.save(machine)?;
    adopt_config(machine, grant.config)?;
    grant.keys.write_files(machine)
}

async fn add_member(machine: &mut Machine, master: IpAddr) -> Result<()> {
    let store = StoreClient::at(machine, url(master, STORE_CLIENT_PORT))?;
    let (name, peer_url) = (&machine.installation.name, machine.peer_url());
    let mut members = store.members().await?;
    let is_own = |member: &xebec_proto::etcdserverpb::Member| member.peer_ur_ls.contains(&peer_url);
    // A member has no name until it has started; one at this address was added by an interrupted run.
    if let Some(other) =
        members.iter().find(|member| member.name == *name || (is_own(member) && !member.name.is_empty()))
    {
        anyhow::bail!(
            "master {0} has this machine's name or address; run `xebec member remove {0}` on another master",
            other.name
        );
    }
    if !members.iter().any(is_own) {
        members = retry(MEMBER_ADD_MAX, async || store.add_member(peer_url.clone()).await)
            .await
            .context("failed to add this master to the store")?;
    }
    let entries = members.iter().map(|member| {
        let member_name = if is_own(member) { name.clone() } else { super::member::name(member) };
        format!("{member_name}={}", member.peer_ur_ls.concat())
    });
    let initial_cluster = entries.collect::<Vec<_>>().join(",");
    machine.installation.master = Some(MasterInstallation { initial_cluster, joined: true, ..first_member(machine) });
    machine.save()
}

/// Starts the master, and returns when it votes and serves.
pub(super) async fn start_master(machine: &mut Machine, with_node: bool) -> Result<()> {
    let name = machine.installation.name.clone();
    start(machine, Role::Master, async || {
        machine.check_ready().await?;
        let store = StoreClient::local(machine)?;
        ensure!(
            store.members().await?.iter().any(|member| member.name == name && !member.is_learner),
            "the member is catching up"
        );
        // Set by the master just before it accepts joins.
        let has_served = Machine::load(&machine.dir)?
            .installation
            .master
            .is_some_and(|master| master.has_data && !master.force_new_cluster);
        ensure!(
            has_served && store.list::<MasterStatus>(MASTERS_PREFIX).await?.contains_key(&name),
            "the master has not reported"
        );
        Ok(())
    })
    .await?;
    *machine = Machine::load(&machine.dir)?;
    if with_node {
        let token = token::create_for(machine, JoinRole::Node, 1).await?;
        start_node(machine, &token, machine.config.cluster.virtual_ip).await?;
        let label = json!({"metadata": {"labels": {"node-role.kubernetes.io/control-plane": ""}}});
        Api::<Node>::all(machine.client().await?).patch(&name, &PatchParams::default(), &Patch::Merge(label)).await?;
    }
    Ok(())
}

async fn start_node(machine: &mut Machine, token: &JoinToken, virtual_ip: Option<Ipv4Addr>) -> Result<()> {
    let addresses = token.masters.iter().copied().chain(virtual_ip.map(IpAddr::V4));
    let servers: Vec<_> = addresses.map(|address| url(address, API_PORT)).collect();
    let (ca_hash, token) = (format!("sha256:{}", token.ca_hash), token.bootstrap_token());
    machine.installation.node = Some(NodeInstallation { servers: servers.clone(), ca_hash, token });
    machine.save()?;
    let file = |name: &str| Some(machine.node_dir().join("pki").join(name));
    let (ca_file, cert_file, key_file) = (file("ca.crt"), file("kubelet-client.crt"), file("kubelet-client.key"));
    let options =
        ConnectOptions { servers, ca_file, cert_file, key_file, component: "join".into(), ..Default::default() };
    start(machine, Role::Worker, async || {
        let node = Api::<Node>::all(Connection::open(options.clone()).await?.client()?)
            .get(&machine.installation.name)
            .await?;
        let conditions = node.status.and_then(|status| status.conditions).unwrap_or_default();
        let ready =
            conditions.into_iter().find(|condition| condition.type_ == "Ready").context("the Node has no status")?;
        ensure!(ready.status == "True", "{}", ready.message.unwrap_or_default());
        Ok(())
    })
    .await
}

async fn start(machine: &Machine, role: Role, check_ready: impl AsyncFn() -> Result<()>) -> Result<()> {
    let (service, what) = (Service::new(machine, role), format!("{} {}", role.component(), machine.installation.name));
    service.start()?;
    eprintln!("{what} started; log: {}", service.log());
    // A service that has exited ends the wait at once.
    let waited = retry(READY_MAX, async || match service.check_running() {
        Ok(()) => check_ready().await.map(Ok),
        exited => Ok(exited),
    });
    waited.await.flatten().with_context(|| format!("{what} did not become ready"))?;
    eprintln!("{what} is ready");
    if !service.is_supervised() {
        eprintln!(
            "systemd is not running: have your supervisor run `xebec run {}` after a crash or reboot",
            role.component()
        );
    }
    Ok(())
}
