//! The reference cluster inside a network namespace without a default route, so that no spec reaches the outside.

use std::{
    env,
    fs::File,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use anyhow::{Context as _, Result, ensure};
use xebec_machine::shell;

use super::{programs::succeed, registry, sets::Set};

/// The namespace that holds the cluster's bridge and load balancer, and the specs.
const NAMESPACE: &str = "conformance";
/// Where `xebec cluster up` keeps the cluster and its kubeconfig.
const CLUSTER_DIR: &str = "/var/lib/xebec/cluster";
pub const KUBECONFIG: &str = "/var/lib/xebec/cluster/kubeconfig";
/// Reaches the load balancers' addresses from another network. The specs take a source in the nodes' /16 for a masqueraded one.
const EXTERNAL_CLIENT: &str =
    "address replace 192.0.2.1/32 dev lo\nroute replace 10.77.0.192/26 dev xebec-br0 src 192.0.2.1\n";

pub struct IsolatedCluster {
    xebec: PathBuf,
}

/// A process that is killed when this is dropped.
pub struct Background(pub Child);

impl IsolatedCluster {
    pub fn new(xebec: PathBuf) -> Self {
        Self { xebec }
    }

    /// Fails if a reference cluster exists that no conformance run started: the run would delete its data.
    pub fn check_no_other() -> Result<()> {
        ensure!(
            namespace_path(NAMESPACE).exists() || !Path::new(CLUSTER_DIR).exists(),
            "a reference cluster exists under {CLUSTER_DIR}; the specs need their own, so remove it first: cargo xtask down"
        );
        Ok(())
    }

    /// A command that runs where the cluster's API is reachable.
    pub fn command(program: &Path) -> Command {
        in_namespace(NAMESPACE, program)
    }

    /// Runs kubectl against the cluster, and returns its output.
    pub fn kubectl(kubectl: &Path, args: &[&str], input: &str) -> Result<String> {
        Self::output(kubectl, &[&["--kubeconfig", KUBECONFIG], args].concat(), input)
    }

    /// Runs `xebec cluster host`, and returns its output.
    pub fn host(&self, args: &[&str]) -> Result<String> {
        Self::output(&self.xebec, &[&["cluster", "host"], args].concat(), "")
    }

    /// Runs a program where the cluster is reachable, and returns its output.
    pub fn output(program: &Path, args: &[&str], input: &str) -> Result<String> {
        let namespace = format!("--net={}", namespace_path(NAMESPACE).display());
        shell::run_with_input("nsenter", &[&[namespace.as_str(), &program.to_string_lossy()], args].concat(), input)
    }

    pub fn up(&self) -> Result<()> {
        Self::ensure_namespace()?;
        succeed(&mut self.cluster("up"))
    }

    /// Starts the cluster that a set needs, at Kubernetes 1.`minor`, with the containerd in a directory.
    pub(super) fn up_for(&self, set: Set, minor: u32, containerd: &Path) -> Result<()> {
        let inherited = env::var_os("PATH").unwrap_or_default();
        let path = env::join_paths([containerd.to_owned()].into_iter().chain(env::split_paths(&inherited)))?;

        Self::ensure_namespace()?;
        let mut up = self.cluster("up");
        up.arg(format!("--kubernetes-version=1.{minor}")).args(set.is_dual_stack().then_some("--dual-stack"));
        succeed(up.env("PATH", &path))?;

        if set == Set::Network {
            Self::output(Path::new("ip"), &["-batch", "-"], EXTERNAL_CLIENT)?;
        }
        for _ in node_namespaces().len()..set.nodes() {
            let (token, _) = self.join_credentials()?;
            succeed(self.cluster("join").args(["--token", &token]).env("PATH", &path))?;
        }
        Ok(())
    }

    fn ensure_namespace() -> Result<()> {
        if namespace_path(NAMESPACE).exists() {
            eprintln!("reusing the cluster of an earlier run; its running processes keep their binary");
        } else {
            Self::check_no_other()?;
            shell::run("ip", &["netns", "add", NAMESPACE])?;
        }
        shell::run("ip", &["-n", NAMESPACE, "link", "set", "lo", "up"]).map(drop)
    }

    /// Runs `work` while the namespace has the cluster's bridge, at `address`, and no cluster.
    pub fn with_bridge_only(address: &str, work: impl FnOnce() -> Result<()>) -> Result<()> {
        shell::run("ip", &["netns", "add", NAMESPACE])?;
        let links =
            format!("link set lo up\nlink add xebec-br0 up type bridge\naddress add {address}/24 dev xebec-br0\n");
        let result = Self::output(Path::new("ip"), &["-batch", "-"], &links).and_then(|_| work());
        result.and(shell::run("ip", &["netns", "del", NAMESPACE]).map(drop))
    }

    pub fn down(&self) -> Result<()> {
        if namespace_path(NAMESPACE).exists() {
            succeed(self.cluster("down").arg("--only=reference"))?;
            shell::run("ip", &["netns", "del", NAMESPACE])?;
        }
        Ok(())
    }

    /// Starts a registry on each node's loopback address, from which containerd pulls without TLS.
    pub fn start_registries(&self, images: &Path, logs: &Path) -> Result<Vec<Background>> {
        let port = format!("sport = :{}", registry::PORT);
        let mut registries = Vec::new();
        for namespace in node_namespaces() {
            // Another run on a kept cluster may be serving it.
            if shell::run("ss", &["--net", &namespace, "-Hltn", &port])?.trim().is_empty() {
                registries.push(start_registry(&namespace, images, logs, &[])?);
            }
        }
        Ok(registries)
    }

    /// Starts a registry beside the cluster's bridge that asks for a password; `auth` is `user:password` in base64.
    pub fn start_private_registry(&self, images: &Path, logs: &Path, address: &str, auth: &str) -> Result<Background> {
        start_registry(NAMESPACE, images, logs, &["--address", address, "--auth", auth])
    }

    /// A bootstrap token, and the hash of the CA.
    pub fn join_credentials(&self) -> Result<(String, String)> {
        let token = Self::output(&self.xebec, &["token", "create", "--kubeconfig", KUBECONFIG], "")?;
        let hash = format!(
            "openssl x509 -in {CLUSTER_DIR}/pki/ca.crt -pubkey -noout | openssl pkey -pubin -outform der | sha256sum | cut -c-64"
        );
        Ok((token.trim().to_owned(), format!("sha256:{}", shell::run("sh", &["-c", &hash])?.trim())))
    }

    fn cluster(&self, verb: &str) -> Command {
        let mut command = Self::command(&self.xebec);
        command.args(["cluster", verb]).stdout(Stdio::null());
        command
    }
}

/// Starts a registry in a network namespace.
pub fn start_registry(namespace: &str, images: &Path, logs: &Path, flags: &[&str]) -> Result<Background> {
    let xtask = env::current_exe().context("failed to find this program")?;
    let log_path = logs.join(format!("registry-{namespace}.log"));
    let mut command = in_namespace(namespace, &xtask);
    command.arg("conformance-registry").arg(images).args(flags).stdout(Stdio::piped()).stderr(File::create(&log_path)?);
    let mut registry = Background(command.spawn().context("failed to start a registry")?);
    let output = registry.0.stdout.take().context("the registry's output is not piped")?;
    ensure!(registry::wait_until_ready(output)?, "a registry failed to start; see {}", log_path.display());
    Ok(registry)
}

impl Drop for Background {
    fn drop(&mut self) {
        if let Err(error) = self.0.kill().and_then(|()| self.0.wait()) {
            eprintln!("failed to stop a process: {error}");
        }
    }
}

fn node_namespaces() -> Vec<String> {
    let names = (1..=u8::MAX).map(|number| format!("xebec-n{number}"));
    names.take_while(|name| namespace_path(name).exists()).collect()
}

fn namespace_path(namespace: &str) -> PathBuf {
    Path::new("/run/netns").join(namespace)
}

/// `nsenter` rather than `ip netns exec`, which would hide the cluster's mounts in a mount namespace of its own.
fn in_namespace(namespace: &str, program: &Path) -> Command {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net={}", namespace_path(namespace).display())).arg(program).stdin(Stdio::null());
    command
}
