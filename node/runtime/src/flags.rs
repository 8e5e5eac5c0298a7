//! The command line of `xebec node`, with upstream's kubelet flag names where upstream has the flag.

pub(crate) mod managers;
mod resources;

use std::{net::IpAddr, path::PathBuf};

use clap::{ArgMatches, Command, parser::ValueSource};
use jiff::SignedDuration;
use xebec_node_core::{
    backoff,
    cgroup::Driver,
    eviction::{Policy, Signals, Threshold},
    image_gc,
    shutdown::Schedule,
};

use self::managers::ManagerConfig;
pub use self::resources::ResourceFlags;
use crate::{
    error::Error, go_duration::GoDuration, identity::IdentitySources, kubelet::ImageCollector,
    machine::CapacityOptions, network::NetworkConfig, server::LogAccess,
};

/// Flags of the node agent.
#[derive(Debug, Clone, clap::Args)]
pub struct Flags {
    // First, because parsing removes each later field's value from the matches.
    #[command(flatten)]
    pub given: Given,
    #[command(flatten)]
    pub resources: ResourceFlags,
    #[command(flatten)]
    pub hollow_nodes: HollowFlags,
    // Only the configuration file sets it.
    #[arg(skip)]
    pub tracing: Option<xebec_traces::Config>,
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
    #[arg(
        long,
        value_name = "SIGNALS",
        default_value = "memory.available<100Mi,nodefs.available<10%,nodefs.inodesFree<5%"
    )]
    pub eviction_hard: Signals<Threshold>,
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
    /// Stages of a shutdown, in place of `--shutdown-grace-period`: with `0=60,1000=20`, pods below the priority 1000 get
    /// 60 seconds, and then the others 20.
    #[arg(long, value_name = "STAGES", value_delimiter = ',')]
    pub shutdown_grace_period_by_pod_priority: Vec<String>,
    /// Longest wait of a container between its restarts, from 1s to 5m; 5m by default.
    #[arg(long, value_name = "DURATION")]
    pub max_container_restart_period: Option<GoDuration>,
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
    #[arg(long, value_name = "FILE", default_value = crate::machine::RESOLV_CONF)]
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
    /// `CredentialProviderConfig` file, or a directory of them, with the plugins that provide registry credentials.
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
    /// Time after which an unused image is removed, whatever the usage of its file system: more than 2m, or 0s for never.
    #[arg(long, value_name = "DURATION", default_value = "0s")]
    pub image_maximum_gc_age: GoDuration,
    /// Serve the files in `/var/log` below the kubelet's `/logs/`; true by default.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub enable_system_log_handler: Option<bool>,
    /// Also serve the journal, at `/logs/?query=SERVICE`.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub enable_system_log_query: Option<bool>,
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
    /// How pods reach other nodes: `auto` as `xebec config pod-network` says, `vxlan` always by VXLAN,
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
    #[arg(long, value_name = "N", default_value_t = crate::conntrack::ENTRIES_PER_CORE)]
    pub conntrack_max_per_core: u64,
    /// A domain that cluster DNS forwards to servers of its own, such as `corp.example=10.0.0.2+10.0.0.3`. Repeatable.
    #[arg(long, value_name = "DOMAIN=SERVERS")]
    pub dns_stub_domain: Vec<crate::dns::StubDomain>,
    /// Directory of the pods' volumes, of seccomp profiles, and of the sockets of CSI drivers and the PodResources API.
    #[arg(long, value_name = "DIR", default_value = "/var/lib/kubelet")]
    pub kubelet_dir: PathBuf,
    #[command(flatten)]
    pub features: xebec_client::features::FeatureFlags,
}

impl Flags {
    /// Checks the values that depend neither on the machine nor on the cluster.
    pub(crate) fn check(&self) -> Result<(), Error> {
        self.eviction_policy()?;
        self.shutdown_schedule()?;
        self.restart_delay_max()?;
        self.image_collector()?;
        self.log_access()?;
        self.resources.cgroup_policy()?;
        ManagerConfig::parse(&self.resources).map(drop)
    }

