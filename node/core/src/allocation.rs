//! What the node has granted to each pod: resources, exclusive CPUs and host IDs (upstream's `pkg/kubelet/allocation`).
//!
//! A pod's spec says what it asks for. Everything else on the node, from admission to a container's restart, sees the pod with its
//! allocated resources, so a resize that was not granted has no effect.

mod placement;

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};
use serde::{Deserialize, Serialize};

use crate::{actual::Actual, cpu_set::CpuSet, pod, pod_level, resource_managers::Placement, user_namespace::IdPool};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Allocation {
    /// By container name.
    resources: BTreeMap<String, ResourceRequirements>,
    /// The allocated and the applied [`pod_level`] resources. Xebec 0.3 has saved neither.
    pod_resources: Option<ResourceRequirements>,
    applied_pod_resources: Option<ResourceRequirements>,
    /// By container name.
    cpus: BTreeMap<String, CpuSet>,
    #[serde(skip_serializing_if = "Placement::is_empty")]
    placement: Placement,
    first_host_id: Option<u32>,
    /// See [`crate::plan::WorkerState::resized`].
    resized: BTreeMap<String, String>,
    has_been_resized: bool,
}

/// The allocations of a node, by pod UID.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Allocations {
    pods: BTreeMap<String, Allocation>,
}

fn requested(container: &Container) -> ResourceRequirements {
    container.resources.clone().unwrap_or_default()
}

impl Allocations {
    fn entry(&mut self, uid: &str) -> &mut Allocation {
        self.pods.entry(uid.to_owned()).or_default()
    }

    /// The part that must be on disk. [`Self::restore`] finds the rest again, so starting an ordinary pod costs no write.
    #[must_use]
    pub fn checkpoint(&self) -> Self {
        let kept = self.pods.iter().filter(|(_, own)| {
            own.has_been_resized || own.first_host_id.is_some() || !own.cpus.is_empty() || !own.placement.is_empty()
        });
        Self { pods: kept.map(|(uid, own)| (uid.clone(), own.clone())).collect() }
    }

    /// Records an admitted pod, unless it is known: with the resources that its containers have, or else those of its spec.
    pub fn restore(&mut self, pod: &Pod, actual: &Actual) {
        let own = self.entry(pod::uid(pod));
        for container in pod::containers(pod) {
            // The status comes first, since a container's annotation does not follow a resize in place.
            let reported = || pod::container_status(pod, &container.name)?.resources.clone();
            let annotated = || serde_json::from_str(&actual.newest(&container.name)?.resources).ok();
            let current = || reported().or_else(annotated).unwrap_or_else(|| requested(container));
            own.resources.entry(container.name.clone()).or_insert_with(current);
        }

        let annotated = actual.containers.iter().find_map(|found| pod_level::in_record(&found.resources));
        let current = own.pod_resources.get_or_insert_with(|| annotated.unwrap_or_else(|| pod_level::of(pod)));
        own.applied_pod_resources.get_or_insert_with(|| current.clone());
    }

