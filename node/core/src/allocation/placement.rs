//! The part of the allocations that the resource managers decide.

use k8s_openapi::api::core::v1::Pod;

use super::Allocations;
use crate::{
    devices::Choice,
    pod,
    resource_managers::{Managers, MemoryBlock, MemoryPolicy, Placement, Refusal},
    security::Rejection,
};

impl Allocations {
    /// Gives a pod its exclusive CPUs, its memory and its device reservations, unless it has been placed.
    ///
    /// # Errors
    /// It does not fit beside the other pods. It then gets nothing.
    pub fn place(&mut self, pod: &Pod, managers: Managers<'_>) -> Result<(), Refusal> {
        let uid = pod::uid(pod);
        if self.pods.get(uid).is_some_and(|own| !own.cpus.is_empty() || !own.placement.is_empty()) {
            return Ok(());
        }

        let (cpus, placement) = managers.place(pod, &self.assigned_cpus(), &self.placements())?;
        let own = self.entry(uid);
        own.cpus = cpus;
        own.placement = placement;
        Ok(())
    }

    /// Why a pod could not be placed even if only the pods with the UIDs in `staying` were left. `None` if it should wait.
    pub fn rejection(&self, pod: &Pod, managers: Managers<'_>, staying: &[&str]) -> Option<Rejection> {
        let mut later = self.clone();
        later.pods.retain(|uid, _| staying.contains(&uid.as_str()));

        let mut devices = managers.devices.cloned();
        if let Some(devices) = &mut devices {
            devices.inventory.release(|uid| !staying.contains(&uid));
        }

        let refusal = later.place(pod, Managers { devices: devices.as_ref(), ..managers }).err()?;
        refusal.rejection()
    }

    /// The part of a starting container's `choice` that keeps it and all other containers aligned.
    ///
    /// # Errors
    /// That part has too few devices.
    pub fn aligned_choice(
        &self,
        pod: &Pod,
        container: &str,
        resource: &str,
        choice: Choice,
        managers: Managers<'_>,
    ) -> Result<Choice, String> {
        managers.narrow(choice, [pod::uid(pod), container, resource], &self.placements())
    }

    /// A container's memory under the `Static` policy.
    pub fn memory_block(&self, uid: &str, container: &str) -> Option<&MemoryBlock> {
        self.pods.get(uid)?.placement.memory.iter().find(|block| block.container == container)
    }

    /// Takes back the placement of each pod with memory that `policy` does not have, as after a change of the policy.
    pub fn restrict_memory(&mut self, policy: Option<&MemoryPolicy>) {
        for own in self.pods.values_mut() {
            if own.placement.memory.iter().any(|block| policy.is_none_or(|policy| !policy.covers(block))) {
                own.cpus.clear();
                own.placement = Placement::default();
            }
        }
    }

    fn placements(&self) -> Vec<(&str, &Placement)> {
        self.pods.iter().map(|(uid, own)| (uid.as_str(), &own.placement)).collect()
    }
}
