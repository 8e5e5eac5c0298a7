//! The cluster under test: one that the run starts, or an external one.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, bail};
use serde_json::{Value, json};
use tokio::time::Instant;
use xebec_api::Release;
use xebec_chaos_disk::Disk;
use xebec_cluster::{
    Cluster, ClusterSpec, Host, Placement, images, set_initial_version, start_or_resume, with_cleanup,
};

use crate::{
    api::{ApiClient, Outcome},
    etcd::Etcd,
    stores::{Claim, ClusterOptions, Hosts, Member, OF_PLANES},
};

/// Where clusters lie while they run: sockets' paths must be short.
const PLACE: &str = "/var/lib/xebec";
/// Worker hosts of a cluster of our own.
const WORKERS: u8 = 2;
/// The API must be usable within this time.
const USABLE_MAX: Duration = Duration::from_secs(60);
/// The run's namespace must be gone from a cluster that stays within this time.
const GONE_MAX: Duration = Duration::from_secs(60);
/// Between tries.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Slowdown of pod-creating workloads with real containers: each pod start takes about 0.4 s of CPU time.
const CONTAINERS_PACE: u32 = 8;
/// A small public image, for external clusters.
const PUBLIC_IMAGE: &str = "registry.k8s.io/e2e-test-images/busybox:1.36.1-1";

/// Which cluster to work on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Choice {
    /// Three masters, and so many hollow nodes on each worker host.
    Hollow(u8),
    /// Three masters, and workers with real containers.
    Reference,
    /// Whatever a kubeconfig names.
    Kubeconfig(PathBuf),
}

impl Choice {
    /// The cluster to create, if any.
    ///
    /// # Errors
    /// It needs root, or too many runs are in progress.
    pub(crate) fn plan(&self, binary: PathBuf, folder: &Path) -> Result<Option<ClusterPlan>> {
        let hollow = match self {
            Self::Kubeconfig(_) => return Ok(None),
            Self::Hollow(nodes) => Some(*nodes),
            Self::Reference if !nix::unistd::geteuid().is_root() => {
                bail!("--reference makes hosts and containers and needs root; --hollow does not")
            }
            Self::Reference => None,
        };

        let claim = Claim::take(&OF_PLANES)?;
        let name = claim.name();
        let placement = claim.placement();
        let (dir, workers) = match placement {
            Placement::Namespaces { .. } => (Path::new(PLACE).join(&name), WORKERS),
            Placement::Loopback { .. } => (folder.join("cluster"), 1),
        };
        let spec = ClusterSpec { name, dir, binary, placement, workers, hollow };
        Ok(Some(ClusterPlan { spec, _claim: claim }))
    }
}

/// The specification of a cluster to create, and its claim on names and addresses.
pub(crate) struct ClusterPlan {
    pub(crate) spec: ClusterSpec,
    _claim: Claim,
}

/// A cluster and its clients.
pub struct Target {
    /// Held as long as names and addresses are in use.
    _plan: Option<ClusterPlan>,
    cluster: Option<Cluster>,
    hosts: Option<Hosts>,
    apis: Vec<(String, ApiClient)>,
    stores: Vec<Etcd>,
    kubeconfig: PathBuf,
    folder: PathBuf,
}

impl Target {
    /// Brings a cluster of our own up, with the clocks and disks that faults need, or connects to one that runs.
    ///
    /// # Errors
    /// It does not come up or cannot be reached; what was started is stopped again.
    pub(crate) async fn start(
        choice: &Choice,
        plan: Option<ClusterPlan>,
        folder: &Path,
        options: &ClusterOptions,
        request_timeout: Duration,
    ) -> Result<Self> {
        let cluster = plan.as_ref().map(|plan| Cluster::new(plan.spec.clone()));
        let kubeconfig = match (choice, &cluster) {
            (Choice::Kubeconfig(path), _) => path.clone(),
            (_, cluster) => cluster.as_ref().context("whatever is no kubeconfig's is made")?.kubeconfig(),
        };

        let folder = folder.to_owned();
        let mut target =
            Self { _plan: plan, cluster, hosts: None, apis: Vec::new(), stores: Vec::new(), kubeconfig, folder };
        match target.connect(options, request_timeout).await {
            Ok(()) => Ok(target),
            Err(error) => with_cleanup(Err(error), target.remove().await),
        }
    }

    async fn connect(&mut self, options: &ClusterOptions, request_timeout: Duration) -> Result<()> {
        if let Some(cluster) = self.cluster.clone() {
            self.bring_up(cluster, options).await.context("the cluster does not come up")?;
        }
        self.apis = self.open_clients(request_timeout).await?;
        Ok(())
    }

