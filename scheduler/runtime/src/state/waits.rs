//! The assumed pods that wait for their volumes or devices (upstream's PreBind).
//!
//! Such a pod has not started. So a preemption ends its wait instead of deleting it, and it is scheduled again.

use xebec_cached_pod::CachedPod;
use xebec_scheduler_core::VolumeStep;

use super::State;

/// How far an assumed pod is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Waiting,
    /// It keeps its room until its wait has noticed.
    Preempted,
    /// Its binding may be applied at any time.
    Binding,
}

fn uid_of(pod: &CachedPod) -> &str {
    pod.metadata.uid.as_deref().unwrap_or_default()
}

impl State {
    /// Takes the volumes of a pod that was just assumed, before the next pod is tried.
    pub(crate) fn begin_wait(&self, pod: &CachedPod, volumes: &[VolumeStep], node: &str) {
        let mut inner = self.inner.lock();
        inner.snapshot.assume_volumes(uid_of(pod), volumes, node);
        if let Some(phase) = inner.assumed.get_mut(uid_of(pod)) {
            *phase = Phase::Waiting;
        }
    }

    pub(crate) fn nominates_waiting_pods(&self) -> bool {
        self.inner.lock().snapshot.nominates_waiting_pods()
    }

    /// Whether a waiting pod and its node both still exist, and the pod is not preempted.
    pub(crate) fn can_bind(&self, pod: &CachedPod, node: &str) -> bool {
        let inner = self.inner.lock();
        inner.snapshot.node(node).is_some() && inner.assumed.get(uid_of(pod)) == Some(&Phase::Waiting)
    }

    /// Returns false if the pod was preempted first, and must not be bound.
    pub(crate) fn end_wait(&self, pod: &CachedPod) -> bool {
        let mut inner = self.inner.lock();
        let Some(phase) = inner.assumed.get_mut(uid_of(pod)) else { return true };
        if *phase == Phase::Waiting {
            *phase = Phase::Binding;
        }
        *phase == Phase::Binding
    }

    /// Returns false if the victim has to be deleted. One that has left its node since it was chosen does not.
    pub(crate) fn preempt_waiting(&self, uid: &str) -> bool {
        let mut inner = self.inner.lock();
        if inner.snapshot.node_of_pod(uid).is_none() {
            return true;
        }

        let Some(phase) = inner.assumed.get_mut(uid) else { return false };
        if *phase == Phase::Waiting {
            *phase = Phase::Preempted;
        }
        *phase == Phase::Preempted
    }
}
