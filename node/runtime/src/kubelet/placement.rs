//! Applies the decisions of the CPU, memory and topology managers.
//!
//! A pod is placed when it is admitted, so that pods get their resources in the order of arrival. If that fails, it is
//! rejected only if it would also fail once the pods that are ending have gone. Otherwise its worker tries again at each
//! step, and creates no sandbox meanwhile.

use std::io;

use k8s_openapi::api::core::v1::Pod;
use xebec_node_core::{
    devices::Choice,
    pod,
    resource_managers::{Devices, Managers, memory_amounts},
    security::Rejection,
};

use super::Kubelet;

impl Kubelet {
    /// The plugins' devices and their NUMA nodes.
    pub(super) fn devices(&self) -> Devices {
        self.settings.device_plugins.as_ref().map(|plugins| plugins.devices()).unwrap_or_default()
    }

    /// Calls `decide` with the node's managers; `None` if it has none.
    fn with_managers<T>(&self, decide: impl FnOnce(Managers<'_>) -> T) -> Option<T> {
        let topology = self.settings.topology_manager.as_ref();
        let devices = topology.map(|_| self.devices());
        let managers = Managers {
            cpus: self.settings.cpu_policy.as_ref(),
            memory: self.settings.memory_policy.as_ref(),
            topology,
            devices: devices.as_ref(),
        };

        let has_any = managers.cpus.is_some() || managers.memory.is_some() || topology.is_some();
        has_any.then(|| decide(managers))
    }

    /// Places a pod, unless it has been placed.
    pub(super) fn place(&self, pod: &Pod) -> io::Result<()> {
        let store = &self.settings.allocations;
        let had_cpus = store.read().has_exclusive_cpus(pod::uid(pod));
        let placed = self.with_managers(|managers| store.update(|all| all.place(pod, managers)));

        // The shared pool has shrunk, even if the placement could not be saved.
        if !had_cpus && store.read().has_exclusive_cpus(pod::uid(pod)) {
            self.resources_changed.send_replace(());
        }
        placed.unwrap_or(Ok(Ok(())))?.map_err(io::Error::other)
    }

    /// Places a new pod, or lets it wait. Of the `others` that have resources, the `leaving` ones are about to free them.
    pub(super) fn admit_placement(&self, pod: &Pod, others: &[&Pod], leaving: &[&Pod]) -> Result<(), Rejection> {
        if self.place(pod).is_ok() {
            return Ok(());
        }

        let mut staying: Vec<&str> = others.iter().copied().map(pod::uid).collect();
        staying.retain(|uid| leaving.iter().all(|other| pod::uid(other) != *uid));
        let rejection =
            self.with_managers(|managers| self.settings.allocations.read().rejection(pod, managers, &staying));
        rejection.flatten().map_or(Ok(()), Err)
    }

    /// The part of a starting container's `choice` that its placement allows.
    pub(super) fn aligned_choice(
        &self,
        pod: &Pod,
        container: &str,
        resource: &str,
        choice: Choice,
    ) -> Result<Choice, String> {
        let aligned = self.with_managers(|managers| {
            self.settings.allocations.read().aligned_choice(pod, container, resource, choice.clone(), managers)
        });
        aligned.unwrap_or(Ok(choice))
    }

    /// Whether a resize would change memory that is reserved on NUMA nodes.
    pub(super) fn changes_placed_memory(&self, desired: &Pod) -> bool {
        let allocations = self.settings.allocations.read();
        pod::containers(desired).any(|container| {
            let Some(block) = allocations.memory_block(pod::uid(desired), &container.name) else { return false };
            let limits = container.resources.as_ref().and_then(|own| own.limits.as_ref());
            limits.map(memory_amounts).unwrap_or_default() != block.bytes
        })
    }
}
