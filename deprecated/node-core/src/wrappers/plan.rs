//! What to do next for one pod.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container as Spec, Pod};

pub use live::plan::{Action, Cause, History, Intent, KillReason, deadline};
use live::{
    actual::{Actual, Container},
    backoff::Backoff,
    probe::Kind,
    resize,
};

/// Former name of [`WorkerState`].
#[deprecated(note = "renamed to `WorkerState`")]
pub type Knowledge = WorkerState;

/// The pod's desired state, and the current time.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
#[derive(Debug, Clone, Copy)]
pub struct Desired<'a> {
    /// The pod, static or from the API server.
    pub pod: &'a Pod,
    /// Where it is headed; see [`intent`].
    pub intent: Intent,
    /// Passed in, so that planning reads no clock.
    pub now: Timestamp,
}

/// The agent's in-memory state of a pod, which is empty after a restart.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
#[derive(Debug, Clone, Default)]
pub struct WorkerState {
    /// Restart back-off, by container name.
    pub backoff: Backoff,
    /// Why a container could not be started, by name: `(reason, message)`, such as `ErrImagePull`.
    pub waiting: BTreeMap<String, (String, String)>,
    /// Verdicts of probes, by container id and kind.
    pub verdicts: BTreeMap<(String, Kind), bool>,
    /// Resources of containers that were changed while they ran, by their id; see [`resize::text`].
    pub resized: BTreeMap<String, String>,
    /// Why the pod's resize is pending.
    pub resize_refused: Option<resize::Refusal>,
}

impl WorkerState {
    /// Whether the container counts as started: its startup probe held, or it has none.
    pub fn started(&self, spec: &Spec, id: &str) -> bool {
        self.complete(History::default()).started(spec, id)
    }

    /// Whether the container counts as ready.
    pub fn ready(&self, spec: &Spec, id: &str) -> bool {
        self.complete(History::default()).ready(spec, id)
    }

    /// Whether the spec has another image or other resources than the container had. That ends its back-off.
    pub fn is_outdated(&self, spec: &Spec, found: &Container) -> bool {
        self.complete(History::default()).is_outdated(&Pod::default(), spec, found)
    }

    pub(super) fn complete(&self, history: History) -> live::plan::WorkerState {
        let Self { backoff, waiting, verdicts, resized, resize_refused } = self.clone();
        live::plan::WorkerState { backoff, waiting, verdicts, resized, resize_refused, history, ..Default::default() }
    }
}

/// [`intent_after`] an empty history.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
pub fn intent(pod: &Pod, actual: &Actual, now: Timestamp) -> Intent {
    intent_after(&History::default(), pod, actual, now)
}

/// Where the pod is headed. Terminal phases never come back (`pkg/kubelet/status`).
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
pub fn intent_after(history: &History, pod: &Pod, actual: &Actual, now: Timestamp) -> Intent {
    live::plan::intent(pod, actual, &WorkerState::default().complete(history.clone()), now)
}

/// [`plan_after`] a history in which each sandbox that is not ready was stopped.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
pub fn plan(desired: &Desired<'_>, actual: &Actual, worker_state: &WorkerState) -> Vec<Action> {
    let mut history = History::default();
    history.stopped_sandboxes = actual.sandboxes.iter().map(|sandbox| sandbox.id.clone()).collect();
    plan_after(&history, desired, actual, worker_state)
}

/// What to do next; empty when the pod is as desired.
#[deprecated(note = "internal to Xebec's node agent, which uses a successor")]
pub fn plan_after(
    history: &History,
    desired: &Desired<'_>,
    actual: &Actual,
    worker_state: &WorkerState,
) -> Vec<Action> {
    let Desired { pod, intent, now } = *desired;
    live::plan::plan(&live::plan::Desired { pod, intent, now }, actual, &worker_state.complete(history.clone()))
}