    /// The pod with its allocated resources; `None` if its spec has just those.
    pub fn allocated(&self, pod: &Pod) -> Option<Pod> {
        let own = self.pods.get(pod::uid(pod))?;
        let other = |container: &Container| {
            own.resources.get(&container.name).filter(|granted| **granted != requested(container))
        };
        let other_of_pod = own.pod_resources.as_ref().filter(|granted| **granted != pod_level::of(pod));
        other_of_pod.or_else(|| pod::containers(pod).find_map(other))?;

        let mut allocated = pod.clone();
        if let Some(granted) = other_of_pod {
            pod_level::set(&mut allocated, granted);
        }
        let spec = allocated.spec.as_mut()?;
        for container in spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten()) {
            if let Some(granted) = other(container) {
                container.resources = Some(granted.clone());
            }
        }
        Some(allocated)
    }

    /// Records the outcome of a resize: the pod has the resources of this spec.
    pub fn set_resources(&mut self, pod: &Pod) {
        let own = self.entry(pod::uid(pod));
        own.resources = pod::containers(pod).map(|container| (container.name.clone(), requested(container))).collect();
        own.pod_resources = Some(pod_level::of(pod));
        own.has_been_resized = true;
    }

    /// The pod-level resources that a pod's cgroup has.
    pub fn applied_pod_resources(&self, uid: &str) -> Option<ResourceRequirements> {
        self.pods.get(uid)?.applied_pod_resources.clone()
    }

    /// Records that the pod's cgroup has the pod-level resources of this spec.
    pub fn set_applied_pod_resources(&mut self, pod: &Pod) {
        self.entry(pod::uid(pod)).applied_pod_resources = Some(pod_level::of(pod));
    }

    /// What [`Self::set_resized`] has recorded.
    pub fn resized(&self, uid: &str) -> BTreeMap<String, String> {
        self.pods.get(uid).map(|own| own.resized.clone()).unwrap_or_default()
    }

    /// Records the containers that were resized in place.
    pub fn set_resized(&mut self, uid: &str, resized: BTreeMap<String, String>) {
        let own = self.entry(uid);
        own.resized = resized;
        own.has_been_resized = true;
    }

    /// Takes back the CPUs of each pod that has one outside `allocatable`, as after a change of the reserved CPUs.
    pub fn restrict_cpus(&mut self, allocatable: &CpuSet) {
        for own in self.pods.values_mut() {
            if own.cpus.values().any(|cpus| !cpus.without(allocatable).is_empty()) {
                own.cpus.clear();
                own.placement = Placement::default();
            }
        }
    }

    /// All CPUs that some container has exclusively.
    pub fn assigned_cpus(&self) -> CpuSet {
        self.pods.values().flat_map(|own| own.cpus.values()).flat_map(CpuSet::iter).collect()
    }

    /// Whether any container of a pod has exclusive CPUs.
    pub fn has_exclusive_cpus(&self, uid: &str) -> bool {
        self.pods.get(uid).is_some_and(|own| !own.cpus.is_empty())
    }

    /// A container's exclusive CPUs.
    pub fn exclusive_cpus(&self, uid: &str, container: &str) -> Option<&CpuSet> {
        self.pods.get(uid)?.cpus.get(container)
    }

    /// The first host ID of a pod's user namespace, assigned at the first call; `None` if the pool is exhausted.
    pub fn assign_host_ids(&mut self, uid: &str, pool: IdPool) -> Option<u32> {
        let taken = self.pods.values().filter_map(|own| own.first_host_id).collect();
        let own = self.entry(uid);
        own.first_host_id = own.first_host_id.or_else(|| pool.free(&taken));
        own.first_host_id
    }

    /// The UIDs of all pods with an allocation.
    pub fn pods(&self) -> Vec<String> {
        self.pods.keys().cloned().collect()
    }

    /// Frees all that a pod has.
    pub fn release(&mut self, uid: &str) {
        self.pods.remove(uid);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(cpu: &str) -> Pod {
        let container = json!({"name": "c", "resources": {"requests": {"cpu": cpu}}});
        serde_json::from_value(json!({"metadata": {"uid": "u"}, "spec": {"containers": [container]}})).unwrap()
    }

    #[test]
    fn a_spec_counts_only_once_it_is_granted() {
        let mut all = Allocations::default();
        all.restore(&pod("1"), &Actual::default());
        assert_eq!(all.allocated(&pod("500")), Some(pod("1")));
        assert_eq!(all.checkpoint(), Allocations::default());

        all.set_resources(&pod("2"));
        let mut loaded: Allocations = serde_json::from_value(json!(all.checkpoint())).unwrap();
        loaded.restore(&pod("500"), &Actual::default());
        assert_eq!([loaded.allocated(&pod("500")), loaded.allocated(&pod("2"))], [Some(pod("2")), None]);
    }

    #[test]
    fn host_ids_stay_with_a_pod_until_it_is_released() {
        let mut all = Allocations::default();
        let first = ["a", "b", "a"].map(|uid| all.assign_host_ids(uid, IdPool::default()).unwrap());
        assert_eq!(first, [65_536, 131_072, 65_536]);

        all.release("a");
        assert_eq!(all.checkpoint().assign_host_ids("c", IdPool::default()), Some(65_536));
    }

    fn limited(memory: &str) -> Pod {
        let mut pod = pod("1");
        pod_level::set(&mut pod, &serde_json::from_value(json!({"limits": {"memory": memory}})).unwrap());
        pod
    }

    #[test]
    fn pod_level_resources_count_only_once_they_are_granted() {
        let mut all = Allocations::default();
        all.restore(&pod("1"), &Actual::default());
        assert_eq!(all.allocated(&limited("1Gi")), Some(pod("1")));

        all.set_resources(&limited("1Gi"));
        let mut loaded: Allocations = serde_json::from_value(json!(all.checkpoint())).unwrap();
        loaded.restore(&limited("9Gi"), &Actual::default());
        assert_eq!(loaded.allocated(&limited("9Gi")), Some(limited("1Gi")));
        assert_eq!(loaded.applied_pod_resources("u"), Some(ResourceRequirements::default()));
    }

    #[test]
    fn a_checkpoint_without_pod_level_resources_takes_those_of_the_spec() {
        let saved = json!({"resources": {"c": {"requests": {"cpu": "1"}}}, "hasBeenResized": true});
        let mut loaded: Allocations = serde_json::from_value(json!({"pods": {"u": saved}})).unwrap();
        assert_eq!(loaded.allocated(&limited("1Gi")), None);

        loaded.restore(&limited("1Gi"), &Actual::default());
        assert_eq!(loaded.allocated(&limited("2Gi")), Some(limited("1Gi")));
    }
}
