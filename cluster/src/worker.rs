//! A worker host: a container runtime and a node agent, or one process that simulates hollow nodes.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use xebec_machine::shell;
use xebec_pki::ClusterAuthorities;

use crate::{
    Cluster, Host, down,
    images::PAUSE_IMAGE,
    network, node_args,
    node_mounts::{self, NodePaths},
};
use xebec_machine::process::{Launch, wait_for};

/// Time for containerd to start.
const RUNTIME_START_LIMIT: std::time::Duration = std::time::Duration::from_secs(30);

/// The hosts share the machine's disk, so upstream's threshold of 10% free would evict too early.
const EVICTION_HARD: &str = "nodefs.available<1Gi";

/// As short as the masters' grace period for nodes, so that a lost node is noticed in seconds.
const NODE_LEASE_SECONDS: u32 = 8;

/// The credentials with which a worker joins.
#[derive(Clone, Debug)]
pub struct Worker {
    /// The bootstrap token.
    pub token: String,
    /// Hash of the cluster CA's public key, for `--ca-cert-hash`.
    pub ca_hash: String,
}

/// Restarts the agent of a node that has joined, as a service manager does: the host is not set up again in between.
///
/// # Errors
/// The node's runtime does not run, or the agent cannot be stopped or started.
pub fn restart_agent(cluster: &Cluster, host: &Host, downtime: std::time::Duration) -> Result<()> {
    let ca_hash = ClusterAuthorities::load_or_create(&cluster.spec.dir.join("pki"))?.ca_hash()?;
    let launch = cluster.agent_launch(host, &Worker { token: String::new(), ca_hash })?;

    let agent = cluster.component(host);
    agent.stop()?;
    std::thread::sleep(downtime);
    agent.start(&launch).map(drop)
}

impl Cluster {
    /// Starts a worker's runtime and agent, unless they run. Its network namespace must exist.
    ///
    /// # Errors
    /// One of them does not start.
    pub fn start_worker(&self, host: &Host, entry: &Worker) -> Result<()> {
        // A runtime that restarts must find its shims where it has left them.
        if self.runtime(host).pid().is_none() && down::shims(&host.dir.join("containerd.sock")).is_empty() {
            node_mounts::share(host)?;
        }
        self.start_runtime(host)?;
        self.component(host).start(&self.agent_launch(host, entry)?).map(drop)
    }

    fn agent_launch(&self, host: &Host, entry: &Worker) -> Result<Launch> {
        let paths = NodePaths::of(host);
        let images = self.spec.dir.join("images");
        let mut argv = self.node_argv(host, entry);
        argv.extend([
            format!("--container-runtime-endpoint=unix://{}", host.dir.join("containerd.sock").display()),
            format!("--image-dir={}", images.display()),
            format!("--cni-conf-dir={}", host.dir.join("cni").display()),
            format!("--cni-bin-dir={}", paths.cni_bin.display()),
            format!("--cgroup-root={}", self.cgroup_root(host)),
            format!("--memory-dir={}", self.memory_dir(host).display()),
            format!("--pod-logs-dir={}", paths.log.join("pods").display()),
            format!("--container-logs-dir={}", paths.log.join("containers").display()),
            format!("--pod-manifest-path={}", host.dir.join("manifests").display()),
            format!("--device-plugin-dir={}", paths.device_plugins.display()),
            format!("--kubelet-dir={}", paths.kubelet.display()),
            // The disk and the memory are the machine's: others fill them, and the nodes deserve no protection.
            "--image-gc-high-threshold=100".into(),
            "--oom-score-adj=0".into(),
            "--conntrack-max-per-core=0".into(),
            "--cluster-dns=10.96.0.10".into(),
            "--cluster-domain=cluster.local".into(),
        ]);
        if self.spec.is_dual_stack() {
            argv.push(format!("--cluster-cidr=10.244.0.0/16,{}", network::IPV6_POD_CIDR));
        }

        let runtime = self.runtime(host).pid().with_context(|| format!("containerd of {} has exited", host.name))?;
        let argv = node_mounts::beside_runtime(runtime, node_args::apply(&self.spec, host, argv)?);
        Ok(Launch { argv, network_namespace: host.network_namespace.clone(), env: self.node_environment(host, entry) })
    }

