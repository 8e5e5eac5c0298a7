//! The status manager: it holds a pod's status until a master accepts it, so that a pod's worker never blocks.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, PodStatus};
use kube::api::{Api, DeleteParams, Patch, PatchParams, Preconditions};
use serde_json::json;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use xebec_client::failure;
use xebec_client::panics;
use xebec_node_core::{
    pod,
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

#[derive(Clone, Default)]
struct Wanted {
    status: Option<PodStatus>,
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
            let writer = Writer {
                is_idle: is_idle.clone(),
                api: Api::namespaced(client, pod::namespace(pod)),
                name: pod::name(pod).to_owned(),
                uid: pod::uid(pod).to_owned(),
                written: pod.status.clone().unwrap_or_default(),
                stored: Some(Stored::of(pod)),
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
    pub(super) fn send(&self, status: PodStatus, observed: &Arc<Pod>) {
        self.wanted.send_if_modified(|wanted| {
            let changed = wanted.status.as_ref() != Some(&status) || version(&wanted.observed) != version(observed);
            wanted.status = Some(status);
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
    written: PodStatus,
    /// What patches are made against; `None` after a write whose outcome is unknown.
    stored: Option<Stored>,
}

/// The newest status that the API server is known to have.
struct Stored {
    status: PodStatus,
    version: u64,
}

impl Stored {
    fn of(pod: &Pod) -> Self {
        Self { status: pod.status.clone().unwrap_or_default(), version: version(pod) }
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
            let outcome = panics::catch(crate::restart::COMPONENT, self.write(&next)).await;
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
                    tracing::warn!(pod = self.name, %error, "failed to update pod status; retrying");
                    tokio::time::sleep(pause).await;
                    pause = (pause * 2).min(RETRY_MAX);
                }
            }
        }
    }

    /// Returns whether the pod still exists.
    async fn patch(&mut self, status: &PodStatus, observed: &Pod) -> Result<bool, kube::Error> {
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
        if (is_retry || is_overruled || *status != self.written)
            && let Some(changes) = status_patch::between(&stored.status, status)
        {
            let patch = Patch::Strategic(json!({"metadata": {"uid": self.uid}, "status": changes}));
            stored = Stored::of(&self.api.patch_status(&self.name, &PatchParams::default(), &patch).await?);
        }

        self.written = status.clone();
        self.stored = Some(stored);
        Ok(true)
    }

    async fn write(&mut self, wanted: &Wanted) -> Outcome {
        if let Some(status) = &wanted.status {
            match self.patch(status, &wanted.observed).await {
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
}