    /// The ranges of all pods, one for each IP family.
    pub(crate) fn cluster_cidrs(&self) -> Vec<ipnet::IpNet> {
        [self.cluster_cidr].into_iter().chain(self.secondary.cluster_cidr).collect()
    }

    pub(crate) fn identity_sources(&self) -> IdentitySources<'_> {
        IdentitySources {
            kubeconfig: self.kubeconfig.as_deref(),
            ca_cert_hash: self.ca_cert_hash.as_deref(),
            token: self.token.as_deref(),
        }
    }

    /// Those of a real node.
    pub(crate) fn capacity_options(&self) -> CapacityOptions<'_> {
        CapacityOptions {
            has_containers: true,
            pods_dir: &self.kubelet_dir,
            max_pods: self.max_pods,
            overrides: &self.capacity,
            system_reserved: &self.system_reserved,
            kube_reserved: &self.kube_reserved,
            reserved_cpus: self.resources.reserved_cpus.as_ref(),
            eviction_hard: self.eviction_hard.main_thresholds(),
        }
    }

    pub(crate) fn network_config(&self) -> NetworkConfig {
        NetworkConfig {
            data_dir: self.data_dir.clone(),
            node_ip: self.node_ip,
            cluster_cidrs: self.cluster_cidrs(),
            pod_network: self.pod_network,
            cni_conf_dir: self.cni_conf_dir.clone(),
            network_plugin_mtu: self.network_plugin_mtu,
            disable_network_policy: self.disable_network_policy,
            disable_proxy: self.disable_proxy,
            nodeport_addresses: self.nodeport_addresses.clone(),
            proxy_healthz_port: self.proxy_healthz_port,
            conntrack_max_per_core: self.conntrack_max_per_core,
            disable_dns: self.disable_dns,
            cluster_dns: self.cluster_dns.clone(),
            cluster_domain: self.cluster_domain.clone(),
            resolv_conf: self.resolv_conf.clone(),
            dns_stub_domains: self.dns_stub_domain.clone(),
        }
    }

    pub(crate) fn hard_thresholds(&self) -> Signals<Threshold> {
        self.eviction_hard.clone().with_defaults(self.eviction_hard.main_thresholds())
    }

    pub(crate) fn eviction_policy(&self) -> Result<Policy, Error> {
        let soft = &self.eviction_soft.0;
        let periods = &self.eviction_soft_grace_period.0;
        if !soft.keys().eq(periods.keys()) {
            return Err(Error::flag("eviction-soft-grace-period", "it must list the same signals as --eviction-soft"));
        }

        Ok(Policy {
            hard: self.hard_thresholds().0,
            soft: soft.iter().map(|(signal, threshold)| (*signal, (*threshold, periods[signal].0))).collect(),
            minimum_reclaim: self.eviction_minimum_reclaim.0.clone(),
            transition_period: self.eviction_pressure_transition_period.0,
            pod_grace_seconds_max: self.eviction_max_pod_grace_period.into(),
        })
    }

    /// `None` if graceful shutdown is off.
    pub(crate) fn shutdown_schedule(&self) -> Result<Option<Schedule>, Error> {
        let total = self.shutdown_grace_period.0;
        let critical = self.shutdown_grace_period_critical_pods.0;
        if critical > total {
            return Err(Error::flag(
                "shutdown-grace-period-critical-pods",
                "it must not exceed --shutdown-grace-period",
            ));
        }

        let flag = "shutdown-grace-period-by-pod-priority";
        let stages = &self.shutdown_grace_period_by_pod_priority;
        let schedule = if stages.is_empty() {
            Schedule::of_periods(total, critical)
        } else if total.is_zero() {
            Schedule::parse(stages).map_err(|reason| Error::flag(flag, reason))?
        } else {
            return Err(Error::flag(flag, "it cannot be combined with --shutdown-grace-period"));
        };
        Ok((!schedule.total().is_zero()).then_some(schedule))
    }

    pub(crate) fn restart_delay_max(&self) -> Result<SignedDuration, Error> {
        let Some(GoDuration(period)) = self.max_container_restart_period else { return Ok(backoff::DELAY_MAX) };
        let range = SignedDuration::from_secs(1)..=backoff::DELAY_MAX;
        let valid = SignedDuration::try_from(period).ok().filter(|period| range.contains(period));
        valid.ok_or_else(|| Error::flag("max-container-restart-period", "it must be between 1s and 300s"))
    }

    /// `None` if no image is ever collected.
    pub(crate) fn image_collector(&self) -> Result<Option<ImageCollector>, Error> {
        let age_max = Some(self.image_maximum_gc_age.0).filter(|age| !age.is_zero());
        if age_max.is_some_and(|age| age <= image_gc::AGE_MIN.unsigned_abs()) {
            return Err(Error::flag("image-maximum-gc-age", "it must be 0s or more than 2m, an image's minimum age"));
        }

        let high_percent = self.image_gc_high_threshold;
        let thresholds =
            (high_percent < 100).then_some(image_gc::Policy { high_percent, low_percent: self.image_gc_low_threshold });
        let collector = ImageCollector::new(thresholds, age_max, self.pod_infra_container_image.clone());
        Ok((thresholds.is_some() || age_max.is_some()).then_some(collector))
    }

    pub(crate) fn log_access(&self) -> Result<LogAccess, Error> {
        match (self.enable_system_log_handler, self.enable_system_log_query) {
            (Some(false), Some(true)) => {
                Err(Error::flag("enable-system-log-query", "it needs --enable-system-log-handler"))
            }
            (Some(false), _) => Ok(LogAccess::Off),
            (_, Some(true)) => Ok(LogAccess::FilesAndQueries),
            _ => Ok(LogAccess::Files),
        }
    }
}

