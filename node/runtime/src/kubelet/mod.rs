//! The kubelet: one worker per pod, woken by the API server, by the runtime's relist, by probes and by time.

mod act;
mod admit;
mod allocation_store;
mod archives;
mod config;
mod environment;
mod handle;
mod hooks;
mod host;
mod http_get;
mod image_gc;
mod images;
mod logs;
mod mirror;
mod observe;
mod options;
mod orphans;
mod pod_files;
mod pod_status;
mod pod_volumes;
mod pressure;
mod probe_tls;
mod probes;
mod pull;
mod relist;
mod report;
mod resize;
mod start;
mod static_pods;
mod stop;
mod storage;
mod terminate;
mod worker;

use std::{
    collections::{HashMap, HashSet},
    net::IpAddr,
    path::PathBuf,
    sync::Arc,
};

use futures::TryFutureExt;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod, Service};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use xebec_client::{Cache, EventType, ObjectKey, Recorder};
use xebec_node_core::{
    env::DownwardValues, labels, pod, resolv::Resolv, security::HostSecurity, static_pod, validate::path_component,
};

pub use allocation_store::AllocationStore;
pub use archives::{CtrImporter, ImageImporter};
use handle::Handle;
pub use host::HostOptions;
pub use image_gc::collect_images;
pub use logs::{LogPaths, rotate_logs};
pub use options::Options;
pub use pressure::evict_under_pressure;
pub use terminate::NodeState;

use self::options::Detected;
use crate::{
    objects::ObjectSource, restart, runtime::Runtime, server::Counters, stats::VolumeMeters, volumes::Volumes,
};

/// The time, so that tests can pass their own.
pub trait Clock: Send + Sync + 'static {
    /// What time it is.
    fn now(&self) -> Timestamp;
}

/// The machine's clock.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn now(&self) -> Timestamp {
        Timestamp::now()
    }
}

/// What stays the same while a kubelet runs.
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

/// An update of a pod.
#[derive(Debug, Clone)]
pub struct PodUpdate {
    /// Its latest object; for an orphan, one rebuilt from the runtime's labels.
    pub pod: Arc<Pod>,
    /// Whether the API server no longer has it.
    pub gone: bool,
}

impl PodUpdate {
    /// An object goes before its containers have stopped only by a deletion without grace, and its replacement may run already.
    fn force_deleted(last: &Pod) -> Self {
        let mut pod = last.clone();
        pod.metadata.deletion_grace_period_seconds = Some(0);
        Self { pod: Arc::new(pod), gone: true }
    }
}

/// Everything a kubelet works with.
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

/// A kubelet. Dropping it stops workers and touches no container.
pub struct Kubelet {
    pub(crate) parts: Parts,
    pub(crate) options: Options,
    pub(crate) host: HostOptions,
    detected: tokio::sync::OnceCell<Detected>,
    puller: pull::Puller,
    workers: Mutex<HashMap<String, Handle>>,
    /// UIDs of the pods that may run here.
    admitted: Mutex<HashSet<String>>,
    /// Cancelled when the newest worker has decided on its pod.
    last_admission: Mutex<Option<CancellationToken>>,
    /// Where each pod can be dialed, by UID, as of its last observation.
    addresses: Mutex<HashMap<String, Vec<IpAddr>>>,
    pub(crate) volume_meters: VolumeMeters,
    /// Signals that a pod has freed resources, or taken exclusive CPUs.
    resources_changed: tokio::sync::watch::Sender<()>,
    /// The pods of the manifest files; `None` until those have been read.
    static_pods: Mutex<Option<Vec<Arc<Pod>>>>,
    node_state: tokio::sync::watch::Sender<NodeState>,
    pub(crate) counters: Counters,
    pub(crate) stop: CancellationToken,
}

impl Kubelet {
    /// A kubelet without pods yet.
    pub fn new(parts: Parts, stop: CancellationToken) -> Arc<Self> {
        Self::with_security(parts, crate::machine::security(), stop)
    }

