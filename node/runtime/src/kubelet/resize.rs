//! A pod's resources over time: granting resizes, and applying what is allocated to its cgroup and its containers.
//!
//! Resources are desired (the spec), allocated (granted and saved by the node) or applied (taken by the runtime), as in
//! KEP-1287. The worker applies only allocated resources. A resize is granted whole, under admission's lock, or stays
//! pending and is decided again when another pod's resources change. A terminating pod is granted none.
//!
//! The pod's cgroup grows before its containers and shrinks after them. A container's memory limit is not lowered to
//! its usage or below. A failure to apply keeps the allocation, and shows in the pod's condition.

use std::{collections::HashMap, io, sync::Arc};

use k8s_openapi::api::core::v1::{Container, Pod};
use serde_json::{Value, json};
use tokio::sync::watch;
use xebec_api::typed::enums::QosClass;
use xebec_client::EventType;
use xebec_node_core::{
    actual::{Actual, State},
    cpu_set::CpuSet,
    huge_pages::PageSize,
    plan::Intent,
    pod, pod_level,
    resize::{self, Refusal},
    resources,
};
use xebec_proto::cri;

use super::{
    Kubelet, config,
    worker::{Step, Worker},
};
use crate::{cgroups::PodCgroup, runtime::RuntimeError};

/// A worker's state about resources.
pub(super) struct Resources {
    pub(super) changes: watch::Receiver<()>,
    /// The UIDs of the pods that still have this one's host ports or resources.
    pub(super) predecessors: Vec<String>,
    /// The resources of the resize that was last refused, as text.
    refused: String,
    /// The CPUs that each running container was last given, by its ID.
    cpus: HashMap<String, CpuSet>,
    /// Whether the containers that an earlier agent has started are rid of its memory QoS.
    has_undone_leftovers: bool,
}

impl Resources {
    pub(super) fn new(kubelet: &Kubelet) -> Self {
        Self {
            changes: kubelet.resources_changed.subscribe(),
            predecessors: Vec::new(),
            refused: String::new(),
            cpus: HashMap::new(),
            has_undone_leftovers: false,
        }
    }
}

impl Kubelet {
    /// The pod with its allocated resources.
    pub(super) fn allocated(&self, pod: Arc<Pod>) -> Arc<Pod> {
        self.settings.allocations.read().allocated(&pod).map_or(pod, Arc::new)
    }

    /// The CPUs that a container may run on: its own, or those that no container has. `None` without the static policy.
    pub(super) fn cpus(&self, pod: &Pod, container: &str) -> Option<CpuSet> {
        let policy = self.settings.cpu_policy.as_ref()?;
        let allocations = self.settings.allocations.read();
        Some(
            allocations
                .exclusive_cpus(pod::uid(pod), container)
                .cloned()
                .unwrap_or_else(|| policy.shared(&allocations.assigned_cpus())),
        )
    }

    /// Grants the resources of the `desired` pod, or says why it keeps the `allocated` ones.
    fn resize(&self, desired: &Pod, allocated: &Pod) -> io::Result<Option<Refusal>> {
        let cpu_limits = |pod| pod::containers(pod).map(|each| resources::own_limit(&each.resources, "cpu"));
        let is_pinned = self.settings.cpu_policy.is_some() && QosClass::Guaranteed.is(pod::qos_class(desired));

        // Admission must not hand out the same resources meanwhile.
        let admitted = self.admitted.lock();
        let refusal = if is_pinned && cpu_limits(desired).ne(cpu_limits(allocated)) {
            let message = "Resize is infeasible for Guaranteed Pods alongside CPU Manager policy \"static\"";
            Some(Refusal { reason: "Infeasible", message: message.into() })
        } else if self.changes_placed_memory(desired) {
            let message = "Resize is infeasible for Guaranteed Pods alongside Memory Manager policy \"Static\"";
            Some(Refusal { reason: "Infeasible", message: message.into() })
        } else {
            let node = self.allocatable();
            let neighbors = self.neighbors(desired, &admitted);
            let others: Vec<&Pod> = neighbors.present.iter().map(AsRef::as_ref).collect();
            let pods = self.pods();
            let latest: Vec<&Pod> = pods.iter().map(AsRef::as_ref).collect();
            resize::refusal(desired, allocated, &others, &latest, [node["cpu"], node["memory"]])
        };

        self.settings
            .allocations
            .update(|all| all.set_resources(if refusal.is_none() { desired } else { allocated }))?;
        Ok(refusal)
    }
}

