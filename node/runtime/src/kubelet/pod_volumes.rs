//! The volume manager of one pod. Each volume has a task that sets it up and keeps it current until the pod's containers have
//! stopped, so one that fails or hangs holds up neither the others nor the pod's worker.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Duration,
};

use k8s_openapi::api::core::v1::{Pod, Volume};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, Semaphore, watch},
    task::JoinSet,
};
use tokio_util::sync::CancellationToken;
use xebec_client::{EventType, panics};
use xebec_node_core::{byte_budget::ByteBudget, env, files, persistent_volume, pod};

use super::{Kubelet, volume_certificates::VolumeCertificates};
use crate::{
    metrics,
    restart::COMPONENT,
    volumes::{Mounted, VolumeError, VolumeRequest, mount_table},
};

/// First and longest pause after a failure.
const RETRY_FIRST: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(30);
/// Time after which an attempt is reported as failed. It is not abandoned: a system call that hangs keeps its thread.
const DEADLINE: Duration = Duration::from_secs(125);
/// Volumes of one pod whose content is in memory at a time.
const RENDERS_MAX: usize = 16;

/// A volume that containers can mount.
#[derive(Clone, Debug)]
pub(super) struct ReadyVolume {
    pub(super) mounted: Mounted,
    /// See [`VolumeRequest::dir_name`].
    pub(super) dir_name: String,
    /// Whether the runtime may give it the pod's SELinux label.
    pub(super) takes_label: bool,
    /// A group that its PersistentVolume asks the pod to have.
    pub(super) group: Option<i64>,
}

/// By name.
pub(super) type ReadyVolumes = BTreeMap<String, ReadyVolume>;

pub(super) struct PodVolumes {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
    started: BTreeSet<String>,
}

struct Shared {
    kubelet: Arc<Kubelet>,
    wake: Arc<Notify>,
    /// The newest one. The tasks are woken only by a change that a volume can show.
    pod: watch::Sender<Arc<Pod>>,
    /// The volumes that have been set up once; `None` for one without a path.
    ready: Mutex<BTreeMap<String, Option<ReadyVolume>>>,
    /// What the files of all volumes take.
    budget: Mutex<ByteBudget>,
    renders: Semaphore,
    stop: CancellationToken,
}

impl PodVolumes {
    pub(super) fn new(kubelet: Arc<Kubelet>, wake: Arc<Notify>) -> Self {
        let shared = Shared {
            kubelet,
            wake,
            pod: watch::Sender::default(),
            ready: Mutex::default(),
            budget: Mutex::new(ByteBudget::new(ByteBudget::VOLUMES_BYTES_MAX)),
            renders: Semaphore::new(RENDERS_MAX),
            stop: CancellationToken::new(),
        };
        Self { shared: Arc::new(shared), tasks: JoinSet::new(), started: BTreeSet::new() }
    }

    /// Starts the tasks that are missing, and has all refresh if the pod has changed.
    pub(super) fn sync(&mut self, pod: &Arc<Pod>) {
        // Replaced in any case, so that an older version is not kept in memory beside the caller's.
        let has_changed = self.shared.pod.send_if_modified(|known| {
            let known = std::mem::replace(known, Arc::clone(pod));
            known.spec != pod.spec
                || known.metadata.labels != pod.metadata.labels
                || known.metadata.annotations != pod.metadata.annotations
        });
        if !has_changed {
            return;
        }

        // The runtime mounts images itself.
        for volume in pod::used_volumes(pod).into_iter().filter(|volume| volume.image.is_none()) {
            if self.started.insert(volume.name.clone()) {
                let certificates = VolumeCertificates::new(self.shared.kubelet.clone(), pod, volume);
                let task = VolumeTask { shared: self.shared.clone(), volume: volume.clone(), certificates, bytes: 0 };
                self.tasks.spawn(Box::new(task).run());
            }
        }
    }

    /// Whether none of these volumes is still waiting for its first set-up. The worker is woken as each becomes ready.
    pub(super) fn are_ready<'a>(&self, mut names: impl Iterator<Item = &'a str>) -> bool {
        let ready = self.shared.ready.lock();
        names.all(|name| ready.contains_key(name) || !self.started.contains(name))
    }

    pub(super) fn ready(&self) -> ReadyVolumes {
        self.shared.ready.lock().iter().filter_map(|(name, volume)| Some((name.clone(), volume.clone()?))).collect()
    }

    /// Ends the tasks. A mount in flight is completed first, so that it cannot follow its unmount.
    pub(super) async fn stop(&mut self) {
        self.shared.stop.cancel();
        while self.tasks.join_next().await.is_some() {}
    }
}

struct VolumeTask {
    shared: Arc<Shared>,
    volume: Volume,
    certificates: VolumeCertificates,
    /// Its part of the budget.
    bytes: usize,
}