    /// As [`Self::new`], admitting pods by `security` instead of the host's defaults.
    pub fn with_security(parts: Parts, security: HostSecurity, stop: CancellationToken) -> Arc<Self> {
        Self::with_options(parts, Options { security, ..Options::default() }, stop)
    }

    /// As [`Self::new`], with the optional duties that `options` turns on.
    pub fn with_options(parts: Parts, options: Options, stop: CancellationToken) -> Arc<Self> {
        Self::with_host(parts, options, HostOptions::default(), stop)
    }

    /// As [`Self::with_options`], on a machine that `host` describes.
    pub fn with_host(parts: Parts, options: Options, host: HostOptions, stop: CancellationToken) -> Arc<Self> {
        Arc::new(Self {
            puller: pull::Puller::new(&parts.settings.data_dir, options.parallel_pulls_max),
            detected: tokio::sync::OnceCell::new(),
            static_pods: Mutex::new(options.static_pod_path.is_none().then(Vec::new)),
            parts,
            options,
            host,
            volume_meters: VolumeMeters::default(),
            resources_changed: Default::default(),
            node_state: Default::default(),
            counters: Counters::default(),
            workers: Mutex::default(),
            last_admission: Mutex::default(),
            admitted: Mutex::default(),
            addresses: Mutex::default(),
            stop,
        })
    }

    /// Takes the newest object of a pod.
    pub fn update(self: &Arc<Self>, update: PodUpdate) {
        if static_pod::mirrored_uid(&update.pod).is_some() {
            return;
        }

        let uid = pod::uid(&update.pod).to_owned();
        let mut workers = self.workers.lock();
        if let Some(handle) = workers.get(&uid) {
            return handle.send(update);
        }
        if update.gone && !self.has_pod_files(&uid) {
            return;
        }

        let handle = worker::spawn(self.clone(), uid.clone(), update, self.stop.child_token());
        workers.insert(uid, handle);
    }

    fn has_pod_files(&self, uid: &str) -> bool {
        self.parts.settings.pod_dir(uid).exists() || !self.parts.runtime.is_real()
    }

    /// Follows the changes of `cache`; a pod whose object was deleted is stopped.
    pub fn follow(self: &Arc<Self>, cache: &Cache<Pod>) {
        // Of the pods that arrived while the agent was away, the oldest is admitted first.
        let mut present = cache.list();
        present.sort_by_key(|pod| (!admit::has_started(pod), pod.metadata.creation_timestamp.clone()));
        for pod in &present {
            self.update(PodUpdate { pod: pod.clone(), gone: false });
        }

        let kubelet = self.clone();
        cache.on_change(move |change| match (&change.old, &change.new) {
            (Some(old), Some(new)) if pod::uid(old) != pod::uid(new) => {
                kubelet.update(PodUpdate::force_deleted(old));
                kubelet.update(PodUpdate { pod: new.clone(), gone: false });
            }
            (_, Some(new)) => kubelet.update(PodUpdate { pod: new.clone(), gone: false }),
            (Some(old), None) => kubelet.update(PodUpdate::force_deleted(old)),
            (None, None) => {}
        });

        // The handler has not heard of a deletion since the list.
        for listed in present {
            if cache.get(&ObjectKey::of(&*listed)).is_none_or(|current| pod::uid(&current) != pod::uid(&listed)) {
                self.update(PodUpdate::force_deleted(&listed));
            }
        }
    }

