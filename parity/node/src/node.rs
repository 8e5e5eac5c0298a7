//! One of the two compared nodes: its agent, and its container runtime.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use serde_json::Value;
use tonic::transport::{Channel, Endpoint};
use xebec_cluster::{Cluster, Host};
use xebec_machine::{
    process::{Launch, Slot},
    shell,
};
use xebec_pki::TlsConnector;
use xebec_proto::cri::{self, runtime_service_client::RuntimeServiceClient};

use crate::stock::{self, Purpose};

/// The name under which a pod's sandbox is listed among its containers.
pub(crate) const SANDBOX: &str = "sandbox";

pub(crate) struct Node {
    pub(crate) host: Host,
    cluster: Cluster,
    /// `None` on our node.
    kubelet: Option<Launch>,
    proxy: Option<Launch>,
    runtime: RuntimeServiceClient<Channel>,
}

/// A container or a sandbox in the runtime.
pub(crate) struct Instance {
    pub(crate) name: String,
    pub(crate) id: String,
    /// `None` unless it runs.
    pub(crate) pid: Option<i32>,
    pub(crate) oci_spec: Value,
}

impl Node {
    pub(crate) fn ours(cluster: &Cluster, number: u8) -> Self {
        Self::new(cluster, cluster.spec.worker(number), None)
    }

    pub(crate) fn stock(cluster: &Cluster, kubelet: &Path, purpose: Purpose) -> Result<Self> {
        let host = cluster.spec.worker(2);
        let launch = stock::start(cluster, &host, kubelet, purpose)?;
        let proxy = Some(stock::proxy(cluster, &host, &kubelet.with_file_name("kube-proxy"), purpose));
        let mut node = Self::new(cluster, host, Some(launch));
        node.proxy = proxy;
        node.start_proxy()?;
        Ok(node)
    }

    fn new(cluster: &Cluster, host: Host, kubelet: Option<Launch>) -> Self {
        let connector = TlsConnector::plaintext().through_socket(&host.dir.join("containerd.sock"));
        let channel = Endpoint::from_static("http://runtime").connect_with_connector_lazy(connector);
        Self { host, cluster: cluster.clone(), kubelet, proxy: None, runtime: RuntimeServiceClient::new(channel) }
    }

    pub(crate) fn pod_name(&self, seed: u64) -> String {
        self.name_for(&format!("p{seed}"))
    }

    /// The name of this node's copy of an object.
    pub(crate) fn name_for(&self, stem: &str) -> String {
        format!("{stem}-{}", self.host.name)
    }

    pub(crate) fn path(&self) -> String {
        format!("/api/v1/nodes/{}", self.host.name)
    }

    /// The process that has the service proxy.
    pub(crate) fn proxy(&self) -> Slot {
        if self.proxy.is_some() { Slot::new(&self.host.dir, "kube-proxy") } else { self.cluster.component(&self.host) }
    }

    pub(crate) fn start_proxy(&self) -> Result<()> {
        match &self.proxy {
            Some(launch) => self.proxy().start(launch).map(drop),
            None => xebec_cluster::start_host(&self.cluster, &self.host),
        }
    }

    /// The process of a pod's container, or of its [`SANDBOX`].
    pub(crate) async fn pid(&self, stem: &str, container: &str) -> Result<i32> {
        let instances = self.instances_of(&self.name_for(stem)).await?;
        let found = instances.iter().find(|instance| instance.name == container);
        found.and_then(|instance| instance.pid).with_context(|| format!("{container} of {stem} does not run"))
    }

    /// The directory of a pod's host paths.
    pub(crate) fn pod_dir(&self, seed: u64) -> PathBuf {
        self.host.dir.join("parity").join(self.pod_name(seed))
    }

    pub(crate) fn ensure_running(&self) -> Result<()> {
        self.cluster.component(&self.host).ensure_running()
    }

    pub(crate) fn restart_agent(&self) -> Result<()> {
        let agent = self.cluster.component(&self.host);
        agent.kill()?;
        match &self.kubelet {
            Some(launch) => agent.start(launch).map(drop),
            None => xebec_cluster::start_host(&self.cluster, &self.host),
        }
    }

    pub(crate) fn save_log(&self, dir: &Path) -> Result<()> {
        if self.proxy.is_some() {
            fs::copy(self.proxy().log(), dir.join("kube-proxy.log"))?;
        }
        let name = if self.kubelet.is_some() { "kubelet.log" } else { "xebec.log" };
        Ok(fs::copy(self.cluster.component(&self.host).log(), dir.join(name)).map(drop)?)
    }

    /// A pod's ready sandboxes, and then the newest container of each name, in the order of their creation.
    pub(crate) async fn instances(&self, seed: u64) -> Result<Vec<Instance>> {
        self.instances_of(&self.pod_name(seed)).await
    }

    async fn instances_of(&self, pod: &str) -> Result<Vec<Instance>> {
        let mut runtime = self.runtime.clone();
        let selector = [("io.kubernetes.pod.name".to_owned(), pod.to_owned())];
        let mut instances = Vec::new();

        let filter = Some(cri::PodSandboxFilter { label_selector: selector.clone().into(), ..Default::default() });
        for sandbox in runtime.list_pod_sandbox(cri::ListPodSandboxRequest { filter }).await?.into_inner().items {
            if sandbox.state() == cri::PodSandboxState::SandboxReady {
                let request = cri::PodSandboxStatusRequest { pod_sandbox_id: sandbox.id.clone(), verbose: true };
                let status = runtime.pod_sandbox_status(request).await?.into_inner();
                instances.push(Instance::new(SANDBOX.into(), sandbox.id, status.info.get("info"))?);
            }
        }

        let filter = Some(cri::ContainerFilter { label_selector: selector.into(), ..Default::default() });
        let mut containers =
            runtime.list_containers(cri::ListContainersRequest { filter }).await?.into_inner().containers;
        containers.sort_by_key(|container| container.created_at);
        for container in containers {
            let name = container.metadata.unwrap_or_default().name;
            let request = cri::ContainerStatusRequest { container_id: container.id.clone(), verbose: true };
            let status = runtime.container_status(request).await?.into_inner();
            instances.retain(|older| older.name != name);
            instances.push(Instance::new(name, container.id, status.info.get("info"))?);
        }
        Ok(instances)
    }
}

/// The cluster's teardown knows no kube-proxy.
impl Drop for Node {
    fn drop(&mut self) {
        if self.proxy.is_some()
            && let Err(error) = self.proxy().kill()
        {
            eprintln!("failed to stop kube-proxy: {error:#}");
        }
    }
}

pub(crate) fn network_namespace(host: &Host) -> Result<String> {
    Ok(format!("/run/netns/{}", host.network_namespace.as_ref().context("the host has no network namespace")?))
}

/// Runs a command in a host's network namespace.
pub(crate) fn on_host(host: &Host, argv: &[&str]) -> Result<String> {
    shell::run("nsenter", &[&[format!("--net={}", network_namespace(host)?).as_str()], argv].concat())
}

impl Instance {
    fn new(name: String, id: String, info: Option<&String>) -> Result<Self> {
        let mut info: Value = serde_json::from_str(info.context("the runtime's status has no details")?)?;
        let pid = info["pid"].as_i64().and_then(|pid| i32::try_from(pid).ok()).filter(|pid| *pid > 0);
        Ok(Self { name, id, pid, oci_spec: info["runtimeSpec"].take() })
    }
}