    async fn bring_up(&mut self, cluster: Cluster, options: &ClusterOptions) -> Result<()> {
        // What an interrupted run left behind.
        xebec_chaos_disk::sweep().context("cannot look for disks of dead runs")?;
        blocking(&cluster, xebec_cluster::down).await?;

        // Either binary may be the earlier release.
        if options.upgrade_to.is_some() {
            set_initial_version(&cluster.spec, Release::OLDEST)?;
        }
        if options.clocks {
            make_clocks(&cluster)?;
        }
        let members = cluster.spec.masters().into_iter().map(|host| member(&cluster, host, options));
        let mut hosts = Hosts::new(cluster.spec.clone(), members.collect::<Result<_>>()?);
        hosts.programs = [cluster.spec.binary.clone()].into_iter().chain(options.upgrade_to.clone()).collect();
        self.hosts = Some(hosts);

        let arguments = options.arguments.clone();
        blocking(&cluster, move |cluster| start_or_resume(cluster, &arguments)).await?;
        for host in cluster.spec.masters() {
            self.stores.push(Etcd::with_tls(&host.store_client_url(), &host.store_tls())?);
        }
        Ok(())
    }

    /// New clients as in [`Self::apis`], which give requests up after `timeout`.
    pub(crate) async fn open_clients(&self, timeout: Duration) -> Result<Vec<(String, ApiClient)>> {
        let Some(cluster) = &self.cluster else {
            return Ok(vec![("api".to_owned(), ApiClient::open_with_timeout(&self.kubeconfig, None, timeout).await?)]);
        };

        let mut clients = Vec::new();
        for host in cluster.spec.masters() {
            let api = ApiClient::open_with_timeout(&self.kubeconfig, Some(&host.api_url()), timeout).await?;
            clients.push((host.name, api));
        }
        Ok(clients)
    }

    pub(crate) fn kubeconfig(&self) -> &Path {
        &self.kubeconfig
    }

    /// The masters, if the run may break them.
    pub fn hosts(&self) -> Option<&Hosts> {
        self.hosts.as_ref()
    }

    /// A client for each API server, or one for all of them.
    pub fn apis(&self) -> &[(String, ApiClient)] {
        &self.apis
    }

    /// The masters' stores.
    pub fn stores(&self) -> &[Etcd] {
        &self.stores
    }

    /// How many times as long clients rest between things that make containers.
    pub fn pace(&self) -> u32 {
        match &self.cluster {
            Some(cluster) if !cluster.spec.has_containers() => 1,
            _ => CONTAINERS_PACE,
        }
    }

    /// The network namespace of a node that runs containers.
    pub fn node_network(&self) -> Option<String> {
        let spec = self.cluster.as_ref().map(|cluster| &cluster.spec).filter(|spec| spec.has_containers())?;
        spec.worker(1).network_namespace
    }

