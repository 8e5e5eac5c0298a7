//! The wait for devices' binding conditions, between the writes of a pod's claims and its binding.

use std::time::Duration;

use jiff::Timestamp;
use xebec_cached_pod::CachedPod;
use xebec_client::{ObjectKey, error_text::with_causes, failure};
use xebec_scheduler_core::{
    ClaimStep,
    internal::{DeviceBinding, unreserve},
};

use super::{Devices, RESERVE_ATTEMPTS_MAX, wait_for};
use crate::bind::BindError;

/// How a wait ends before its timeout.
enum Outcome {
    Ready,
    Interrupted,
    /// With the position of the step, and the reason.
    Failed(usize, String),
}

/// The allocations from before this time have had their `timeout`.
pub(crate) fn binding_cutoff(timeout: Duration) -> Timestamp {
    Timestamp::now().checked_sub(timeout).unwrap_or(Timestamp::MIN)
}

impl Devices {
    /// Waits until the devices of these steps are ready. If one fails, the pod leaves its claims, and is scheduled again.
    pub(crate) async fn await_bindings(
        &self,
        pod: &CachedPod,
        node: &str,
        steps: &[ClaimStep],
        timeout: Duration,
    ) -> Result<(), BindError> {
        let mut pending = 0;
        let outcome = || match self.first_unready(steps, timeout) {
            _ if !self.state.can_bind(pod, node) => Some(Outcome::Interrupted),
            None => Some(Outcome::Ready),
            Some((position, DeviceBinding::Failed(reason))) => Some(Outcome::Failed(position, reason)),
            Some((position, _)) => {
                pending = position;
                None
            }
        };

        let outcome = wait_for(timeout, outcome).await;
        let (failed, reason) = match outcome {
            Some(Outcome::Ready) => return Ok(()),
            Some(Outcome::Interrupted) => return Err(BindError::Interrupted),
            Some(Outcome::Failed(position, reason)) => (position, reason),
            None => (pending, DeviceBinding::timeout_reason(&steps[pending].claim)),
        };

        for (position, step) in steps.iter().enumerate() {
            if let Err(error) = self.leave(pod, step, position == failed).await
                && !failure::is_not_found(&error)
            {
                tracing::warn!(claim = %ObjectKey::of(&*step.claim), error = with_causes(&error), "failed to unreserve a ResourceClaim");
            }
        }
        Err(BindError::DeviceBinding(reason))
    }

    /// The position and the state of a step that has failed, or else of one that is pending.
    fn first_unready(&self, steps: &[ClaimStep], timeout: Duration) -> Option<(usize, DeviceBinding)> {
        let cutoff = binding_cutoff(timeout);
        let states: Vec<_> =
            self.state.with_devices(|inventory| steps.iter().map(|step| inventory.binding_of(step, cutoff)).collect());

        let unready = states.into_iter().enumerate().filter(|(_, state)| *state != DeviceBinding::Ready);
        unready.min_by_key(|(_, state)| *state == DeviceBinding::Pending)
    }

    /// Nothing is assumed: the devices stay taken until the watch shows them free, and every write of the claim is conditional.
    async fn leave(&self, pod: &CachedPod, step: &ClaimStep, has_failed: bool) -> kube::Result<()> {
        let (claims, name) = self.api(&step.claim);
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();

        let mut result = Ok(());
        for _ in 0..RESERVE_ATTEMPTS_MAX {
            let current = claims.get(&name).await?;
            let Some(status) = unreserve(&current, uid, has_failed) else { return Ok(()) };
            if !self.is_unbound(&ObjectKey::of(pod)).await? {
                return Ok(());
            }

            result = self.patch_status(&current, &status).await;
            if !result.as_ref().is_err_and(failure::is_conflict) {
                break;
            }
        }
        result
    }
}
