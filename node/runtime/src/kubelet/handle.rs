//! What the rest of the kubelet has of a pod's worker.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use tokio::sync::{Notify, watch};
use xebec_node_core::termination::Termination;

use super::PodUpdate;

/// A worker, seen from outside.
pub(super) struct Handle {
    pub(super) updates: watch::Sender<PodUpdate>,
    pub(super) wake: Arc<Notify>,
    pub(super) status: Arc<ArcSwapOption<PodStatus>>,
    pub(super) termination: watch::Sender<Option<Termination>>,
    pub(super) finished: watch::Receiver<bool>,
    pub(super) status_written: watch::Receiver<bool>,
    pub(super) _stop: tokio_util::sync::DropGuard,
}

impl Handle {
    pub(super) fn send(&self, update: PodUpdate) {
        self.updates.send_replace(update);
    }

    pub(super) fn is_gone(&self) -> bool {
        self.updates.borrow().gone
    }

    /// Orders the pod to end, and returns whether it has.
    pub(super) fn terminate(&self, termination: Termination) -> watch::Receiver<bool> {
        self.termination.send_replace(Some(termination));
        self.wake();
        self.finished.clone()
    }

    pub(super) fn is_terminated(&self) -> bool {
        self.termination.borrow().is_some()
    }

    pub(super) fn status_written(&self) -> impl Future<Output = ()> + use<> {
        let mut written = self.status_written.clone();
        async move { drop(written.wait_for(|is_written| *is_written).await) }
    }

    pub(super) fn wake(&self) {
        self.wake.notify_one();
    }

    /// As [`Self::pod`], but of the status only the phase and whether it has started are sure to be current. That nearly
    /// always spares the copy.
    pub(super) fn pod_for_admission(&self) -> Arc<Pod> {
        let pod = self.updates.borrow().pod.clone();
        let own = self.status.load_full();
        let summary = |status: &PodStatus| (status.phase.clone(), status.start_time.is_some());
        if own.is_none_or(|own| Some(summary(&own)) == pod.status.as_ref().map(summary)) { pod } else { self.pod() }
    }

    /// The pod, with the status this kubelet last computed.
    pub(super) fn pod(&self) -> Arc<Pod> {
        let pod = self.updates.borrow().pod.clone();
        match self.status.load_full() {
            Some(status) => Arc::new(Pod { status: Some((*status).clone()), ..(*pod).clone() }),
            None => pod,
        }
    }
}
