//! The released command line of the node agent.

use std::{net::IpAddr, path::PathBuf, time::Duration};

use clap::{ArgMatches, Command, parser::ValueSource};
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;
use xebec_node_core::{
    cgroup::Driver,
    eviction::{Signals, Threshold, Thresholds},
};

use live::{
    Error, GoDuration,
    flags::{Given, HollowFlags, ResourceFlags},
};

/// Runs the node agent until `stop` is cancelled. No container is touched when it ends.
#[deprecated(note = "run `xebec node`")]
pub fn run(flags: Flags, stop: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
    live::run(flags.complete(), stop)
}

/// Flags of the node agent.
#[deprecated(note = "run `xebec node`")]
#[derive(Debug, Clone, clap::Args)]
pub struct Flags {
    // First, because parsing removes each later field's value from the matches.
    #[allow(missing_docs, reason = "clap would show it as help")]
    #[command(flatten)]
    pub given: GivenFlags,
    #[allow(missing_docs, reason = "clap would show it as help")]
    #[command(flatten)]
    pub secondary: xebec_client::dual_stack::SecondaryFamily,
    /// `KubeletConfiguration` file. A flag on the command line wins over its field.
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// URL of a master, with a host name or an IP, repeated or comma-separated; the agent balances over all of them.
    #[arg(long = "server", value_name = "URL", value_delimiter = ',')]
    pub servers: Vec<String>,
    /// Use only the masters of `--server`, not those that the `kubernetes` EndpointSlice lists.
    #[arg(long)]
    pub disable_master_discovery: bool,
    /// Bootstrap token (`id.secret`) with which a new node requests its client certificate.
    #[arg(long, value_name = "TOKEN", env = "XEBEC_TOKEN", hide_env_values = true)]
    pub token: Option<String>,
    /// `sha256:<hex>` of the cluster CA's public key, with which a new node verifies the masters.
    #[arg(long, value_name = "HASH")]
    pub ca_cert_hash: Option<String>,
    /// Kubeconfig to use as it is, in place of `--server`, `--token` and `--ca-cert-hash`.
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// Name of the Node; the host name by default.
    #[arg(long, visible_alias = "hostname-override", value_name = "NAME")]
    pub node_name: Option<String>,
    /// IP at which masters and other nodes reach this node; with a comma, a second one of the other family.
    #[arg(long, value_name = "IP", value_parser = xebec_client::dual_stack::primary::<IpAddr>)]
    pub node_ip: Option<IpAddr>,
    /// Directory for certificates, local volumes and the agent's other state.
    #[arg(long, visible_alias = "root-dir", value_name = "DIR", default_value = "/var/lib/xebec/node")]
    pub data_dir: PathBuf,
    /// Directory in memory with the Secret volumes of pods that an earlier release started; `/run/xebec/<node-name>`, or
    /// `/dev/shm/...` where `/run` is on disk, by default.
    #[arg(long, value_name = "DIR")]
    pub memory_dir: Option<PathBuf>,
    /// Thresholds at which pods are evicted at once. Signals: memory.available, nodefs.available, nodefs.inodesFree,
    /// imagefs.available, imagefs.inodesFree, pid.available. One that is not listed keeps its default.
    #[arg(long, value_name = "SIGNALS", default_value = "memory.available<100Mi,nodefs.available<10%,nodefs.inodesFree<5%",
        value_parser = |text: &str| text.parse().map(|signals: Signals<Threshold>| signals.main_thresholds()))]
    pub eviction_hard: Thresholds,
    /// Thresholds at which pods are evicted after `--eviction-soft-grace-period`, such as `memory.available<1Gi`.
    #[arg(long, value_name = "SIGNALS", default_value = "", hide_default_value = true)]
    pub eviction_soft: Signals<Threshold>,
    /// How long each soft threshold must be crossed, such as `memory.available=1m30s`.
    #[arg(long, value_name = "SIGNALS", default_value = "", hide_default_value = true)]
    pub eviction_soft_grace_period: Signals<GoDuration>,
    /// How far above a crossed threshold a signal must get before evictions stop, such as `nodefs.available=1Gi`.
    #[arg(long, value_name = "SIGNALS", default_value = "", hide_default_value = true)]
    pub eviction_minimum_reclaim: Signals<Threshold>,
    /// Longest grace period of a pod that a soft threshold evicts, in seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 0)]
    pub eviction_max_pod_grace_period: u32,
    /// How long a pressure condition stays after its thresholds are no longer crossed.
    #[arg(long, value_name = "DURATION", default_value = "5m")]
    pub eviction_pressure_transition_period: GoDuration,
    /// How long a shutdown of the machine is delayed to stop pods; 0s turns that off. It needs systemd-logind.
    #[arg(long, value_name = "DURATION", default_value = "0s")]
    pub shutdown_grace_period: GoDuration,
    /// The last part of `--shutdown-grace-period`, in which critical pods are stopped.
    #[arg(long, value_name = "DURATION", default_value = "0s")]
    pub shutdown_grace_period_critical_pods: GoDuration,
    /// Directory, or one file, of static pod manifests.
    #[arg(long, value_name = "PATH")]
    pub pod_manifest_path: Option<PathBuf>,
    /// Directory of the device plugins' sockets.
    #[arg(long, value_name = "DIR", default_value = "/var/lib/kubelet/device-plugins")]
    pub device_plugin_dir: PathBuf,
    /// The container runtime's CRI v1 socket.
    #[arg(long, value_name = "URL", default_value = "unix:///run/containerd/containerd.sock")]
    pub container_runtime_endpoint: String,
    /// Directory of OCI archives to import into the runtime.
    #[arg(long, value_name = "DIR")]
    pub image_dir: Option<PathBuf>,
    /// Directory to which the CNI configuration is written.
    #[arg(long, value_name = "DIR", default_value = "/etc/cni/net.d")]
    pub cni_conf_dir: PathBuf,
    /// Directory of the CNI plugins, checked at start if the runtime does not report its own.
    #[arg(long, value_name = "DIR", default_value = "/usr/lib/cni")]
    pub cni_bin_dir: PathBuf,
    /// MTU of pods, in bytes; 0 uses that of the node's interface, less VXLAN's headers if needed.
    #[arg(long, value_name = "BYTES", default_value_t = 0)]
    pub network_plugin_mtu: u32,
    /// Addresses of the cluster's DNS service.
    #[arg(long, value_name = "IP", value_delimiter = ',', default_value = "10.96.0.10")]
    pub cluster_dns: Vec<IpAddr>,
    /// The cluster's DNS domain.
    #[arg(long, value_name = "DOMAIN", default_value = "cluster.local")]
    pub cluster_domain: String,
    /// Resolver configuration that pods inherit and cluster DNS forwards to. If it names only loopback servers, pods get
    /// those of systemd-resolved.
    #[arg(long, value_name = "FILE", default_value = live::machine::RESOLV_CONF)]
    pub resolv_conf: PathBuf,
    /// CIDR of all pod IPs in the cluster; with a comma, a second one of the other family.
    #[arg(long, value_name = "CIDR", default_value = "10.244.0.0/16", value_parser = xebec_client::dual_stack::primary::<ipnet::IpNet>)]
    pub cluster_cidr: ipnet::IpNet,
    /// Labels to register the Node with, `key=value`, comma-separated.
    #[arg(long, value_name = "LABELS", value_delimiter = ',')]
    pub node_labels: Vec<String>,
    /// Taints to register the Node with, `key=value:effect`, comma-separated.
    #[arg(long, value_name = "TAINTS", value_delimiter = ',')]
    pub register_with_taints: Vec<String>,
    /// ID of this machine at its cloud provider, for the Node's `spec.providerID`.
    #[arg(long, value_name = "ID")]
    pub provider_id: Option<String>,
    /// With `external`, a new Node is tainted until a cloud controller has initialized it, and that sets its addresses.
    #[arg(long, value_name = "NAME", value_parser = ["external"])]
    pub cloud_provider: Option<String>,
    /// Maximum number of pods on this node.
    #[arg(long, value_name = "N", default_value_t = 110)]
    pub max_pods: u32,
    /// Capacity to report instead of the detected one, such as `cpu=2,memory=4Gi`.
    #[arg(long, value_name = "RESOURCES", value_delimiter = ',')]
    pub capacity: Vec<String>,
    /// Resources reserved for the system and not allocatable to pods, such as `cpu=200m,memory=256Mi`.
    #[arg(long, value_name = "RESOURCES", value_delimiter = ',')]
    pub system_reserved: Vec<String>,
    /// Resources reserved for the agent and the container runtime, in addition to `--system-reserved`.
    #[arg(long, value_name = "RESOURCES", value_delimiter = ',')]
    pub kube_reserved: Vec<String>,
    /// Maximum number of processes and threads in one pod; -1 is no limit.
    #[arg(long, value_name = "N", default_value_t = -1, allow_negative_numbers = true)]
    pub pod_max_pids: i64,
    /// The agent's own `oom_score_adj`, from -1000 to 1000.
    #[arg(long, value_name = "N", default_value_t = -999, allow_negative_numbers = true,
        value_parser = clap::value_parser!(i32).range(-1000..=1000))]
    pub oom_score_adj: i32,
    /// Duration of the node's Lease, in seconds; it is renewed every quarter of that.
    #[arg(long, value_name = "SECONDS", default_value_t = 40, value_parser = clap::value_parser!(u32).range(1..))]
    pub node_lease_duration_seconds: u32,
    /// Run this many hollow nodes named `<node-name>-<i>`, whose pods are simulated.
    #[arg(long, value_name = "N")]
    pub hollow: Option<u32>,
    /// Image of the sandbox container; it is never garbage-collected, nor is the one that the runtime reports.
    #[arg(long, value_name = "IMAGE", default_value = "registry.k8s.io/pause:3.10.1")]
    pub pod_infra_container_image: String,
    /// Maximum number of images that are pulled at the same time.
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..))]
    pub max_parallel_image_pulls: u16,
    /// `CredentialProviderConfig` file that lists the plugins which provide registry credentials.
    #[arg(long, value_name = "FILE", requires = "image_credential_provider_bin_dir")]
    pub image_credential_provider_config: Option<PathBuf>,
    /// Directory of the credential provider plugins.
    #[arg(long, value_name = "DIR", requires = "image_credential_provider_config")]
    pub image_credential_provider_bin_dir: Option<PathBuf>,
    /// Cgroup driver, `cgroupfs` or `systemd`, for a runtime without the `RuntimeConfig` RPC; detected by default.
    #[arg(long, value_name = "DRIVER")]
    pub cgroup_driver: Option<Driver>,
    /// Cgroup under which this node's pods run; by default `/xebec/<node-name>`, or `/kubepods` with the systemd driver.
    #[arg(long, value_name = "PATH")]
    pub cgroup_root: Option<String>,
    /// Address the kubelet listens on.
    #[arg(long, value_name = "IP", default_value = "0.0.0.0")]
    pub address: IpAddr,
    /// Port the kubelet listens on.
    #[arg(long, value_name = "PORT", default_value_t = 10250)]
    pub port: u16,
    /// Listen address of the node-local load balancer for the API servers.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:6443")]
    pub balancer_listen: std::net::SocketAddr,
    /// Directory of the containers' log files.
    #[arg(long, value_name = "DIR", default_value = "/var/log/pods")]
    pub pod_logs_dir: PathBuf,
    /// Directory of symlinks to the containers' log files, for log collectors.
    #[arg(long, value_name = "DIR", default_value = "/var/log/containers")]
    pub container_logs_dir: PathBuf,
    /// Size at which a container's log is rotated, in bytes.
    #[arg(long, value_name = "BYTES", default_value_t = 10 << 20)]
    pub container_log_max_bytes: u64,
    /// Maximum number of log files per container, including the current one.
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(2..))]
    pub container_log_max_files: u32,
    /// Usage of the image file system, in percent, above which unused images are removed, least recently used first.
    /// Images from `--image-dir` are kept; 100 turns garbage collection off.
    #[arg(long, value_name = "PERCENT", default_value_t = 85, value_parser = clap::value_parser!(u8).range(0..=100))]
    pub image_gc_high_threshold: u8,
    /// Usage of the image file system, in percent, at which image garbage collection stops.
    #[arg(long, value_name = "PERCENT", default_value_t = 80, value_parser = clap::value_parser!(u8).range(0..=100))]
    pub image_gc_low_threshold: u8,
    /// Unsafe sysctls that pods may set, comma-separated: names, or prefixes such as `net.core.*`. Only namespaced
    /// sysctls can be allowed.
    #[arg(long, value_name = "SYSCTLS", value_delimiter = ',')]
    pub allowed_unsafe_sysctls: Vec<String>,
    /// Do not run the service proxy.
    #[arg(long)]
    pub disable_proxy: bool,
    /// Do not serve cluster DNS.
    #[arg(long)]
    pub disable_dns: bool,
    /// Do not enforce NetworkPolicies. `--pod-network=none` implies it.
    #[arg(long)]
    pub disable_network_policy: bool,
    /// How pods reach other nodes: `auto` by routes on a shared link and by VXLAN beyond it, `vxlan` always by VXLAN,
    /// `cloud` by the cloud's routes. With `none`, another CNI plugin provides the pod network.
    #[arg(long, value_name = "MODE", default_value = "auto")]
    pub pod_network: xebec_node_core::pod_network::Mode,
    /// CIDRs of the node's addresses on which node ports are served; all by default.
    #[arg(long, value_name = "CIDRS", value_delimiter = ',')]
    pub nodeport_addresses: Vec<ipnet::IpNet>,
    /// Port of the service proxy's `/healthz`, for load balancers; 0 turns it off.
    #[arg(long, value_name = "PORT", default_value_t = 10256)]
    pub proxy_healthz_port: u16,
    /// Least size of the kernel's connection tracking table, for each CPU; 0 leaves the size alone.
    #[arg(long, value_name = "N", default_value_t = 32_768)]
    pub conntrack_max_per_core: u64,
    /// A domain that cluster DNS forwards to servers of its own, such as `corp.example=10.0.0.2+10.0.0.3`. Repeatable.
    #[arg(long, value_name = "DOMAIN=SERVERS")]
    pub dns_stub_domain: Vec<live::dns::StubDomain>,
    /// Directory of the pods' volumes, of seccomp profiles, and of the sockets of CSI drivers and the PodResources API.
    #[arg(long, value_name = "DIR", default_value = "/var/lib/kubelet")]
    pub kubelet_dir: PathBuf,
}