    /// The cgroup of a host's pods: no two hosts on the machine share one, whatever clusters they belong to.
    pub(crate) fn cgroup_root(&self, host: &Host) -> String {
        format!("/xebec/{}-{}", self.spec.name, host.name)
    }

    /// Directory on tmpfs for the host's Secret volumes.
    pub(crate) fn memory_dir(&self, host: &Host) -> PathBuf {
        Path::new("/dev/shm").join(format!("{}-{}", self.spec.name, host.name))
    }

    pub(crate) fn start_hollow(&self, host: &Host, entry: &Worker) -> Result<()> {
        fs::create_dir_all(&host.dir)?;
        let mut argv = self.node_argv(host, entry);
        argv.push(format!("--hollow={}", self.spec.hollow.unwrap_or(1)));
        let argv = node_args::apply(&self.spec, host, argv)?;
        let launch =
            Launch { argv, network_namespace: host.network_namespace.clone(), env: self.node_environment(host, entry) };
        self.component(host).start(&launch)?;
        Ok(())
    }

    /// The token is passed in the environment, because command lines are visible to all users.
    fn node_environment(&self, host: &Host, entry: &Worker) -> Vec<(String, String)> {
        let mut environment = self.spec.clock_environment(host);
        if !entry.token.is_empty() {
            environment.push(("XEBEC_TOKEN".into(), entry.token.clone()));
        }
        environment
    }

    fn node_argv(&self, host: &Host, entry: &Worker) -> Vec<String> {
        let servers: Vec<_> = self.spec.masters().iter().map(Host::api_url).collect();
        let second = self.spec.is_dual_stack().then(|| format!(",{}", network::ipv6(host.address)));
        vec![
            self.spec.binary.display().to_string(),
            "node".into(),
            format!("--node-name={}", host.name),
            format!("--node-ip={}{}", host.address, second.unwrap_or_default()),
            format!("--data-dir={}", host.dir.join("data").display()),
            format!("--server={}", servers.join(",")),
            format!("--ca-cert-hash={}", entry.ca_hash),
            format!("--eviction-hard={EVICTION_HARD}"),
            format!("--node-lease-duration-seconds={NODE_LEASE_SECONDS}"),
        ]
    }

    fn start_runtime(&self, host: &Host) -> Result<()> {
        let config = host.dir.join("containerd.toml");
        fs::create_dir_all(host.dir.join("cni"))?;
        fs::write(&config, self.runtime_config(host)).with_context(|| format!("cannot write {}", config.display()))?;

        let argv = vec!["containerd".to_owned(), "--config".to_owned(), config.display().to_string()];
        let argv = node_mounts::in_node(&self.spec, host, argv);
        let launch = Launch { argv, network_namespace: host.network_namespace.clone(), env: vec![] };
        let slot = self.runtime(host);
        slot.start(&launch)?;

        let socket = host.dir.join("containerd.sock").display().to_string();
        wait_for(RUNTIME_START_LIMIT, &format!("containerd of {}", host.name), || {
            slot.ensure_running()?;
            Ok(shell::succeeds("ctr", &["--address", &socket, "version"]).then_some(()))
        })?;
        node_mounts::link_runtime_socket(host)
    }

    /// containerd's configuration. All its state, the pods' network namespaces included, is under the host's directory, so
    /// that nothing stays in `/run/netns` after teardown.
    fn runtime_config(&self, host: &Host) -> String {
        let dir = host.dir.display();
        let cni_bin_dir = NodePaths::of(host).cni_bin.display().to_string();
        format!(
            r#"version = 2
root = "{dir}/containerd"
state = "{dir}/containerd-state"
[grpc]
  address = "{dir}/containerd.sock"
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "{PAUSE_IMAGE}"
  netns_mounts_under_state_dir = true
  restrict_oom_score_adj = true
  [plugins."io.containerd.grpc.v1.cri".containerd]
    snapshotter = "overlayfs"
    default_runtime_name = "runc"
    [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
      runtime_type = "io.containerd.runc.v2"
      [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc.options]
        SystemdCgroup = false
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "{cni_bin_dir}"
    conf_dir = "{dir}/cni"
[plugins."io.containerd.internal.v1.opt"]
  path = "{dir}/containerd-opt"
"#
        )
    }
}