    /// Creates the run's namespace and waits for its default ServiceAccount. Returns the ready nodes and an image for pods.
    ///
    /// # Errors
    /// The API is not usable in time.
    pub async fn prepare(&self, namespace: &str) -> Result<(Vec<String>, &'static str)> {
        let (_, api) = self.apis.first().context("there is no API server")?;
        let object = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}});
        let account = format!("/api/v1/namespaces/{namespace}/serviceaccounts/default");

        let deadline = Instant::now() + USABLE_MAX;
        loop {
            let made = api.create("/api/v1/namespaces", &object).await;
            let found = api.get(&account).await;
            let nodes = api.get("/api/v1/nodes").await;
            if let (Outcome::Done(_), Outcome::Done(nodes)) = (&found, &nodes) {
                let (nodes, image) = nodes_and_image(nodes);
                // Our own nodes have the image before their status lists it.
                return Ok((nodes, if self.cluster.is_some() { images::BUSYBOX_IMAGE } else { image }));
            }

            if Instant::now() > deadline {
                bail!("the cluster is not usable: namespace {made:?}, account {found:?}, nodes {nodes:?}");
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Stops and removes a cluster of our own, its logs apart; from any other the run's namespace is removed.
    ///
    /// # Errors
    /// Something does not let itself be removed.
    pub async fn remove(&mut self) -> Result<()> {
        let Some(cluster) = self.cluster.take() else { return Ok(()) };
        let folder = self.folder.clone();
        let masters = self.hosts.take();
        tokio::task::spawn_blocking(move || remove(&cluster, masters, &folder)).await.context("cleaning up panicked")?
    }

    /// Removes the run's namespace from a cluster that stays, and waits until it is gone.
    ///
    /// # Errors
    /// It is not gone in time.
    pub async fn leave(&self, namespace: &str) -> Result<()> {
        let (None, Some((_, api))) = (&self.cluster, self.apis.first()) else { return Ok(()) };
        let path = format!("/api/v1/namespaces/{namespace}");

        let deadline = Instant::now() + GONE_MAX;
        loop {
            let outcome = api.delete(&path).await;
            if let Outcome::Refused(404, _) = outcome {
                return Ok(());
            }
            if Instant::now() > deadline {
                bail!("failed to delete the namespace {namespace}: {outcome:?}");
            }

            let_go(api, &format!("{path}/configmaps")).await;
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

/// Removes the workloads' finalizers, which nothing else would.
async fn let_go(api: &ApiClient, collection: &str) {
    let Outcome::Done(list) = api.get(collection).await else { return };
    let held = |item: &&Value| item["metadata"]["finalizers"].as_array().is_some_and(|all| !all.is_empty());
    for item in list["items"].as_array().into_iter().flatten().filter(held) {
        let Some(name) = item["metadata"]["name"].as_str() else { continue };
        let change = json!({"metadata": {"finalizers": []}});
        let told = api.patch(&format!("{collection}/{name}"), &change).await;
        tracing::debug!(name, ?told, "let go");
    }
}

impl Drop for Target {
    fn drop(&mut self) {
        if let Some(cluster) = self.cluster.take()
            && let Err(error) = remove(&cluster, self.hosts.take(), &self.folder)
        {
            tracing::warn!(%error, "failed to remove the cluster under test");
        }
    }
}

async fn blocking(cluster: &Cluster, work: impl FnOnce(&Cluster) -> Result<()> + Send + 'static) -> Result<()> {
    let cluster = cluster.clone();
    tokio::task::spawn_blocking(move || work(&cluster)).await.context("starting the cluster panicked")?
}

/// A master that is not started yet; its data directory may be a simulated disk.
fn member(cluster: &Cluster, host: Host, options: &ClusterOptions) -> Result<Member> {
    let mut launch = cluster.master_launch(&host);
    launch.argv.extend_from_slice(&options.arguments);

    let mut member = Member::new(host.clone(), cluster.component(&host), launch, host.store_tls());
    if let Some(names) = options.disks {
        let mounted = Disk::mount(&member.data(), &host.dir.join("disk"), names);
        member.disk = Some(mounted.with_context(|| format!("cannot mount a disk for {}", host.name))?);
    }
    Ok(member)
}

/// A wall clock for each host.
fn make_clocks(cluster: &Cluster) -> Result<()> {
    hosts(cluster).try_for_each(|host| cluster.spec.make_clock(&host))
}

fn hosts(cluster: &Cluster) -> impl Iterator<Item = Host> {
    let workers = (1..=cluster.spec.workers).map(|number| cluster.spec.worker(number));
    cluster.spec.masters().into_iter().chain(workers)
}

/// Every step is tried whatever failed before it: the cluster's directory has the CA's key.
fn remove(cluster: &Cluster, masters: Option<Hosts>, folder: &Path) -> Result<()> {
    let mut steps: Vec<Result<()>> = hosts(cluster).map(|host| keep_log(cluster, &host, folder)).collect();

    for member in masters.iter().flat_map(Hosts::members) {
        member.remove_delay();
        if let Some(disk) = &member.disk {
            steps.push(member.kill());
            steps.push(disk.remove().with_context(|| format!("cannot remove the disk of {}", member.name())));
        }
    }

    steps.push(xebec_cluster::down(cluster));
    steps.into_iter().collect()
}

fn keep_log(cluster: &Cluster, host: &Host, folder: &Path) -> Result<()> {
    let slot = cluster.component(host);
    if slot.log().exists() {
        let kept = folder.join(format!("{}.log", host.name));
        fs::copy(slot.log(), &kept).with_context(|| format!("cannot write {}", kept.display()))?;
    }
    Ok(())
}

/// The nodes that are ready, and an image that they have or can pull. Hollow ones take any.
fn nodes_and_image(list: &Value) -> (Vec<String>, &'static str) {
    let ready = |node: &&Value| {
        let conditions = node["status"]["conditions"].as_array();
        conditions.is_some_and(|all| all.iter().any(|c| c["type"] == "Ready" && c["status"] == "True"))
    };
    let nodes: Vec<&Value> = list["items"].as_array().into_iter().flatten().filter(ready).collect();

    let has_ours = |node: &&Value| {
        let images = node["status"]["images"].as_array().into_iter().flatten();
        let mut names = images.flat_map(|image| image["names"].as_array().into_iter().flatten());
        names.any(|name| name == images::BUSYBOX_IMAGE)
    };

    let image = if nodes.iter().all(has_ours) { images::BUSYBOX_IMAGE } else { PUBLIC_IMAGE };
    let names = nodes.iter().filter_map(|node| node["metadata"]["name"].as_str()).map(str::to_owned).collect();
    (names, image)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_run_what_they_have_or_what_everybody_can_pull() {
        let node = |name: &str, ready: &str, images: &[&str]| {
            json!({"metadata": {"name": name}, "status": {"conditions": [{"type": "Ready", "status": ready}],
                "images": [{"names": images}]}})
        };
        let ours = [images::PAUSE_IMAGE, images::BUSYBOX_IMAGE];
        let all = |nodes: &[Value]| nodes_and_image(&json!({ "items": nodes }));
        let of_us = all(&[node("n1", "True", &ours), node("n2", "True", &ours), node("n3", "False", &[])]);
        assert_eq!(of_us, (vec!["n1".to_owned(), "n2".to_owned()], images::BUSYBOX_IMAGE));
        assert_eq!(all(&[node("a", "True", &ours), node("b", "True", &["x"])]).1, PUBLIC_IMAGE);
    }
}
