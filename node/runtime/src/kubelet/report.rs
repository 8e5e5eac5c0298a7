//! The status manager: it holds a pod's status until a master accepts it, so that a pod's worker never blocks.
//!
//! A status is written when it differs from the last one written, not from the stored one: the API server may drop fields.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, PodStatus};
use kube::api::{Api, DeleteParams, Preconditions};
use serde_json::json;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use xebec_client::{error_text::with_causes, failure, panics, patch_pod_status};
use xebec_node_core::{
    device_health::{self, PodHealth},
    final_states, pod,
    status_patch::{self, is_own},
};

/// First and longest pause between attempts to write.
const RETRY_FIRST: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(5);
/// Delay before another writer's change is overwritten. The Node's status must come first: while that is Unknown, its pods would
/// be marked not ready again.
const OVERRULED_PAUSE: Duration = Duration::from_millis(500);

/// How long a shutdown waits for the last statuses to be written.
pub(super) const FLUSH_MAX: Duration = Duration::from_secs(2);

/// What a write depends on besides the typed status.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Extras {
    /// For their messages.
    pub(super) devices: PodHealth,
    /// The cluster's Kubernetes version. After a change, the API server may keep what it has dropped before.
    pub(super) version: Option<String>,
}

#[derive(Clone, Default)]
struct Wanted {
    status: Option<Arc<PodStatus>>,
    extras: Extras,
    /// The pod as last seen in the API server.
    observed: Arc<Pod>,
    delete: bool,
}

pub(super) struct Reporter {
    wanted: watch::Sender<Wanted>,
    /// True while no status waits to be written.
    pub(super) is_idle: watch::Sender<bool>,
}

impl Reporter {
    pub(super) fn spawn(client: Option<kube::Client>, pod: &Pod, stop: CancellationToken) -> Self {
        let (wanted, receiver) = watch::channel(Wanted::default());
        let is_idle = watch::Sender::new(true);

        if let Some(client) = client {
            let stored = Stored::of(pod);
            let writer = Writer {
                is_idle: is_idle.clone(),
                api: Api::namespaced(client, pod::namespace(pod)),
                name: pod::name(pod).to_owned(),
                uid: pod::uid(pod).to_owned(),
                written: Arc::clone(&stored.status),
                written_extras: Extras::default(),
                stored: Some(stored),
            };
            tokio::spawn(async move {
                tokio::select! {
                    () = stop.cancelled() => {}
                    () = writer.run(receiver) => {}
                }
            });
        }

        Self { wanted, is_idle }
    }

    /// Queues this status in place of any pending one, unless the API server has it already.
    pub(super) fn send(&self, status: Arc<PodStatus>, extras: Extras, observed: &Arc<Pod>) {
        self.wanted.send_if_modified(|wanted| {
            let changed = wanted.status.as_ref() != Some(&status)
                || wanted.extras != extras
                || version(&wanted.observed) != version(observed);
            wanted.status = Some(status);
            wanted.extras = extras;
            wanted.observed = Arc::clone(observed);
            if changed && !self.wanted.is_closed() {
                self.is_idle.send_replace(false);
            }
            changed
        });
    }

    /// Has the object deleted after the last status is written; returns when the API server knows.
    pub(super) async fn delete(&self) {
        self.wanted.send_modify(|wanted| wanted.delete = true);
        self.wanted.closed().await;
    }
}

enum Outcome {
    Written,
    Gone,
    Failed(kube::Error),
}

struct Writer {
    is_idle: watch::Sender<bool>,
    api: Api<Pod>,
    name: String,
    uid: String,
    written: Arc<PodStatus>,
    written_extras: Extras,
    /// What patches are made against; `None` after a write whose outcome is unknown.
    stored: Option<Stored>,
}

/// The newest status that the API server is known to have.
struct Stored {
    status: Arc<PodStatus>,
    version: u64,
}

impl Stored {
    fn of(pod: &Pod) -> Self {
        Self { status: Arc::new(pod.status.clone().unwrap_or_default()), version: version(pod) }
    }
}

