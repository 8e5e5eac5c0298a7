//! Stopping containers: the preStop hook, then the signal, within one grace period.

use std::{collections::HashMap, time::Duration};

use futures::{
    FutureExt as _,
    future::{BoxFuture, Shared, join_all},
};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use xebec_client::EventType;
use xebec_node_core::{
    actual::State,
    plan::{Action, KillReason},
    pod,
};

use super::{
    hooks::Hook,
    worker::{Step, Worker},
};
use crate::runtime::RuntimeError;

/// The shortest grace period, so that a preStop hook always begins.
const GRACE_SECONDS_MIN: i64 = 1;
/// The least time between the signal and the kill (upstream's `minimumGracePeriodInSeconds`).
const AFTER_SIGNAL_MIN: Duration = Duration::from_secs(2);

type RunningHook = Shared<BoxFuture<'static, ()>>;

/// The stops that have begun. They outlast a step: sidecars wait for their turn, and a grace period may be shortened.
#[derive(Default)]
pub(super) struct Stops {
    /// The end of the grace period that all containers share.
    deadline: Option<Instant>,
    /// The preStop hooks, by container ID.
    hooks: HashMap<String, RunningHook>,
}

impl Stops {
    pub(super) fn reset(&mut self) {
        *self = Self::default();
    }

    fn shorten_to(&mut self, deadline: Instant) -> Instant {
        *self.deadline.insert(self.deadline.map_or(deadline, |earlier| earlier.min(deadline)))
    }
}

#[derive(Clone)]
pub(super) struct Kill {
    id: String,
    name: String,
    reason: KillReason,
    deadline: Instant,
}

impl Kill {
    pub(super) fn of(action: &Action) -> Option<Self> {
        let Action::KillContainer { id, name, grace_seconds, reason } = action.clone() else { return None };
        Some(Self { id, name, reason, deadline: deadline_in(grace_seconds) })
    }
}

fn deadline_in(grace_seconds: i64) -> Instant {
    Instant::now() + Duration::from_secs(grace_seconds.clamp(GRACE_SECONDS_MIN, i32::MAX.into()).unsigned_abs())
}

impl Worker {
    /// Kills side by side. If the pod's grace is shortened meanwhile, the next step goes on with what it is then.
    pub(super) async fn kill_all(&self, step: &Step, kills: Vec<Kill>) -> Result<(), RuntimeError> {
        let grace = step.pod.metadata.deletion_grace_period_seconds.unwrap_or(i64::MAX);
        let mut updates = self.updates.clone();
        let shortened =
            updates.wait_for(|update| update.pod.metadata.deletion_grace_period_seconds.is_some_and(|new| new < grace));
        let mut termination = self.termination.clone();

        let kills = self.share_grace_period(step, kills);
        let stops = kills.iter().map(|kill| self.stop(&kill.id, self.begin_kill(step, kill), kill.deadline));
        tokio::select! {
            results = join_all(stops) => results.into_iter().collect(),
            true = async { shortened.await.is_ok() } => Ok(()),
            Ok(()) = termination.changed() => Ok(()),
        }
    }

    /// When a whole sandbox stops, all its hooks begin at once, so that a sidecar drains while it waits for its turn. After the
    /// grace period there are no turns.
    fn share_grace_period(&self, step: &Step, kills: Vec<Kill>) -> Vec<Kill> {
        let is_for_all = |kill: &&Kill| match kill.reason {
            KillReason::SandboxGone => step.actual.sandbox().is_none(),
            _ => kill.reason == KillReason::PodEnds,
        };
        let Some(first) = kills.first().filter(is_for_all) else { return kills };
        let deadline = self.stops.lock().shorten_to(first.deadline);

        let mut due = Vec::new();
        for container in step.actual.alive() {
            let kill =
                Kill { id: container.id.clone(), name: container.name.clone(), reason: first.reason.clone(), deadline };
            drop(self.begin_kill(step, &kill));
            if Instant::now() >= deadline || kills.iter().any(|planned| planned.id == kill.id) {
                due.push(kill);
            }
        }

        // An ephemeral container dies with the container whose processes it shares, so it gets its signal first.
        due.sort_by_key(|kill| pod::container(&step.pod, &kill.name).is_some());
        due
    }

    fn begin_kill(&self, step: &Step, Kill { id, name, reason, deadline }: &Kill) -> RunningHook {
        // A container in an unknown state may have completed, so its exit code decides.
        let is_running = step.actual.containers.iter().any(|each| each.id == *id && each.state == State::Running);
        let restarts =
            is_running && pod::container(&step.pod, name).is_some_and(|spec| reason.restarts(&step.pod, spec));
        if restarts {
            self.state.lock().history.restarts_due.insert(id.clone());
        }

        let then = if restarts { ", will be restarted" } else { "" };
        let message = match reason {
            KillReason::Probe(kind) => format!("Container {name} failed {} probe{then}", kind.name().to_lowercase()),
            KillReason::SpecChanged if is_running => format!("Container {name} definition changed{then}"),
            KillReason::Resized => format!("Container {name} resize requires restart"),
            _ => format!("Stopping container {name}"),
        };
        self.begin_pre_stop(step, name, id, *deadline, message)
    }

    /// Records the Event and starts the hook, once for each container. A restart of all containers runs no hooks (KEP-5532).
    fn begin_pre_stop(&self, step: &Step, name: &str, id: &str, deadline: Instant, message: String) -> RunningHook {
        let is_superseded = self.state.lock().superseded.contains(id);
        let begin = || {
            self.kubelet.event(&step.pod, Some(name), EventType::Normal, "Killing", message);
            let hook = if is_superseded { None } else { Hook::pre_stop(&self.kubelet, step, name, id) };
            let Some(hook) = hook else { return async {}.boxed().shared() };
            // The hook reports its own failure, and the container is stopped all the same.
            let task = tokio::spawn(async move { hook.run(whole_seconds_until(deadline)).await.ok() });
            AbortOnDropHandle::new(task).map(drop).boxed().shared()
        };
        self.stops.lock().hooks.entry(id.to_owned()).or_insert_with(begin).clone()
    }

    async fn stop(&self, id: &str, hook: RunningHook, deadline: Instant) -> Result<(), RuntimeError> {
        tokio::time::timeout_at(deadline, hook).await.ok();
        self.kubelet.settings.runtime.stop_container(id, whole_seconds_until(deadline).max(AFTER_SIGNAL_MIN)).await?;
        self.stops.lock().hooks.remove(id);
        Ok(())
    }

    pub(super) async fn stop_after_failed_hook(&self, step: &Step, name: &str, id: &str) -> Result<(), RuntimeError> {
        let deadline = deadline_in(pod::grace_seconds(&step.pod));
        self.stop(id, self.begin_pre_stop(step, name, id, deadline, "FailedPostStartHook".into()), deadline).await
    }
}

/// Rounded up, since CRI takes whole seconds.
fn whole_seconds_until(deadline: Instant) -> Duration {
    let left = deadline - Instant::now();
    Duration::from_secs(left.as_secs() + u64::from(left.subsec_nanos() > 0))
}