impl VolumeTask {
    /// Boxed, since a future has room for its arguments twice, and a `Volume` takes kilobytes.
    async fn run(mut self: Box<Self>) {
        let shared = self.shared.clone();
        let mut pods = shared.pod.subscribe();
        let mut changes = shared.kubelet.settings.objects.changes(pod::uid(&pods.borrow()));
        let has_content = files::has_content(&self.volume);

        let mut retry = RETRY_FIRST;
        loop {
            changes.mark_unchanged();
            let pod = pods.borrow_and_update().clone();
            let pause = match self.attempt(&pod).await {
                Ok(()) if self.volume.empty_dir.is_some() || self.volume.host_path.is_some() => return,
                Ok(()) => {
                    retry = RETRY_FIRST;
                    shared.kubelet.settings.resync_period
                }
                Err(error) => {
                    shared.report(&pod, &error);
                    let longer = (retry * 2).min(RETRY_MAX);
                    std::mem::replace(&mut retry, longer)
                }
            };
            drop(pod);

            tokio::select! {
                biased;
                () = shared.stop.cancelled() => return,
                Ok(()) = pods.changed() => {}
                Ok(()) = changes.changed(), if has_content => {}
                () = self.certificates.changed() => {}
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    async fn attempt(&mut self, pod: &Arc<Pod>) -> Result<(), VolumeError> {
        let shared = self.shared.clone();
        let name = self.volume.name.clone();
        let failed = |source| VolumeError::File { volume: name.clone(), source };

        // A slow set-up is reported at each deadline, but not cancelled.
        let mut set_up = Box::pin(panics::catch(COMPONENT, self.set_up(pod)));
        loop {
            match tokio::time::timeout(DEADLINE, &mut set_up).await {
                Ok(Ok(Err(error @ (VolumeError::Objects(_) | VolumeError::HostPath { .. })))) => {
                    return Err(failed(io::Error::other(error)));
                }
                Ok(outcome) => return outcome.map_err(|panic| failed(io::Error::other(panic)))?,
                Err(_) => shared.report(pod, &failed(io::ErrorKind::TimedOut.into())),
            }
        }
    }

    async fn set_up(&mut self, pod: &Arc<Pod>) -> Result<(), VolumeError> {
        let shared = self.shared.clone();
        let kubelet = &shared.kubelet;
        let Some(certificates) = shared.stop.run_until_cancelled(self.certificates.refresh(pod)).await else {
            return Ok(());
        };
        let certificates = certificates
            .map_err(|error| VolumeError::File { volume: self.volume.name.clone(), source: io::Error::other(error) })?;

        let _render = if files::has_content(&self.volume) { shared.renders.acquire().await.ok() } else { None };
        let Some(sources) =
            shared.stop.run_until_cancelled(kubelet.settings.objects.for_volume(pod, &self.volume)).await
        else {
            return Ok(());
        };

        let mut request =
            VolumeRequest::new(pod.clone(), self.volume.clone(), sources?, kubelet.downward_values(Vec::new()));
        let downward = env::with_default_limits(pod, &kubelet.allocatable());
        shared
            .budget
            .lock()
            .replace_part(&mut self.bytes, |budget| request.render(&downward, &certificates, budget))?;
        let is_new = !shared.ready.lock().contains_key(&self.volume.name);
        if is_new && let Some(spec) = request.persistent_spec() {
            let usable = persistent_volume::check(pod, &self.volume.name, spec, kubelet.node().as_deref());
            usable.map_err(|error| request.failed(io::Error::other(error)))?;
        }

        let request = Arc::new(request);
        let mounted =
            metrics::storage_operation("volume_mount", kubelet.settings.volumes.set_up(request.clone())).await;
        for (kind, reason, message) in request.events.lock().drain(..) {
            kubelet.event(pod, None, kind, reason, message);
        }
        let mounted = mounted?;
        if is_new {
            shared.mark_ready(&request, mounted);
        }
        Ok(())
    }
}

impl Shared {
    fn report(&self, pod: &Pod, error: &VolumeError) {
        tracing::warn!(pod = pod::name(pod), namespace = pod::namespace(pod), %error, "failed to set up a volume; retrying");
        self.kubelet.event(pod, None, EventType::Warning, "FailedMount", error.to_string());
    }

    fn mark_ready(&self, request: &VolumeRequest, mounted: Option<Mounted>) {
        let name = &request.volume.name;
        let ready = mounted.map(|mounted| {
            self.kubelet.volume_meters.add(
                &request.pod,
                &request.volume,
                &mounted.path,
                request.driver_stats.lock().take(),
            );
            let has_labels = || {
                mount_table::options(&mounted.path).ok().flatten().is_some_and(|options| options.contains("seclabel"))
            };
            ReadyVolume {
                takes_label: self.kubelet.settings.security.selinux
                    && persistent_volume::takes_selinux_label(
                        &request.volume,
                        request.persistent_spec(),
                        mounted.read_only,
                        has_labels,
                    ),
                dir_name: request.dir_name(),
                group: request.sources.persistent.as_ref().and_then(persistent_volume::group),
                mounted,
            }
        });

        self.ready.lock().insert(name.clone(), ready);
        self.wake.notify_one();
    }
}