fn version(pod: &Pod) -> u64 {
    pod.metadata.resource_version.as_ref().and_then(|version| version.parse().ok()).unwrap_or_default()
}

/// Whether a pod's conditions differ from those that its node wrote.
fn contradicts(stored: &PodStatus, written: &PodStatus) -> bool {
    let mut own = stored.conditions.iter().flatten().filter(|condition| is_own(condition));
    let ours = |type_: &str| written.conditions.iter().flatten().find(|condition| condition.type_ == type_);
    own.any(|theirs| ours(&theirs.type_).is_some_and(|ours| ours.status != theirs.status))
}

impl Writer {
    async fn run(mut self, mut wanted: watch::Receiver<Wanted>) {
        let mut pause = RETRY_FIRST;
        loop {
            let next = wanted.borrow_and_update().clone();
            // Boxed, or every idle pod's task would keep the room that a write needs.
            let outcome = Box::pin(panics::catch(crate::restart::COMPONENT, self.write(&next))).await;
            match outcome.unwrap_or_else(|panic| Outcome::Failed(kube::Error::Service(panic.into()))) {
                Outcome::Written if next.delete => return,
                Outcome::Gone => return,
                Outcome::Written => {
                    pause = RETRY_FIRST;
                    self.is_idle.send_replace(wanted.has_changed().is_ok_and(|has_changed| !has_changed));
                    if wanted.changed().await.is_err() {
                        return;
                    }
                }
                Outcome::Failed(error) => {
                    tracing::warn!(
                        pod = self.name,
                        error = with_causes(&error),
                        "failed to update pod status; retrying"
                    );
                    tokio::time::sleep(pause).await;
                    pause = (pause * 2).min(RETRY_MAX);
                }
            }
        }
    }

    /// Returns whether the pod still exists.
    async fn patch(&mut self, wanted: &Arc<PodStatus>, extras: &Extras, observed: &Pod) -> Result<bool, kube::Error> {
        let is_retry = self.stored.is_none();
        let mut stored = match self.stored.take() {
            Some(stored) if stored.version >= version(observed) => stored,
            Some(_) => Stored::of(observed),
            None => match self.api.get(&self.name).await? {
                current if pod::uid(&current) == self.uid => Stored::of(&current),
                _ => return Ok(false),
            },
        };

        // Controllers call the pods of a silent node not ready, and only the node takes that back.
        let is_overruled = contradicts(&stored.status, &self.written);
        if is_overruled {
            tokio::time::sleep(OVERRULED_PAUSE).await;
        }

        // By the stored status, since the API server has not seen those that a newer one has replaced in the queue.
        let status = &final_states::keep(observed, &stored.status, PodStatus::clone(wanted));
        let has_changed = *status != *self.written || *extras != self.written_extras;
        let messages_may_differ = is_retry || *extras != self.written_extras;
        if (is_retry || is_overruled || has_changed)
            && let Some(changes) = device_health::with_messages(
                status_patch::between(&stored.status, status),
                status,
                &extras.devices,
                messages_may_differ,
            )
        {
            let patch = json!({"metadata": {"uid": self.uid}, "status": changes});
            stored = Stored::of(&patch_pod_status(&self.api, &self.name, patch).await?);
        }

        // The three are mostly equal, and then share their memory.
        self.written = if *status == **wanted { Arc::clone(wanted) } else { Arc::new(status.clone()) };
        if stored.status == self.written {
            stored.status = Arc::clone(&self.written);
        }
        self.written_extras = extras.clone();
        self.stored = Some(stored);
        Ok(true)
    }

