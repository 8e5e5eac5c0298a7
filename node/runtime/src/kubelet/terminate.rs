//! The pods that the kubelet ends because of the node's state.

use std::sync::Arc;

use futures::future::join_all;
use k8s_openapi::api::core::v1::Pod;
use xebec_node_core::{pod, shutdown::Schedule, termination::Termination};

use super::{Handle, Kubelet};
use crate::node_state::NodeState;

impl Kubelet {
    /// The node's state, and its changes.
    pub fn node_state(&self) -> tokio::sync::watch::Receiver<NodeState> {
        self.node_state.subscribe()
    }

    /// The pods that run or are about to, and that have no order to end.
    pub(super) fn active_pods(&self) -> Vec<Arc<Pod>> {
        let workers = self.workers.lock();
        workers
            .values()
            .filter(|handle| !handle.is_terminated())
            .map(|handle| self.allocated(handle.pod()))
            .filter(|pod| !pod::has_ended(pod))
            .collect()
    }

    /// Orders a pod to end. The future is ready when its containers have stopped and its volumes are gone.
    pub(super) fn terminate(&self, uid: &str, termination: Termination) -> impl Future<Output = ()> + use<> {
        let finished = self.workers.lock().get(uid).map(|handle| handle.terminate(termination));
        async move {
            if let Some(mut finished) = finished {
                // An error means that the worker is gone, and so is its pod.
                finished.wait_for(|is_finished| *is_finished).await.ok();
            }
        }
    }

    /// Rejects new pods from now on, and stops the running ones: the highest priorities last. Returns within the
    /// schedule's total.
    pub async fn shut_down_in_stages(&self, schedule: &Schedule) {
        self.node_state.update(|state| state.is_shutting_down = true);
        for (priority, time) in schedule.stages() {
            let pods = self.active_pods();
            let group = pods.iter().filter(|pod| schedule.stage_of(pod) == Some(priority));
            let stopped = join_all(group.map(|pod| self.terminate(pod::uid(pod), Termination::shutdown(time))));
            if tokio::time::timeout(time, stopped).await.is_err() {
                tracing::warn!(priority, "pods have not stopped within the shutdown grace period");
            }
        }
        self.statuses_written(super::report::FLUSH_MAX).await;
    }

    /// Waits until the API server has every pod's status, which the machine's power-off would otherwise lose.
    async fn statuses_written(&self, limit: std::time::Duration) {
        let pending: Vec<_> = self.workers.lock().values().map(Handle::status_written).collect();
        if tokio::time::timeout(limit, join_all(pending)).await.is_err() {
            tracing::warn!("failed to report the status of all pods before the shutdown");
        }
    }
}
