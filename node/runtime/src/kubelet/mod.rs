//! The kubelet: one worker per pod, woken by the API server, by the runtime's relist, by probes and by time.

mod act;
mod admit;
mod allocation_store;
mod archives;
mod config;
mod device_health;
mod environment;
mod handle;
mod hooks;
mod host;
mod http_get;
pub(crate) mod image_gc;
mod images;
mod logs;
mod mirror;
mod observe;
mod options;
mod orphans;
mod placement;
mod pod_files;
mod pod_key;
mod pod_resize;
mod pod_resources;
mod pod_status;
mod pod_volumes;
mod pressure;
mod probe_tls;
mod probes;
mod pull;
mod relist;
mod report;
mod resize;
mod restart_all;
mod settings;
mod shared_watch;
mod start;
mod static_pods;
mod stats;
mod stop;
mod storage;
mod terminate;
mod volume_certificates;
mod worker;

use std::{
    collections::{HashMap, HashSet},
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use futures::TryFutureExt;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use xebec_client::{Cache, EventType, ObjectKey};
use xebec_node_core::{labels, pod, static_pod};

pub use allocation_store::AllocationStore;
pub use archives::{CtrImporter, ImageImporter};
use handle::Handle;
pub use image_gc::ImageCollector;
pub use logs::{LogPaths, rotate_logs};
pub use pressure::evict_under_pressure;
pub use settings::{HostKind, Settings};

use self::{options::Detected, volume_certificates::CertificateWatches};
use crate::{
    device_plugins::DeviceRegistry, metrics::Counters, node_state::SharedNodeState, restart, volumes::VolumeMeters,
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

/// A kubelet. Dropping it stops workers and touches no container.
pub struct Kubelet {
    pub(crate) settings: Settings,
    host: &'static dyn host::PodHost,
    detected: tokio::sync::OnceCell<Detected>,
    puller: pull::Puller,
    workers: Mutex<HashMap<String, Handle>>,
    /// UIDs of the pods that may run here.
    admitted: Mutex<HashSet<String>>,
    /// Cancelled when the newest worker has decided on its pod.
    last_admission: Mutex<Option<CancellationToken>>,
    /// Where each pod can be dialed, by UID, as of its last observation.
    addresses: Mutex<HashMap<String, Vec<IpAddr>>>,
    /// Each pod's newest sandbox, by UID.
    sandbox_ids: Mutex<HashMap<String, String>>,
    pub(crate) volume_meters: VolumeMeters,
    certificate_watches: CertificateWatches,
    /// `None` without device plugins.
    pub(crate) device_registry: Option<DeviceRegistry>,
    /// Signals that a pod has freed resources, or taken exclusive CPUs.
    resources_changed: tokio::sync::watch::Sender<()>,
    /// The pods of the manifest files; `None` until those have been read.
    static_pods: Mutex<Option<Vec<Arc<Pod>>>>,
    pub(crate) node_state: SharedNodeState,
    pub(crate) counters: Counters,
    pub(crate) stop: CancellationToken,
}

impl Kubelet {
    /// A kubelet without pods yet.
    pub fn start(settings: Settings, stop: CancellationToken) -> Arc<Self> {
        let node_state = SharedNodeState::default();
        let device_registry = settings
            .device_plugins
            .clone()
            .map(|devices| DeviceRegistry::new(devices, node_state.clone(), stop.clone()));

        Arc::new(Self {
            host: host::of(settings.host),
            puller: pull::Puller::new(&settings.data_dir, settings.parallel_pulls_max),
            detected: tokio::sync::OnceCell::new(),
            static_pods: Mutex::new(settings.static_pod_path.is_none().then(Vec::new)),
            settings,
            volume_meters: VolumeMeters::default(),
            certificate_watches: CertificateWatches::default(),
            device_registry,
            resources_changed: Default::default(),
            node_state,
            counters: Counters::default(),
            workers: Mutex::default(),
            last_admission: Mutex::default(),
            admitted: Mutex::default(),
            addresses: Mutex::default(),
            sandbox_ids: Mutex::default(),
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
        if update.gone && !self.host.may_have_leftovers(self, &uid) {
            return;
        }

        let handle = worker::spawn(self.clone(), uid.clone(), update, self.stop.child_token());
        workers.insert(uid, handle);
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
        if let Some(path) = self.settings.static_pod_path.clone() {
            let follow = restart::after_panics("static pods", self.clone(), move |kubelet| {
                static_pods::run(kubelet, path.clone())
            });
            tokio::spawn(self.stop.clone().run_until_cancelled_owned(follow));
        }

        if let Some(registry) = self.device_registry.clone() {
            tokio::spawn(self.stop.clone().run_until_cancelled_owned(self.clone().follow_plugins_health()));
            let served = registry.serve();
            tokio::spawn(served.inspect_err(|error| tracing::error!(%error, "failed to serve device plugins")));
        }

        tokio::spawn(self.stop.clone().run_until_cancelled_owned(self.clone().follow_claims_health()));

        if let Some(dir) = self.settings.kubelet_dir.clone() {
            let served = pod_resources::serve(self.clone(), dir);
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

    /// Those that have had a sandbox, and have not ended.
    pub(crate) fn running_pods(&self) -> Vec<Arc<Pod>> {
        let mut pods = self.pods();
        let sandbox_ids = self.sandbox_ids.lock();
        pods.retain(|pod| !pod::has_ended(pod) && sandbox_ids.contains_key(pod::uid(pod)));
        pods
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

    /// Whether the pod with this UID has `address` now.
    pub(crate) fn is_pod_at(&self, uid: &str, address: IpAddr) -> bool {
        self.addresses.lock().get(uid).is_some_and(|addresses| addresses.contains(&address))
    }

    /// The address to dial for a pod's.
    pub(crate) fn route(&self, target: SocketAddr) -> std::io::Result<SocketAddr> {
        self.host.route(target)
    }

    pub(crate) fn has_worker(&self, uid: &str) -> bool {
        self.workers.lock().contains_key(uid)
    }

    fn wake(&self, uid: &str) -> bool {
        self.workers.lock().get(uid).map(Handle::wake).is_some()
    }

    fn forget(&self, uid: &str) {
        self.workers.lock().remove(uid);
        self.admitted.lock().remove(uid);
        self.addresses.lock().remove(uid);
        self.sandbox_ids.lock().remove(uid);
        self.counters.forget_pod(uid);
        if let Some(policies) = &self.settings.network_policy {
            policies.forget(uid);
        }
    }

    pub(crate) fn event(&self, pod: &Pod, container: Option<&str>, kind: EventType, reason: &str, message: String) {
        let Some(recorder) = &self.settings.recorder else { return };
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
        if let Some((recorder, node)) = self.settings.recorder.as_ref().zip(self.node()) {
            recorder.event_on(kube::Resource::object_ref(&*node, &()), EventType::Warning, reason, message);
        }
    }
}