impl Flags {
    pub(super) fn complete(self) -> live::Flags {
        live::Flags {
            given: Given(self.given.ids),
            resources: self.given.resources,
            hollow_nodes: self.given.hollow,
            tracing: None,
            features: Default::default(),
            eviction_hard: self.given.eviction_hard.with_defaults(self.eviction_hard),
            secondary: self.secondary,
            config: self.config,
            servers: self.servers,
            disable_master_discovery: self.disable_master_discovery,
            token: self.token,
            ca_cert_hash: self.ca_cert_hash,
            kubeconfig: self.kubeconfig,
            node_name: self.node_name,
            node_ip: self.node_ip,
            data_dir: self.data_dir,
            memory_dir: self.memory_dir,
            eviction_soft: self.eviction_soft,
            eviction_soft_grace_period: self.eviction_soft_grace_period,
            eviction_minimum_reclaim: self.eviction_minimum_reclaim,
            eviction_max_pod_grace_period: self.eviction_max_pod_grace_period,
            eviction_pressure_transition_period: self.eviction_pressure_transition_period,
            shutdown_grace_period: self.shutdown_grace_period,
            shutdown_grace_period_critical_pods: self.shutdown_grace_period_critical_pods,
            shutdown_grace_period_by_pod_priority: Vec::new(),
            max_container_restart_period: None,
            pod_manifest_path: self.pod_manifest_path,
            device_plugin_dir: self.device_plugin_dir,
            container_runtime_endpoint: self.container_runtime_endpoint,
            image_dir: self.image_dir,
            cni_conf_dir: self.cni_conf_dir,
            cni_bin_dir: self.cni_bin_dir,
            network_plugin_mtu: self.network_plugin_mtu,
            cluster_dns: self.cluster_dns,
            cluster_domain: self.cluster_domain,
            resolv_conf: self.resolv_conf,
            cluster_cidr: self.cluster_cidr,
            node_labels: self.node_labels,
            register_with_taints: self.register_with_taints,
            provider_id: self.provider_id,
            cloud_provider: self.cloud_provider,
            max_pods: self.max_pods,
            capacity: self.capacity,
            system_reserved: self.system_reserved,
            kube_reserved: self.kube_reserved,
            pod_max_pids: self.pod_max_pids,
            oom_score_adj: self.oom_score_adj,
            node_lease_duration_seconds: self.node_lease_duration_seconds,
            hollow: self.hollow,
            pod_infra_container_image: self.pod_infra_container_image,
            max_parallel_image_pulls: self.max_parallel_image_pulls,
            image_credential_provider_config: self.image_credential_provider_config,
            image_credential_provider_bin_dir: self.image_credential_provider_bin_dir,
            cgroup_driver: self.cgroup_driver,
            cgroup_root: self.cgroup_root,
            address: self.address,
            port: self.port,
            balancer_listen: self.balancer_listen,
            pod_logs_dir: self.pod_logs_dir,
            container_logs_dir: self.container_logs_dir,
            container_log_max_bytes: self.container_log_max_bytes,
            container_log_max_files: self.container_log_max_files,
            image_gc_high_threshold: self.image_gc_high_threshold,
            image_gc_low_threshold: self.image_gc_low_threshold,
            image_maximum_gc_age: GoDuration(Duration::ZERO),
            enable_system_log_handler: None,
            enable_system_log_query: None,
            allowed_unsafe_sysctls: self.allowed_unsafe_sysctls,
            disable_proxy: self.disable_proxy,
            disable_dns: self.disable_dns,
            disable_network_policy: self.disable_network_policy,
            pod_network: self.pod_network,
            nodeport_addresses: self.nodeport_addresses,
            proxy_healthz_port: self.proxy_healthz_port,
            conntrack_max_per_core: self.conntrack_max_per_core,
            dns_stub_domain: self.dns_stub_domain,
            kubelet_dir: self.kubelet_dir,
        }
    }
}