    /// Watches the runtime, the static pod manifests and the device plugins until stopped. `known` says whether the API
    /// server has the pod with a UID, or `None` if that is not known yet.
    pub async fn watch_runtime(self: Arc<Self>, known: impl Fn(&str) -> Option<bool> + Send) {
        if let Some(path) = self.options.static_pod_path.clone() {
            let follow = restart::after_panics("static pods", self.clone(), move |kubelet| {
                static_pods::run(kubelet, path.clone())
            });
            tokio::spawn(self.stop.clone().run_until_cancelled_owned(follow));
        }

        if let Some(devices) = self.options.device_plugins.clone() {
            let served = crate::device_plugins::serve(self.clone(), devices);
            tokio::spawn(served.inspect_err(|error| tracing::error!(%error, "failed to serve device plugins")));
        }

        if let Some(dir) = self.host.kubelet_dir.clone() {
            let served = crate::pod_resources::serve(self.clone(), dir);
            tokio::spawn(served.inspect_err(|error| tracing::error!(%error, "failed to serve the PodResources API")));
        }

        let kubelet = self.clone();
        let known = move |uid: &str| match labels::is_static_uid(uid) {
            true => kubelet.static_pods.lock().as_ref().map(|pods| pods.iter().any(|pod| pod::uid(pod) == uid)),
            false => known(uid),
        };
        // The lock only makes `known` shareable between the runs.
        let known = Mutex::new(known);
        restart::after_panics("relist", self, |kubelet| relist::run(kubelet, |uid| (known.lock())(uid))).await;
    }

    /// Keeps the mirror pods until stopped. `pods` holds this node's pods, and is synced.
    pub(crate) async fn mirror_static_pods(
        self: Arc<Self>,
        client: kube::Client,
        pods: Cache<Pod>,
        nodes: Cache<Node>,
    ) {
        self.stop.clone().run_until_cancelled_owned(mirror::run(self, client, pods, nodes)).await;
    }

    /// The pods this kubelet cares for.
    pub fn pods(&self) -> Vec<Arc<Pod>> {
        self.workers.lock().values().map(Handle::pod).collect()
    }

    /// The pod of this name.
    pub fn pod(&self, namespace: &str, name: &str) -> Option<Arc<Pod>> {
        // A force-deleted pod may still be stopping beside its replacement.
        let named =
            self.pods().into_iter().filter(|found| pod::namespace(found) == namespace && pod::name(found) == name);
        named.max_by_key(|found| found.metadata.creation_timestamp.clone())
    }

    /// Whether `address` belongs to a pod that runs here.
    pub(crate) fn has_pod_at(&self, address: IpAddr) -> bool {
        self.addresses.lock().values().any(|addresses| addresses.contains(&address))
    }

    pub(crate) fn has_worker(&self, uid: &str) -> bool {
        self.workers.lock().contains_key(uid)
    }

    pub(crate) fn wake(&self, uid: &str) -> bool {
        self.workers.lock().get(uid).map(Handle::wake).is_some()
    }

    fn forget(&self, uid: &str) {
        self.workers.lock().remove(uid);
        self.admitted.lock().remove(uid);
        self.addresses.lock().remove(uid);
        self.counters.forget_pod(uid);
        if let Some(policies) = &self.options.network_policy {
            policies.forget(uid);
        }
    }

    pub(crate) fn event(&self, pod: &Pod, container: Option<&str>, kind: EventType, reason: &str, message: String) {
        let Some(recorder) = &self.parts.recorder else { return };
        if pod.metadata.name.is_none() {
            return;
        }

        let mut regarding = kube::Resource::object_ref(pod, &());
        regarding.field_path = container.map(|name| {
            let list = match pod::container(pod, name) {
                None => "ephemeralContainers",
                Some(_) if pod::init_containers(pod).iter().any(|init| init.name == name) => "initContainers",
                Some(_) => "containers",
            };
            format!("spec.{list}{{{name}}}")
        });

        recorder.event_on(regarding, kind, reason, message);
    }

    fn node_warning(&self, reason: &str, message: String) {
        if let Some((recorder, node)) = self.parts.recorder.as_ref().zip(self.node()) {
            recorder.event_on(kube::Resource::object_ref(&*node, &()), EventType::Warning, reason, message);
        }
    }
}