impl Worker {
    pub(super) fn restore_allocation(&self, pod: &Pod, actual: &Actual) -> io::Result<()> {
        let store = &self.kubelet.settings.allocations;
        store.update(|all| all.restore(pod, actual))?;

        // An earlier release recorded a resize in place only in the status.
        let running = pod::container_statuses(pod)
            .filter(|status| status.state.as_ref().is_some_and(|state| state.running.is_some()));
        let reported = running.filter_map(|status| {
            let (_, id) = status.container_id.as_ref()?.split_once("://")?;
            Some((id.to_owned(), json!(status.resources.as_ref()?).to_string()))
        });
        let saved = store.read().resized(&self.uid);
        let applied = store.read().applied_pod_resources(&self.uid);
        self.state.lock().resized = reported.chain(saved).collect();
        self.state.lock().pod_resources = applied;
        Ok(())
    }

    /// Whether the worker must look again when another pod's resources change.
    pub(super) fn depends_on_other_pods(&self) -> bool {
        self.details.lock().resize_pending.is_some()
            || !self.resources.predecessors.is_empty()
            || !self.resources.cpus.is_empty()
    }

    /// Decides on a resize, if the spec asks for one, and returns the pod with its allocated resources.
    pub(super) fn allocate(&mut self, desired: Pod, intent: Intent) -> io::Result<Pod> {
        self.resources.predecessors.retain(|uid| !self.kubelet.has_stopped(uid));
        let previous = self.details.lock().resize_pending.take();
        let Some(allocated) = self.kubelet.settings.allocations.read().allocated(&desired) else { return Ok(desired) };
        if intent != Intent::Run {
            self.details.lock().resize_pending = previous;
            return Ok(allocated);
        }

        let Some(refusal) = self.kubelet.resize(&desired, &allocated)? else {
            self.kubelet.resources_changed.send_replace(());
            self.resize_event(&desired, "Started", None);
            return Ok(desired);
        };

        let wanted: String =
            pod::containers(&desired).map(|spec| pod_level::container_record(&desired, spec)).collect();
        if previous.as_ref() != Some(&refusal) || wanted != self.resources.refused {
            self.resources.refused = wanted;
            self.details.lock().resize_generation = desired.metadata.generation;
            self.resize_event(&desired, refusal.reason, Some(&refusal.message));
        }
        self.details.lock().resize_pending = Some(refusal);
        Ok(allocated)
    }

    pub(super) fn resize_event(&self, pod: &Pod, stage: &str, error: Option<&str>) {
        let containers: Value =
            pod::containers(pod).map(|each| json!({"name": each.name, "resources": each.resources})).collect();
        let mut summary = json!({"containers": containers, "generation": pod.metadata.generation});
        if let Some(resources) = &pod::spec(pod).resources {
            summary["resources"] = json!(resources);
        }
        if let Some(error) = error {
            summary["error"] = error.into();
        }
        let message = format!("Pod resize {}: {summary}", stage.to_lowercase());
        let kind = if error.is_some() { EventType::Warning } else { EventType::Normal };
        self.kubelet.event(pod, None, kind, &format!("Resize{stage}"), message);
    }

    /// Brings the pod's CPUs and its cgroup in line with its allocation.
    pub(super) async fn enforce_allocation(&mut self, step: &Step) -> Result<(), RuntimeError> {
        let assigned = self.kubelet.place(&step.pod);
        self.pin_containers(step).await?;
        self.resize_pod(step).await.and(assigned).map_err(|error| RuntimeError::Failed(error.to_string()))?;

        if !self.resources.has_undone_leftovers {
            self.undo_leftovers(step).await?;
            self.resources.has_undone_leftovers = true;
        }
        Ok(())
    }

    /// Takes the memory QoS that has been turned off out of the running containers, which would stay throttled otherwise.
    async fn undo_leftovers(&self, step: &Step) -> Result<(), RuntimeError> {
        let Some(cgroups) = self.kubelet.cgroups() else { return Ok(()) };
        for container in step.actual.containers.iter().filter(|container| container.state == State::Running) {
            let files = cgroups.container_leftovers(&step.pod, &container.id).files();
            if !files.is_empty() {
                let unified = files.into_iter().map(|(file, value)| (file.to_owned(), value)).collect();
                let update = cri::LinuxContainerResources { unified, ..Default::default() };
                self.kubelet.settings.runtime.update_container(&container.id, update).await?;
            }
        }
        Ok(())
    }

