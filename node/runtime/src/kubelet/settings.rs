//! Everything that a kubelet is started with.

use std::{net::IpAddr, path::PathBuf, sync::Arc, time::Duration};

use jiff::SignedDuration;
use k8s_openapi::api::core::v1::{Node, Service};
use xebec_client::{Cache, Recorder};
use xebec_node_core::{
    backoff, cgroup,
    cpu_policy::StaticPolicy,
    huge_pages::PageSize,
    resolv::Resolv,
    resource_managers::{MemoryPolicy, TopologyManager},
    resources::Amounts,
    security::HostSecurity,
    user_namespace::IdPool,
    validate::path_component,
};

use crate::{
    cgroups::CgroupOptions,
    credentials::NodeCredentials,
    device_plugins::DevicePlugins,
    dra::DynamicResources,
    kubelet::{AllocationStore, Clock, ImageImporter, SystemClock},
    network_policy::Enforcer,
    objects::ObjectSource,
    runtime::Runtime,
    volumes::{LocalVolumes, Volumes},
};

/// A kubelet's `syncFrequency`.
const RESYNC_PERIOD: Duration = Duration::from_secs(60);

/// What a kubelet's pods run on.
#[derive(Clone, Copy, Debug)]
pub enum HostKind {
    /// This machine.
    Linux,
    /// Nothing: the runtime simulates them.
    Hollow,
}

/// What stays the same while a kubelet runs. The fields are its node's identity, what it acts through, its optional duties,
/// and the machine's features with the policies for them.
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

    /// The container runtime.
    pub runtime: Arc<dyn Runtime>,
    /// Must fit the runtime.
    pub host: HostKind,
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

    /// What the host can enforce.
    pub security: HostSecurity,
    /// A cache with this kubelet's Node, against which pods are admitted.
    pub nodes: Option<Cache<Node>>,
    /// How to manage the cgroups of pods. Without it, only containers have limits.
    pub cgroups: Option<CgroupOptions>,
    /// Registry credentials for all pods.
    pub credentials: NodeCredentials,
    /// The limit of concurrent image pulls.
    pub parallel_pulls_max: Option<u16>,
    /// A `resolv.conf` to read for each sandbox, in place of [`Self::host_resolv`].
    pub resolv_conf: Option<PathBuf>,
    /// Where logs are written, in place of [`Self::logs_dir`].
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
    pub network_policy: Option<Arc<Enforcer>>,

    /// Holds the pods' directories and the PodResources socket. Without it, pods' files are in the data directory.
    pub kubelet_dir: Option<PathBuf>,
    /// The Node's allocatable resources, where they differ from [`Self::cpu_milli`] and [`Self::memory_bytes`].
    pub allocatable: Amounts,
    /// The node's address of the other family.
    pub secondary_ip: Option<IpAddr>,
    /// What each pod was granted.
    pub allocations: AllocationStore,
    /// The CPU manager's policy, unless it is `none`.
    pub cpu_policy: Option<StaticPolicy>,
    /// The memory manager's policy, unless it is `None`.
    pub memory_policy: Option<MemoryPolicy>,
    /// The topology manager, unless its policy is `none`.
    pub topology_manager: Option<TopologyManager>,
    /// The period of CPU quotas, and memory QoS.
    pub cgroup_policy: cgroup::Policy,
    /// The longest back-off between two starts of a container.
    pub restart_delay_max: SignedDuration,
    /// Whether a container can end without the kubelet, which then has to relist often. A hollow node's cannot.
    pub containers_exit: bool,
    /// Time after which an unchanged pod is synced again, and its volumes are refreshed: for tokens and certificates, and for CSI
    /// drivers that republish or expand.
    pub resync_period: Duration,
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
    /// Without it, as on a hollow node, claims are not prepared.
    pub dynamic_resources: Option<Arc<DynamicResources>>,
    /// The deleted ones among them give up their disk space before any pod does.
    pub local_volumes: Option<Arc<LocalVolumes>>,
}

impl Settings {
    /// A standalone kubelet without optional duties, on a machine of which nothing is known.
    pub fn new(
        node_name: String,
        node_ip: IpAddr,
        data_dir: PathBuf,
        runtime: Arc<dyn Runtime>,
        volumes: Arc<dyn Volumes>,
        objects: Arc<dyn ObjectSource>,
    ) -> Self {
        Self {
            cgroup_root: format!("/xebec/{node_name}"),
            node_name,
            node_ip,
            data_dir,
            cluster_dns: Vec::new(),
            cluster_domain: "cluster.local".to_owned(),
            host_resolv: Resolv::default(),
            cpu_milli: 0,
            memory_bytes: 0,
            runtime,
            host: HostKind::Linux,
            volumes,
            objects,
            importer: None,
            services: None,
            client: None,
            recorder: None,
            clock: Arc::new(SystemClock),
            security: HostSecurity::default(),
            nodes: None,
            cgroups: None,
            credentials: NodeCredentials::default(),
            parallel_pulls_max: None,
            resolv_conf: None,
            pod_logs_dir: None,
            container_logs_dir: None,
            static_pod_path: None,
            device_plugins: None,
            sandbox_image: None,
            network_policy: None,
            kubelet_dir: None,
            allocatable: Amounts::default(),
            secondary_ip: None,
            allocations: AllocationStore::default(),
            cpu_policy: None,
            memory_policy: None,
            topology_manager: None,
            cgroup_policy: cgroup::Policy::default(),
            restart_delay_max: backoff::DELAY_MAX,
            containers_exit: true,
            resync_period: RESYNC_PERIOD,
            id_pool: IdPool::default(),
            huge_page_sizes: Vec::new(),
            is_cgroup_v2: false,
            swap_bytes: None,
            single_process_oom_kill: false,
            seccomp_default: false,
            masked_paths: Vec::new(),
            dynamic_resources: None,
            local_volumes: None,
        }
    }

    /// A pod's directory in the data directory. It marks the pod as this kubelet's, and holds its files unless
    /// [`Self::kubelet_dir`] is set.
    pub fn pod_dir(&self, uid: &str) -> PathBuf {
        self.data_dir.join("pods").join(&*path_component(uid))
    }

    /// Where the pods' logs live without [`Self::pod_logs_dir`].
    pub fn logs_dir(&self) -> PathBuf {
        self.data_dir.join("pods-logs")
    }
}