    async fn write(&mut self, wanted: &Wanted) -> Outcome {
        if let Some(status) = &wanted.status {
            match self.patch(status, &wanted.extras, &wanted.observed).await {
                Ok(true) => {}
                Ok(false) => return Outcome::Gone,
                // The retry reads the pod, and so learns whether another one has its name.
                Err(error) if failure::is_conflict(&error) => return Outcome::Failed(error),
                Err(error) => return classify(error),
            }
        }

        if wanted.delete {
            let preconditions = Some(Preconditions { uid: Some(self.uid.clone()), resource_version: None });
            let params = DeleteParams { grace_period_seconds: Some(0), preconditions, ..Default::default() };
            if let Err(error) = self.api.delete(&self.name, &params).await {
                return classify(error);
            }
        }
        Outcome::Written
    }
}

fn classify(error: kube::Error) -> Outcome {
    // A conflict means that another pod has the name.
    if failure::is_not_found(&error) || failure::is_conflict(&error) { Outcome::Gone } else { Outcome::Failed(error) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake_api::FakeApi;

    #[test]
    fn a_pod_that_others_called_not_ready_is_noticed() {
        let pod = |type_: &str, status: &str| -> PodStatus {
            serde_json::from_value(json!({"conditions": [{"type": type_, "status": status}]})).unwrap()
        };
        let written = pod("Ready", "True");
        assert!(contradicts(&pod("Ready", "False"), &written));
        assert!(!contradicts(&pod("Ready", "True"), &written));
        assert!(!contradicts(&pod("example.com/gate", "False"), &written), "a condition of others");
        assert!(!contradicts(&PodStatus::default(), &written));
    }

    #[tokio::test]
    async fn a_field_that_is_dropped_is_written_again_only_after_a_change_of_the_version() {
        let (api, client) = FakeApi::start();
        let stored = json!({"metadata": {"namespace": "d", "name": "p"}, "status": {"conditions": []}});
        api.lock().objects.insert("/api/v1/namespaces/d/pods/p".into(), stored.clone());
        let pod: Arc<Pod> = Arc::new(serde_json::from_value(stored).unwrap());
        let status: Arc<PodStatus> =
            Arc::new(serde_json::from_value(json!({"allocatedResources": {"cpu": "1"}})).unwrap());
        let reporter = Reporter::spawn(Some(client), &pod, CancellationToken::new());

        for (revision, version, patches) in [("1", "v1.35.0", 1), ("2", "v1.35.0", 1), ("3", "v1.37.0", 2)] {
            let mut observed = Pod::clone(&pod);
            observed.metadata.resource_version = Some(revision.into());
            let extras = Extras { version: Some(version.into()), ..Extras::default() };

            reporter.send(status.clone(), extras, &Arc::new(observed));
            reporter.is_idle.subscribe().wait_for(|is_idle| *is_idle).await.unwrap();
            assert_eq!(api.lock().patches.len(), patches, "at revision {revision}");
        }
    }

    #[tokio::test]
    async fn a_pod_that_is_initialized_again_reports_its_new_address_and_keeps_the_final_state() {
        let (api, client) = FakeApi::start();
        let init = |state: serde_json::Value| json!([{"name": "i", "state": state}]);
        let stored = json!({
            "metadata": {"namespace": "d", "name": "p"},
            "spec": {"restartPolicy": "OnFailure", "initContainers": [{"name": "i"}], "containers": []},
            "status": {"conditions": [], "initContainerStatuses": init(json!({"terminated": {"exitCode": 0}}))},
        });
        api.lock().objects.insert("/api/v1/namespaces/d/pods/p".into(), stored.clone());
        let pod: Arc<Pod> = Arc::new(serde_json::from_value(stored).unwrap());
        let reporter = Reporter::spawn(Some(client), &pod, CancellationToken::new());

        let status = json!({"podIP": "10.0.0.2", "initContainerStatuses": init(json!({"running": {}}))});
        reporter.send(Arc::new(serde_json::from_value(status).unwrap()), Extras::default(), &pod);
        reporter.is_idle.subscribe().wait_for(|is_idle| *is_idle).await.unwrap();

        assert_eq!(api.lock().patches[0]["status"], json!({"podIP": "10.0.0.2"}));
    }
}
