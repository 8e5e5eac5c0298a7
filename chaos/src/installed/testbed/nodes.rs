//! Nodes with containers, as the reference cluster has them, on the bridge of the installed masters.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use xebec_cluster::{ClusterSpec, Host, Placement, Worker, images};
use xebec_machine::{files, preflight, process::Slot};
use xebec_pki::ClusterAuthorities;

use super::Api;
use crate::{
    installed::host::{self, BRIDGE, ip},
    plane::{Choice, ClusterPlan},
};

/// With two, either could be the cause of a failure between them.
const MEMBERS: u8 = 3;

/// They are removed when this is dropped.
pub(in crate::installed) struct Nodes {
    pub members: Vec<Host>,
    /// A further machine, which is no node until it joins.
    pub spare: Host,
    cluster: xebec_cluster::Cluster,
    ca_hash: String,
    folder: PathBuf,
    /// Reserves the name of their namespaces, cgroups and directory.
    _plan: ClusterPlan,
}

impl Nodes {
    pub(super) fn check_possible() -> Result<()> {
        preflight::check_kernel()?;
        preflight::check_none_missing(&preflight::missing_packages())
    }

    /// Starts the members, and does not wait for them.
    pub(super) fn start(master: &host::Host, program: PathBuf, folder: &Path) -> Result<Self> {
        let plan = Choice::Reference.plan(program, folder)?.context("the nodes have no plan")?;
        let placement = Placement::Namespaces { subnet: master.address.octets()[2] };
        let spec = ClusterSpec { placement, workers: MEMBERS + 1, ..plan.spec.clone() };
        let nodes = Self {
            members: (1..=MEMBERS).map(|number| spec.worker(number)).collect(),
            spare: spec.worker(MEMBERS + 1),
            cluster: xebec_cluster::Cluster::new(spec),
            ca_hash: ClusterAuthorities::load_or_create(&master.config_dir().join("pki"))?.ca_hash()?,
            folder: folder.to_owned(),
            _plan: plan,
        };

        // What a run that was killed has left.
        xebec_cluster::down(&nodes.cluster)?;
        images::build(&nodes.cluster.spec.dir.join("images"))?;
        nodes.copy_credentials(master)?;

        for node in nodes.all() {
            connect(node)?;
            nodes.cluster.spec.make_clock(node)?;
        }
        nodes.members.iter().try_for_each(|node| nodes.join(node))?;
        Ok(nodes)
    }

    pub fn all(&self) -> impl Iterator<Item = &Host> {
        self.members.iter().chain([&self.spare])
    }

    pub fn find(&self, name: &str) -> Result<&Host> {
        self.all().find(|node| node.name == name).with_context(|| format!("there is no node {name}"))
    }

    /// No other run on this machine has it.
    pub(super) fn run_name(&self) -> &str {
        &self.cluster.spec.name
    }

    /// The administrator's, on a disk that no fault strikes.
    pub fn kubeconfig(&self) -> PathBuf {
        self.cluster.kubeconfig()
    }

    pub fn copy_credentials(&self, master: &host::Host) -> Result<()> {
        let kubeconfig = fs::read(master.config_dir().join("admin.kubeconfig"))?;
        Ok(files::write_atomically(&self.kubeconfig(), kubeconfig, 0o600)?)
    }

    /// As [`Self::copy_credentials`], but servers are not verified: this process and kubectl go by the machine's clock. Nodes verify them.
    pub fn copy_credentials_for_any_date(&self, master: &host::Host) -> Result<()> {
        let mut kubeconfig: Value = serde_json::from_slice(&fs::read(master.config_dir().join("admin.kubeconfig"))?)?;
        let cluster = &mut kubeconfig["clusters"][0]["cluster"];
        *cluster = json!({"server": cluster["server"], "insecure-skip-tls-verify": true});
        Ok(files::write_atomically(&self.kubeconfig(), kubeconfig.to_string(), 0o600)?)
    }

    /// A bootstrap token without an expiry.
    pub fn create_lasting_token(&self, api: &Api) -> Result<String> {
        let token = xebec_cluster::create_token(&self.cluster)?;
        let (id, _) = token.split_once('.').context("the token has no ID")?;
        let path = format!("/api/v1/namespaces/kube-system/secrets/bootstrap-token-{id}");
        api.patch(&path, &json!({"data": {"expiration": null}}))?;
        Ok(token)
    }

    pub fn kubectl(&self, words: &[&str]) -> Result<String> {
        let cache = format!("--cache-dir={}", self.cluster.spec.dir.join("kubectl").display());
        self.cluster.kubectl().run(&[&[cache.as_str(), "--request-timeout=30s"], words].concat())
    }

    pub fn agent(&self, node: &Host) -> Slot {
        self.cluster.component(node)
    }

    pub fn runtime(&self, node: &Host) -> Slot {
        self.cluster.runtime(node)
    }

    pub fn certificates(node: &Host) -> PathBuf {
        node.dir.join("data/pki")
    }

    /// Starts the agent with a new token, and without the certificates that it has had.
    pub fn join(&self, node: &Host) -> Result<()> {
        self.join_with(node, xebec_cluster::create_token(&self.cluster)?)
    }

    pub fn join_with(&self, node: &Host, token: String) -> Result<()> {
        self.agent(node).kill()?;
        if Self::certificates(node).exists() {
            fs::remove_dir_all(Self::certificates(node))?;
        }
        self.start_with(node, token)
    }

    /// Starts the runtime and the agent, unless they run.
    pub fn power_on(&self, node: &Host) -> Result<()> {
        self.runtime(node).signal(Signal::SIGCONT)?;
        self.start_with(node, String::new())
    }

    /// Restarts the agent with these flags beside its usual ones.
    pub fn set_flags(&self, node: &Host, flags: &[&str]) -> Result<()> {
        let flags: Vec<String> = flags.iter().map(|flag| (*flag).to_owned()).collect();
        xebec_cluster::set_node_args(&self.cluster, node, &flags)?;
        self.power_on(node)
    }

    pub fn power_off(&self, node: &Host) -> Result<()> {
        self.runtime(node).signal(Signal::SIGCONT)?;
        xebec_cluster::kill_worker_host(&self.cluster, node)
    }

    fn start_with(&self, node: &Host, token: String) -> Result<()> {
        self.cluster.start_worker(node, &Worker { token, ca_hash: self.ca_hash.clone() })
    }

    fn remove(&self) -> Result<()> {
        let mut ended = Ok(());
        for node in self.all().filter(|node| self.agent(node).log().exists()) {
            let kept = fs::copy(self.agent(node).log(), self.folder.join(format!("{}.log", node.name)));
            ended = ended.and(self.power_off(node)).and(kept.map(drop).context("failed to keep a node's log"));
        }
        xebec_cluster::with_cleanup(ended, xebec_cluster::down(&self.cluster))
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        if let Err(error) = self.remove() {
            tracing::warn!(error = format!("{error:#}"), "failed to remove the nodes");
        }
    }
}

/// The bridge's end of the link has the node's name, as a master's has.
fn connect(node: &Host) -> Result<()> {
    let Host { name, address, network_namespace, .. } = node;
    let namespace = network_namespace.as_deref().context("a node has no network namespace")?;
    ip(&format!("netns add {namespace}"))?;
    ip(&format!("link add {name} up master {BRIDGE} type veth peer name eth0 netns {namespace}"))?;

    let address = format!("address add {address}/24 dev eth0");
    for command in ["link set lo up", &address, "link set eth0 up", "route add default via 10.77.0.1"] {
        ip(&format!("-n {namespace} {command}"))?;
    }
    Ok(())
}
