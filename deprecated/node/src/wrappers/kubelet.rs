//! The released settings of a kubelet, and its constructors.

use std::{net::IpAddr, path::PathBuf, sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::{Node, Pod, Service};
use live::{
    DevicePlugins,
    cgroups::CgroupOptions,
    credentials::NodeCredentials,
    kubelet::{AllocationStore, Clock, ImageImporter, PodUpdate},
    node_state::NodeState,
    objects::ObjectSource,
    volumes::Volumes,
};
use tokio::sync::watch::Receiver;
use tokio_util::sync::CancellationToken;
use xebec_client::{Cache, Recorder};
use xebec_node_core::{
    cpu_policy::StaticPolicy, env::DownwardValues, eviction, huge_pages::PageSize, image_gc::Policy, pod,
    resolv::Resolv, resources::Amounts, security::HostSecurity, shutdown::Schedule, user_namespace::IdPool,
    validate::path_component,
};

use super::{foreign_runtime::ForeignRuntime, runtime::Runtime};

/// What stays the same while a kubelet runs.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
#[derive(Debug, Clone)]
pub struct Settings {
    /// Name of its Node.
    pub node_name: String,
    /// Address of its Node.
    pub node_ip: IpAddr,
    /// The directory of volumes and logs.
    pub data_dir: PathBuf,
    /// Cgroup under which this node's pods run.
    pub cgroup_root: String,
    /// Addresses of cluster DNS.
    pub cluster_dns: Vec<IpAddr>,
    /// The cluster's domain.
    pub cluster_domain: String,
    /// The host's own resolver.
    pub host_resolv: Resolv,
    /// Allocatable thousandths of a CPU.
    pub cpu_milli: i64,
    /// The machine's memory.
    pub memory_bytes: i64,
}

impl Settings {
    /// A pod's directory in the data directory. It marks the pod as this kubelet's, and holds its files unless
    /// [`HostOptions::kubelet_dir`] is set.
    pub fn pod_dir(&self, uid: &str) -> PathBuf {
        self.data_dir.join("pods").join(&*path_component(uid))
    }

    /// Where the pods' logs live without [`Options::pod_logs_dir`].
    pub fn logs_dir(&self) -> PathBuf {
        self.data_dir.join("pods-logs")
    }

    /// The directory of one pod's logs (upstream's `BuildPodLogsDirectory`).
    pub fn pod_logs_dir(&self, namespace: &str, name: &str, uid: &str) -> PathBuf {
        self.logs_dir().join(&*path_component(&format!("{namespace}_{name}_{uid}")))
    }

    /// The downward API's values.
    pub fn facts(&self, pod_ips: Vec<String>) -> DownwardValues {
        DownwardValues {
            node_name: self.node_name.clone(),
            host_ip: self.node_ip.to_string(),
            pod_ips,
            node_cpu_milli: self.cpu_milli,
            node_memory_bytes: self.memory_bytes,
        }
    }
}

/// Everything a kubelet works with.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
pub struct Parts {
    /// See [`Settings`].
    pub settings: Settings,
    /// The container runtime.
    pub runtime: Arc<dyn Runtime>,
    /// Sets up and tears down pods' volumes.
    pub volumes: Arc<dyn Volumes>,
    /// ConfigMaps, Secrets and tokens.
    pub objects: Arc<dyn ObjectSource>,
    /// Image archives, which are tried before registries.
    pub importer: Option<Arc<dyn ImageImporter>>,
    /// Services, for service links.
    pub services: Option<Cache<Service>>,
    /// To write statuses with; without one, nothing is written (standalone).
    pub client: Option<kube::Client>,
    /// To write events with.
    pub recorder: Option<Recorder>,
    /// The time source of probes, back-offs and statuses.
    pub clock: Arc<dyn Clock>,
}

/// What a kubelet does beyond running containers; by default, nothing.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
#[derive(Default)]
pub struct Options {
    /// What the host can enforce.
    pub security: HostSecurity,
    /// A cache with this kubelet's Node, against which pods are admitted.
    pub nodes: Option<xebec_client::Cache<Node>>,
    /// How to manage the cgroups of pods. Without it, only containers have limits.
    pub cgroups: Option<CgroupOptions>,
    /// Registry credentials for all pods.
    pub credentials: NodeCredentials,
    /// The limit of concurrent image pulls.
    pub parallel_pulls_max: Option<u16>,
    /// A `resolv.conf` to read for each sandbox, in place of [`Settings::host_resolv`].
    pub resolv_conf: Option<PathBuf>,
    /// Where logs are written, in place of [`Settings::logs_dir`].
    pub pod_logs_dir: Option<PathBuf>,
    /// Where a symlink to each container's log is kept.
    pub container_logs_dir: Option<PathBuf>,
    /// The directory, or the file, of static pod manifests.
    pub static_pod_path: Option<PathBuf>,
    /// Where device plugins register.
    pub device_plugins: Option<Arc<DevicePlugins>>,
    /// An image that is never garbage-collected, beside the runtime's own sandbox image.
    pub sandbox_image: Option<String>,
    /// Holds a container back until its pod's NetworkPolicies are enforced.
    pub network_policy: Option<std::sync::Arc<live::Enforcer>>,
}

/// The machine's features and the policies for them; by default, none.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
#[derive(Default)]
#[non_exhaustive]
pub struct HostOptions {
    /// Holds the pods' directories and the PodResources socket. Without it, pods' files are in the data directory.
    pub kubelet_dir: Option<PathBuf>,
    /// The Node's allocatable resources, where they differ from those in [`Settings`].
    pub allocatable: Amounts,
    /// The node's address of the other family.
    pub secondary_ip: Option<IpAddr>,
    /// What each pod was granted.
    pub allocations: AllocationStore,
    /// The CPU manager's policy, unless it is `none`.
    pub cpu_policy: Option<StaticPolicy>,
    /// The host IDs for user namespaces.
    pub id_pool: IdPool,
    /// The sizes that the kernel supports.
    pub huge_page_sizes: Vec<PageSize>,
    /// Whether cgroups are one unified hierarchy.
    pub is_cgroup_v2: bool,
    /// The swap that pods may use; `None` if the kernel cannot limit it.
    pub swap_bytes: Option<i64>,
    /// Whether a container survives the OOM kill of one of its processes.
    pub single_process_oom_kill: bool,
    /// Whether containers without a seccomp profile get the runtime's default one.
    pub seccomp_default: bool,
    /// Paths that containers do not see, beside the usual ones.
    pub masked_paths: Vec<String>,
}

/// A kubelet. A type of its own, since its released constructors take [`Parts`].
pub struct Kubelet(Arc<live::kubelet::Kubelet>);

impl Kubelet {
    /// A kubelet without pods yet.
    #[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
    pub fn new(parts: Parts, stop: CancellationToken) -> Arc<Self> {
        Self::with_security(parts, live::machine::security(), stop)
    }

    /// As [`Self::new`], admitting pods by `security` instead of the host's defaults.
    #[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
    pub fn with_security(parts: Parts, security: HostSecurity, stop: CancellationToken) -> Arc<Self> {
        Self::with_options(parts, Options { security, ..Options::default() }, stop)
    }

    /// As [`Self::new`], with the optional duties that `options` turns on.
    #[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
    pub fn with_options(parts: Parts, options: Options, stop: CancellationToken) -> Arc<Self> {
        Self::with_host(parts, options, HostOptions::default(), stop)
    }

    /// As [`Self::with_options`], on a machine that `host` describes.
    #[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
    pub fn with_host(parts: Parts, options: Options, host: HostOptions, stop: CancellationToken) -> Arc<Self> {
        let kind =
            if parts.runtime.is_real() { live::kubelet::HostKind::Linux } else { live::kubelet::HostKind::Hollow };
        let runtime = Arc::new(ForeignRuntime(parts.runtime));
        let Settings { node_name, node_ip, data_dir, .. } = parts.settings;
        let defaults =
            live::kubelet::Settings::new(node_name, node_ip, data_dir, runtime, parts.volumes, parts.objects);

        let settings = live::kubelet::Settings {
            host: kind,
            cgroup_root: parts.settings.cgroup_root,
            cluster_dns: parts.settings.cluster_dns,
            cluster_domain: parts.settings.cluster_domain,
            host_resolv: parts.settings.host_resolv,
            cpu_milli: parts.settings.cpu_milli,
            memory_bytes: parts.settings.memory_bytes,
            importer: parts.importer,
            services: parts.services,
            client: parts.client,
            recorder: parts.recorder,
            clock: parts.clock,
            security: options.security,
            nodes: options.nodes,
            cgroups: options.cgroups,
            credentials: options.credentials,
            parallel_pulls_max: options.parallel_pulls_max,
            resolv_conf: options.resolv_conf,
            pod_logs_dir: options.pod_logs_dir,
            container_logs_dir: options.container_logs_dir,
            static_pod_path: options.static_pod_path,
            device_plugins: options.device_plugins,
            sandbox_image: options.sandbox_image,
            network_policy: options.network_policy,
            kubelet_dir: host.kubelet_dir,
            allocatable: host.allocatable,
            secondary_ip: host.secondary_ip,
            allocations: host.allocations,
            cpu_policy: host.cpu_policy,
            id_pool: host.id_pool,
            huge_page_sizes: host.huge_page_sizes,
            is_cgroup_v2: host.is_cgroup_v2,
            swap_bytes: host.swap_bytes,
            single_process_oom_kill: host.single_process_oom_kill,
            seccomp_default: host.seccomp_default,
            masked_paths: host.masked_paths,
            ..defaults
        };
        Arc::new(Self(live::kubelet::Kubelet::start(settings, stop)))
    }

    /// Runs the pods of a cache.
    pub fn follow(self: &Arc<Self>, pods: &Cache<Pod>) {
        self.0.follow(pods);
    }

    /// Takes a pod's new state.
    pub fn update(self: &Arc<Self>, update: PodUpdate) {
        self.0.update(update);
    }

    /// What the Node's status shows of this kubelet.
    pub fn node_state(&self) -> Receiver<NodeState> {
        self.0.node_state()
    }

    /// One pod, with its current status.
    pub fn pod(&self, namespace: &str, name: &str) -> Option<Arc<Pod>> {
        self.0.pod(namespace, name)
    }

    /// All pods, with their current statuses.
    pub fn pods(&self) -> Vec<Arc<Pod>> {
        self.0.pods()
    }

    /// Follows the runtime's containers until the kubelet stops.
    pub async fn watch_runtime(self: Arc<Self>, is_known: impl Fn(&str) -> Option<bool> + Send) {
        Arc::clone(&self.0).watch_runtime(is_known).await;
    }
}

/// How long pods may delay a shutdown.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
#[derive(Clone, Copy, Debug)]
pub struct ShutdownGrace {
    /// For all pods.
    pub total: Duration,
    /// The last part of that, for critical pods.
    pub critical: Duration,
}

impl Kubelet {
    /// Rejects new pods from now on, and stops the running ones: critical pods last. Returns within `grace.total`.
    #[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
    pub async fn shut_down(&self, grace: ShutdownGrace) {
        self.0.shut_down_in_stages(&Schedule::of_periods(grace.total, grace.critical)).await;
    }
}

/// Collects images until the agent ends. `sandbox_image` always stays.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
pub async fn collect_images(kubelet: Arc<Kubelet>, policy: Policy, sandbox_image: String) {
    live::kubelet::ImageCollector::new(Some(policy), None, sandbox_image).run(Arc::clone(&kubelet.0)).await;
}

/// Evicts pods while the machine is short of memory, disk space or process IDs.
pub async fn evict_under_pressure(kubelet: Arc<Kubelet>, policy: eviction::Policy) {
    live::kubelet::evict_under_pressure(Arc::clone(&kubelet.0), policy).await;
}

/// Rotates the containers' logs at `bytes_max`, and keeps `files_max` of each.
pub async fn rotate_logs(kubelet: Arc<Kubelet>, bytes_max: u64, files_max: usize) {
    live::kubelet::rotate_logs(Arc::clone(&kubelet.0), bytes_max, files_max).await;
}

/// A container's log files. A type of its own, since its released constructor takes [`Settings`].
#[derive(Clone, Debug)]
pub struct LogPaths(live::kubelet::LogPaths);

impl LogPaths {
    /// The log of the container that was started after `restart_count` others of its name.
    #[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
    pub fn new(settings: &Settings, pod: &Pod, container: &str, restart_count: u32) -> Self {
        let dir = settings.pod_logs_dir(pod::namespace(pod), pod::name(pod), pod::uid(pod));
        Self(live::kubelet::LogPaths::in_pod_dir(&dir, container, restart_count))
    }

    /// The file that the runtime writes.
    pub fn current(&self) -> PathBuf {
        self.0.current()
    }

    /// All files, oldest first.
    pub fn all(&self) -> Vec<PathBuf> {
        self.0.all()
    }

    /// The files that are not compressed, oldest first.
    pub fn uncompressed(&self) -> Vec<PathBuf> {
        self.0.uncompressed()
    }
}