    async fn pin_containers(&mut self, step: &Step) -> Result<(), RuntimeError> {
        let applied = std::mem::take(&mut self.resources.cpus);
        for container in step.actual.containers.iter().filter(|container| container.state == State::Running) {
            let Some(cpus) = self.kubelet.cpus(&step.pod, &container.name) else { break };
            if applied.get(&container.id) != Some(&cpus) {
                let update = cri::LinuxContainerResources { cpuset_cpus: cpus.to_string(), ..Default::default() };
                self.kubelet.settings.runtime.update_container(&container.id, update).await?;
            }
            self.resources.cpus.insert(container.id.clone(), cpus);
        }
        Ok(())
    }

    /// The pod's cgroup grows before its containers do, and shrinks after them.
    pub(super) async fn limit_pod(&self, Step { pod, actual, .. }: &Step) -> io::Result<()> {
        let Some(cgroups) = self.kubelet.cgroups() else { return Ok(()) };
        let of = |pod: &Pod| cgroups.policy.pod_limits(pod, cgroups.options.pod_pids);
        let running = resize::as_running(pod, actual, &self.state.lock());
        let mut limits = of(&running).widened(of(pod));
        if self.kubelet.settings.allocations.read().has_exclusive_cpus(&self.uid) {
            limits.cpu_quota_micros = None;
        }

        let memory_qos = cgroups.policy.memory_qos;
        let memory = memory_qos.of_pod(&running).widened(memory_qos.of_pod(pod));
        cgroups.apply(PodCgroup { uid: &self.uid, qos_class: pod::qos_class(pod), limits, memory }).await?;

        // Huge pages cannot be resized, and a running process must not lose those that it has mapped.
        if actual.sandbox().is_some() {
            return Ok(());
        }
        let offered = self.kubelet.settings.allocatable.iter().filter(|(_, amount)| **amount > 0);
        cgroups.limit_huge_pages(pod, &offered.filter_map(|(name, _)| PageSize::of_resource(name)).collect::<Vec<_>>())
    }

    /// Gives a running container its allocated resources, and returns whether it took them.
    pub(super) async fn resize_container(&self, step: &Step, spec: &Container, id: String) -> io::Result<bool> {
        if let Err(error) = self.update_container(step, spec, &id).await {
            self.report_resize_error(&step.pod, &error.to_string());
            return Ok(false);
        }

        self.state.lock().resized.insert(id, pod_level::container_record(&step.pod, spec));
        let resized = self.state.lock().resized.clone();
        self.kubelet.settings.allocations.update(|all| all.set_resized(&self.uid, resized))?;
        Ok(true)
    }

    /// Shows the error in the pod's condition. The first one of a resize is also an Event.
    pub(super) fn report_resize_error(&self, pod: &Pod, error: &str) {
        if self.details.lock().resize_error.replace(error.to_owned()).is_none() {
            self.resize_event(pod, "Error", Some(error));
            self.wake.notify_one();
        }
    }

    async fn update_container(&self, step: &Step, spec: &Container, id: &str) -> Result<(), RuntimeError> {
        let runtime = &self.kubelet.settings.runtime;
        let wanted = config::limits(&self.kubelet, &step.pod, spec);
        let current = step.actual.newest(&spec.name).and_then(|found| resize::current(found, &self.state.lock()));

        // On cgroup v2, a limit below the usage kills the container.
        let limit = wanted.memory_limit_in_bytes;
        if limit > 0
            && resources::own_limit(&current, "memory").is_none_or(|current| limit < resources::whole_value(current))
        {
            let stats = runtime.container_stats(Some(&self.uid)).await?;
            if stats.iter().any(|each| each.id == id && each.memory_usage_bytes >= limit.unsigned_abs()) {
                let name = &spec.name;
                return Err(RuntimeError::Failed(format!(
                    "cannot decrease memory limits: attempting to set container {name:?} memory limit ({limit}) below current usage"
                )));
            }
        }

        runtime.update_container(id, wanted).await
    }
}
