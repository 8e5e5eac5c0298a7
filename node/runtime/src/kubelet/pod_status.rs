//! A worker's view of its pod's status: computes it, publishes it, and records the Events that follow from its changes.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{ContainerStatus, Pod, PodStatus},
    apimachinery::pkg::apis::meta::v1::Time,
};
use xebec_client::EventType;
use xebec_node_core::{
    actual::Actual,
    labels,
    plan::Intent,
    pod,
    status::{self, DEADLINE_EXCEEDED, Inputs, RESIZE_IN_PROGRESS},
    status_patch,
    termination::{self, Termination},
};

use super::{
    report::Extras,
    worker::{Step, Worker},
};

impl Worker {
    /// The newest object, with the newest status of our own and the annotations that a pod has only on its node.
    pub(super) fn current_pod(&self) -> Pod {
        let update = self.updates.borrow().clone();
        let mut pod = Pod::clone(&update.pod);
        if update.gone {
            pod.metadata.deletion_timestamp.get_or_insert(Time(self.now()));
        }
        if let Some(own) = self.published.load_full() {
            pod.status =
                Some(status_patch::with_foreign_parts(PodStatus::clone(&own), &pod.status.unwrap_or_default()));
        }

        let annotations = pod.metadata.annotations.get_or_insert_default();
        annotations.entry(labels::CONFIG_SOURCE.into()).or_insert("api".into());
        annotations.insert("kubernetes.io/config.seen".into(), format!("{:.9}", self.first_seen));
        pod
    }

    /// Looks up what is new, and forgets the containers that are gone.
    pub(super) async fn update_details(&mut self, pod: &Pod, actual: &Actual) {
        let handler = self.handler_features(pod).await.unwrap_or_default();
        let runtime = &self.kubelet.settings.runtime;
        let exists = |id: &String| actual.containers.iter().any(|container| container.id == *id);
        self.state.lock().verdicts.retain(|(id, _), _| exists(id));
        self.state.lock().resized.retain(|id, _| exists(id));
        self.state.lock().superseded.retain(exists);
        self.state.lock().history.prune(actual);

        let details = self.details.get_mut();
        details.handler = handler;
        self.kubelet.host.describe(&self.kubelet, pod, details);
        details.secondary_host_ip = self.kubelet.settings.secondary_ip.map(|ip| ip.to_string());

        details.users.retain(|id, _| exists(id));
        for container in &actual.containers {
            if self.features.supplemental_groups_policy
                && !details.users.contains_key(&container.id)
                && let Ok(found) = runtime.container_details(&container.id).await
            {
                details.users.insert(container.id.clone(), found.user);
            }
        }
    }

    pub(super) fn publish_status(&self, pod: &Pod, intent: Intent, actual: &Actual) {
        if is_settled(pod, actual) {
            return;
        }
        let now = Timestamp::from_second(self.now().as_second()).unwrap_or_default();
        let state = self.state.lock().clone();
        let host = self.kubelet.status_host();
        let computed = status::pod_status(&Inputs {
            pod,
            intent,
            actual,
            worker_state: &state,
            details: &self.details.lock(),
            host,
            now,
        });

        if status::is_hollow_restart(pod, &self.details.lock(), &computed) {
            return;
        }
        self.record_changes(pod, &computed);
        self.publish(computed);
    }

    /// Hands a status to the reporter, and to the rest of the kubelet.
    pub(super) fn publish(&self, status: PodStatus) {
        let status = Arc::new(status);
        let update = self.updates.borrow().clone();
        if !update.gone {
            let version = self
                .kubelet
                .node()
                .and_then(|node| Some(node.status.as_ref()?.node_info.as_ref()?.kubelet_version.clone()));
            let extras = Extras { devices: self.details.lock().devices.clone(), version };
            self.reporter.send(status.clone(), extras, &update.pod);
        }
        self.published.store(Some(status));
    }

    /// Keeps readiness current while a step waits for a pull, a hook or a grace period. Never returns.
    pub(super) async fn report_while_busy(&self, step: &Step, was_woken: &mut bool) {
        let mut updates = self.updates.clone();
        let mut verdicts = self.state.lock().verdicts.clone();
        loop {
            tokio::select! {
                () = self.wake.notified() => *was_woken = true,
                Ok(()) = updates.changed() => {}
            }

            let pod = Pod { status: self.current_pod().status, ..Pod::clone(&step.pod) };
            if step.intent != Intent::Run {
                // A failure shows again in the next step.
                if let Ok(actual) = self.kubelet.observe(&pod).await
                    && !actual.is_stopped()
                {
                    self.publish_status(&pod, step.intent, &actual);
                }
                continue;
            }

            // Not observed again: a container counts as running only after its postStart hook.
            let previous = std::mem::replace(&mut verdicts, self.state.lock().verdicts.clone());
            if verdicts != previous {
                self.publish_status(&pod, step.intent, &step.actual);
                self.probes.lock().sync(&pod, &step.actual, step.intent);
            }
        }
    }

    /// Records the order in the pod's status, which makes every later plan end the pod.
    pub(super) fn begin_termination(&self, termination: &Termination) {
        let pod = self.current_pod();
        if !pod::has_ended(&pod) && !termination::is_recorded(&pod) {
            self.kubelet.event(&pod, None, EventType::Warning, termination.reason, termination.message.clone());
            let mut status = pod.status.unwrap_or_default();
            termination.record(&mut status, self.now());
            self.published.store(Some(Arc::new(status)));
        }
    }

    fn record_changes(&self, pod: &Pod, new: &PodStatus) {
        let backs_off = |status: &ContainerStatus| {
            status.state.as_ref().and_then(|state| state.waiting.as_ref()?.reason.as_deref())
                == Some("CrashLoopBackOff")
        };
        for container in [&new.container_statuses, &new.init_container_statuses].into_iter().flatten().flatten() {
            let old =
                pod::container_status(pod, &container.name).filter(|old| old.restart_count == container.restart_count);
            if backs_off(container) && !old.is_some_and(backs_off) {
                self.kubelet.event(
                    pod,
                    Some(&container.name),
                    EventType::Warning,
                    "BackOff",
                    status::back_off_event(pod, &container.name),
                );
            }
        }

        let Some(old) = &pod.status else { return };
        if new.reason != old.reason && new.reason.as_deref() == Some(DEADLINE_EXCEEDED) {
            self.kubelet.event(
                pod,
                None,
                EventType::Normal,
                DEADLINE_EXCEEDED,
                new.message.clone().unwrap_or_default(),
            );
        }

        let is_resizing =
            |status: &PodStatus| status.conditions.iter().flatten().any(|each| each.type_ == RESIZE_IN_PROGRESS);
        if is_resizing(old) && !is_resizing(new) {
            self.details.lock().resize_error = None;
            self.resize_event(pod, "Completed", None);
        }
    }
}

/// Whether the pod has its final status; containers that were removed since must not change that.
fn is_settled(pod: &Pod, actual: &Actual) -> bool {
    let shows_running =
        pod::container_statuses(pod).any(|status| status.state.as_ref().is_some_and(|state| state.running.is_some()));
    pod::has_ended(pod) && actual.is_stopped() && !shows_running
}
