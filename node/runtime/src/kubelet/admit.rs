//! Node admission: rejects a pod that cannot run here, once, before anything is created for it.

use std::{collections::HashSet, io, sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::{Node, Pod, PodStatus};
use tokio_util::sync::{CancellationToken, DropGuard};
use xebec_api::typed::enums::PodPhase;
use xebec_client::EventType;
use xebec_node_core::{
    actual::Actual,
    admit, eviction, pod,
    runtime_features::RuntimeFeatures,
    security::{self, Rejection},
    termination::{self, Termination},
};

use super::{Kubelet, worker::Worker};

const PREFIX: &str = "Pod was rejected: ";
/// The longest wait for the pod before, whose worker may be failing.
const TURN_WAIT_MAX: Duration = Duration::from_secs(10);

/// A pod's place in the order of arrival, in which pods are admitted. Dropping it lets the next pod go on.
pub(super) struct Turn {
    previous: Option<CancellationToken>,
    _own: DropGuard,
}

impl Turn {
    pub(super) fn take(kubelet: &Kubelet) -> Self {
        let own = CancellationToken::new();
        Self { previous: kubelet.last_admission.lock().replace(own.clone()), _own: own.drop_guard() }
    }

    pub(super) async fn wait(&self) {
        if let Some(previous) = &self.previous {
            tokio::time::timeout(TURN_WAIT_MAX, previous.cancelled()).await.ok();
        }
    }
}

/// A [`Rejection`] whose reason may name any resource.
struct Denial {
    reason: String,
    message: String,
}

impl From<Rejection> for Denial {
    fn from(Rejection { reason, message }: Rejection) -> Self {
        Self { reason: reason.to_owned(), message }
    }
}

/// The other pods that have resources of the node, with their allocations.
#[derive(Default)]
pub(super) struct Neighbors {
    pub(super) present: Vec<Arc<Pod>>,
    /// Those whose object is gone. The scheduler no longer counts them.
    leaving: Vec<Arc<Pod>>,
}

/// A pod with a start time was admitted before the agent restarted.
pub(super) fn has_started(pod: &Pod) -> bool {
    pod.status.as_ref().is_some_and(|status| status.start_time.is_some())
}

impl Worker {
    /// Fails the pod, or records its allocation. What the runtime knows already, or what is ending, was decided about before.
    pub(super) async fn admit(&mut self, pod: &mut Pod, actual: &Actual) -> io::Result<()> {
        let is_new = *actual == Actual::default() && pod.metadata.deletion_timestamp.is_none() && !pod::has_ended(pod);
        let admission = if is_new { self.kubelet.admit(pod, &self.features).await } else { Ok(Vec::new()) };

        match admission {
            Ok(predecessors) => {
                self.kubelet.admitted.lock().insert(self.uid.clone());
                self.resources.predecessors = predecessors;
                self.restore_allocation(pod, actual)
            }
            Err(Denial { reason, message }) => {
                self.kubelet.event(
                    pod,
                    None,
                    EventType::Warning,
                    &reason,
                    message.trim_start_matches(PREFIX).to_owned(),
                );

                let old = pod.status.take().unwrap_or_default();
                let failed = PodStatus {
                    phase: Some(PodPhase::Failed.to_string()),
                    reason: Some(reason),
                    message: Some(message),
                    ..old
                };
                self.publish(pod.status.insert(failed).clone());
                Ok(())
            }
        }
    }
}

impl Kubelet {
    /// Returns the UIDs of the pods that must stop before this one starts.
    async fn admit(&self, pod: &Pod, features: &RuntimeFeatures) -> Result<Vec<String>, Denial> {
        let prefixed =
            |rejection: Rejection| Rejection { message: format!("{PREFIX}{}", rejection.message), ..rejection };
        security::admit(&self.settings.security, pod, features).map_err(prefixed)?;

        let cached = self.node();
        match (self.admit_on(pod, cached.as_deref()), self.settings.client.clone()) {
            // A rejection is final, and the scheduler may have seen a newer Node than the cache has.
            (Err(_), Some(client)) if cached.is_some() => {
                self.admit_on(pod, kube::Api::<Node>::all(client).get(&self.settings.node_name).await.ok().as_ref())
            }
            (verdict, _) => verdict,
        }
    }

    fn admit_on(&self, pod: &Pod, node: Option<&Node>) -> Result<Vec<String>, Denial> {
        let state = self.node_state.get();
        if state.is_shutting_down {
            return Err(termination::shutdown_rejection().into());
        }
        if !has_started(pod)
            && let Some(rejection) = eviction::rejection(pod, &state.pressure)
        {
            return Err(rejection.into());
        }

        // One at a time: two pods that want the same port must not both reject, nor both take it.
        let mut admitted = self.admitted.lock();
        let neighbors = self.neighbors(pod, &admitted);
        let present: Vec<&Pod> = neighbors.present.iter().map(AsRef::as_ref).collect();
        if let Some(admit::Refusal { reason, message }) = admit::refusal(pod, present.iter().copied()) {
            return Err(Rejection { reason, message: message.to_owned() }.into());
        }

        let mut predecessors: Vec<&Pod> = neighbors.leaving.iter().map(AsRef::as_ref).collect();
        predecessors.retain(|other| admit::refusal(pod, [*other]).is_some());
        if !has_started(pod) {
            let victims = match node {
                Some(node) => victims_for(pod, node, &present)?,
                None => Vec::new(),
            };
            predecessors.extend(victims.iter().copied());
            self.admit_placement(pod, &present, &predecessors)?;

            // Last, so that no pod ends for one that is rejected.
            for victim in victims {
                drop(self.terminate(pod::uid(victim), Termination::preemption()));
            }
        }

        admitted.insert(pod::uid(pod).to_owned());
        Ok(predecessors.into_iter().map(|other| pod::uid(other).to_owned()).collect())
    }

    pub(super) fn neighbors(&self, pod: &Pod, admitted: &HashSet<String>) -> Neighbors {
        let mut neighbors = Neighbors::default();
        for (uid, handle) in self.workers.lock().iter().filter(|(uid, _)| *uid != pod::uid(pod)) {
            let other = handle.pod_for_admission();
            if (admitted.contains(uid) || has_started(&other)) && !pod::has_ended(&other) {
                let list = if handle.is_gone() { &mut neighbors.leaving } else { &mut neighbors.present };
                list.push(self.allocated(other));
            }
        }
        neighbors
    }

    pub(super) fn has_stopped(&self, uid: &str) -> bool {
        self.workers.lock().get(uid).is_none_or(|handle| pod::has_ended(&handle.pod_for_admission()))
    }
}

/// Those of the `others` that must be preempted for a pod to fit. Only a critical pod preempts.
fn victims_for<'a>(pod: &Pod, node: &Node, others: &[&'a Pod]) -> Result<Vec<&'a Pod>, Denial> {
    let Some(rejection) = admit::misfit(pod, node, others) else { return Ok(Vec::new()) };

    let fits = |kept: &[&Pod]| admit::misfit(pod, node, kept).is_none();
    if pod::is_critical(pod)
        && let Some(victims) = termination::preemption_victims(pod, others, fits)
    {
        return Ok(victims);
    }

    Err(match admit::short_resource(pod, node, others) {
        Some((resource, _)) => Denial { reason: format!("OutOf{resource}"), message: rejection.message },
        None => rejection.into(),
    })
}