/// What the other fields of [`Flags`] cannot tell about the command line.
#[deprecated(note = "run `xebec node`")]
#[derive(Clone, Debug, Default)]
pub struct GivenFlags {
    /// The IDs of the flags that were given, and that a configuration file therefore does not set.
    ids: Vec<String>,
    /// All signals of `--eviction-hard`; [`Thresholds`] has room for two.
    eviction_hard: Signals<Threshold>,
    /// Flags that [`Flags`], whose fields are all public, cannot gain.
    resources: ResourceFlags,
    hollow: HollowFlags,
}

impl clap::FromArgMatches for GivenFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let ids = matches.ids().map(ToString::to_string);
        let ids: Vec<_> = ids.filter(|id| matches.value_source(id) != Some(ValueSource::DefaultValue)).collect();
        let text = matches.get_raw("eviction_hard").and_then(|mut values| values.next()?.to_str());
        // The flag's own parser has accepted the text.
        Ok(Self {
            ids,
            eviction_hard: text.and_then(|text| text.parse().ok()).unwrap_or_default(),
            resources: ResourceFlags::from_arg_matches(matches)?,
            hollow: HollowFlags::from_arg_matches(matches)?,
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        let given = Self::from_arg_matches(matches)?;
        self.ids.extend(given.ids);
        self.eviction_hard.0.extend(given.eviction_hard.0);
        self.hollow.hollow_watches |= given.hollow.hollow_watches;
        self.resources.update_from_arg_matches(matches)
    }
}

impl clap::Args for GivenFlags {
    fn augment_args(command: Command) -> Command {
        HollowFlags::augment_args(ResourceFlags::augment_args(command))
    }

    fn augment_args_for_update(command: Command) -> Command {
        HollowFlags::augment_args_for_update(ResourceFlags::augment_args_for_update(command))
    }
}