#[derive(Clone, Debug, Default, clap::Args)]
pub struct HollowFlags {
    /// Let hollow nodes open the watches of real ones, and read the ConfigMaps, Secrets and tokens of their pods' volumes.
    #[arg(long, requires = "hollow")]
    pub hollow_watches: bool,
}

/// The IDs of the flags that the command line has, and that a configuration file therefore does not set.
#[derive(Clone, Debug, Default)]
pub struct Given(pub Vec<String>);

impl clap::FromArgMatches for Given {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let ids = matches.ids().map(ToString::to_string);
        Ok(Self(ids.filter(|id| matches.value_source(id) != Some(ValueSource::DefaultValue)).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0.extend(Self::from_arg_matches(matches)?.0);
        Ok(())
    }
}

impl clap::Args for Given {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use clap::{Args as _, FromArgMatches as _};

    use super::*;

    pub(crate) fn parse(words: &str) -> Flags {
        let command = Flags::augment_args(Command::new("node").no_binary_name(true));
        Flags::from_arg_matches(&command.try_get_matches_from(words.split_whitespace()).unwrap()).unwrap()
    }

    #[test]
    fn a_value_outside_upstreams_range_names_its_flag() {
        for words in [
            "--image-maximum-gc-age=2m",
            "--cpu-cfs-quota-period=999us",
            "--cpu-cfs-quota-period=2s",
            "--max-container-restart-period=500ms",
            "--max-container-restart-period=301s",
            "--memory-throttling-factor=0",
            "--memory-throttling-factor=1.1",
            "--enable-system-log-query --enable-system-log-handler=false",
            "--shutdown-grace-period-by-pod-priority=0=9 --shutdown-grace-period=9s",
        ] {
            let flag = words.split(['=', ' ']).next().unwrap();
            let error = parse(words).check().unwrap_err().to_string();
            assert!(error.starts_with(&format!("{flag}: ")), "{error}");
        }
    }

    #[test]
    fn images_are_collected_by_age_even_if_never_by_usage() {
        let is_collected = |words: &str| parse(words).image_collector().unwrap().is_some();

        assert!(!is_collected("--image-gc-high-threshold=100"));
        assert!(is_collected("--image-gc-high-threshold=100 --image-maximum-gc-age=1h"));
    }
}
