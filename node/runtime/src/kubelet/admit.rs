//! Node admission: rejects a pod that cannot run here, once, before anything is created for it.

use k8s_openapi::api::core::v1::{Node, Pod, PodStatus};
use xebec_client::ObjectKey;
use xebec_node_core::{
    actual::Actual,
    admit, eviction, pod, resize,
    security::Rejection,
    termination::{self, Termination},
};

use super::Kubelet;

impl Kubelet {
    /// Decides about a pod that is new here. What the runtime knows already, or what has ended, was decided about before.
    pub(super) async fn admit(&self, pod: &Pod, actual: &Actual) -> Option<Rejection> {
        let name = &self.parts.settings.node_name;
        let cached = self.options.nodes.as_ref().and_then(|nodes| nodes.get(&ObjectKey::cluster(name)));
        let rejection = self.admit_on(pod, actual, cached.as_deref())?;
        // A rejection is final, and the scheduler may have seen a newer Node than the cache has.
        let Some(client) = self.parts.client.clone().filter(|_| cached.is_some()) else { return Some(rejection) };
        self.admit_on(pod, actual, kube::Api::<Node>::all(client).get(name).await.ok().as_ref())
    }

    fn admit_on(&self, pod: &Pod, actual: &Actual, node: Option<&Node>) -> Option<Rejection> {
        let is_new = actual.sandboxes.is_empty()
            && actual.containers.is_empty()
            && pod.metadata.deletion_timestamp.is_none()
            && !matches!(pod::phase(pod), "Succeeded" | "Failed");
        // One at a time: two pods that want the same port must not both reject, nor both take it.
        let mut admitted = self.admitted.lock();
        if is_new {
            if let Err(Rejection { reason, message }) = self.options.security.admit(pod) {
                return Some(Rejection { reason, message: format!("Pod was rejected: {message}") });
            }
            // A pod with a start time was admitted before the agent restarted.
            let has_started = |pod: &Pod| pod.status.as_ref().is_some_and(|status| status.start_time.is_some());
            let state = self.node_state.borrow().clone();
            if state.is_shutting_down {
                return Some(termination::shutdown_rejection());
            }
            if let Some(rejection) = eviction::rejection(pod, &state.pressure).filter(|_| !has_started(pod)) {
                return Some(rejection);
            }
            let others: Vec<_> =
                self.workers.lock().values().map(|each| (each.pod_for_admission(), each.is_gone())).collect();
            let running = others.iter().map(|(other, _)| &**other).filter(|other: &&Pod| {
                admitted.contains(pod::uid(other)) && !matches!(pod::phase(other), "Succeeded" | "Failed")
            });
            if let Some(admit::Refusal { reason, message }) = admit::refusal(pod, running) {
                return Some(Rejection { reason, message: message.to_owned() });
            }
            if let Some(node) = node.filter(|_| !has_started(pod)) {
                // The scheduler no longer counts a pod whose object is gone.
                let present = others.iter().filter(|(_, is_gone)| !is_gone).map(|(other, _)| &**other);
                let counts =
                    |other: &&Pod| (admitted.contains(pod::uid(other)) || has_started(other)) && !pod::has_ended(other);
                let others: Vec<&Pod> = present.filter(counts).collect();
                if let Some(rejection) = admit::misfit(pod, node, &others) {
                    let fits = |kept: &[&Pod]| admit::misfit(pod, node, kept).is_none();
                    let victims = termination::preemption_victims(&others, fits).filter(|_| pod::is_critical(pod));
                    let Some(victims) = victims else { return Some(rejection) };
                    // The order is given at once; the critical pod does not wait for their grace periods.
                    victims
                        .into_iter()
                        .for_each(|victim| drop(self.terminate(pod::uid(victim), Termination::preemption())));
                }
            }
        }
        admitted.insert(pod::uid(pod).to_owned());
        None
    }
}

impl Kubelet {
    /// Refuses to give a running pod resources that the node does not have.
    pub(super) fn refuse_resize(&self, pod: &Pod) -> Option<resize::Refusal> {
        let others = self.pods();
        let running = others.iter().map(AsRef::as_ref).filter(|other: &&Pod| {
            pod::uid(other) != pod::uid(pod) && !matches!(pod::phase(other), "Succeeded" | "Failed")
        });
        let settings = &self.parts.settings;
        resize::refusal(pod, running, [settings.cpu_milli, settings.memory_bytes])
    }
}

/// The status of a rejected pod.
pub(super) fn refused(pod: &Pod, refusal: &Rejection) -> PodStatus {
    PodStatus {
        phase: Some("Failed".to_owned()),
        reason: Some(refusal.reason.to_owned()),
        message: Some(refusal.message.to_owned()),
        ..pod.status.clone().unwrap_or_default()
    }
}
