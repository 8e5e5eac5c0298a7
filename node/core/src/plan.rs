//! What to do next for one pod: `plan(desired, actual, worker_state) -> actions`.
//!
//! A plan holds only what can be done now, in order; after it is done the pod is observed again and planned again. The
//! same function serves a new pod, a running one, an agent that restarted, and a pod on its way out, so there is one
//! path through all of them (after `computePodActions` in `pkg/kubelet/kuberuntime`).

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Container as Spec, Pod, ResourceRequirements};

use crate::{
    actual::{Actual, Container, Sandbox, State},
    backoff::Backoff,
    labels::container_hash,
    pod::{self, RestartPolicy},
    probe::Kind,
    resize, restart_all, termination,
};

/// Why a pod ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// Its object is terminating, or deleted.
    Deleted,
    /// It ran longer than `activeDeadlineSeconds`.
    Deadline,
    /// Its containers have succeeded, or failed and will not restart.
    Finished,
}

/// Where a pod is headed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Intent {
    /// It shall run.
    Run,
    /// It shall end, with this grace.
    Terminate {
        /// Why.
        cause: Cause,
        /// Seconds each container gets between the polite signal and the other one.
        grace_seconds: i64,
    },
}

/// The pod's desired state, and the current time.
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
    /// The [applied](crate::pod_level) pod-level resources; `None` until the pod is admitted.
    pub pod_resources: Option<ResourceRequirements>,
    /// Why the pod's resize is pending.
    pub resize_refused: Option<resize::Refusal>,
    /// What the agent has done to the pod.
    pub history: History,
    /// The IDs of the containers from before the last [`restart_all`]. The shell restores them after a restart.
    pub superseded: BTreeSet<String>,
}

impl WorkerState {
    /// Whether the container counts as started: its startup probe held, or it has none.
    pub fn started(&self, spec: &Spec, id: &str) -> bool {
        spec.startup_probe.is_none() || self.verdict(id, Kind::Startup) == Some(true)
    }

    /// Whether the container counts as ready.
    pub fn ready(&self, spec: &Spec, id: &str) -> bool {
        self.started(spec, id) && (spec.readiness_probe.is_none() || self.verdict(id, Kind::Readiness) == Some(true))
    }

    /// Whether the spec has another image or other resources than the container had. That ends its back-off.
    pub fn is_outdated(&self, pod: &Pod, spec: &Spec, found: &Container) -> bool {
        (!found.hash.is_empty() && found.hash != container_hash(spec))
            || resize::step(pod, spec, found, self) != resize::Step::Keep
    }

    pub(crate) fn is_superseded(&self, found: &Container) -> bool {
        self.superseded.contains(&found.id)
    }

    /// Whether a container that has exited starts again in its sandbox.
    pub(crate) fn restarts(&self, pod: &Pod, spec: &Spec, exited: &Container) -> bool {
        let has_completed = exited.exit_code == 0 && pod::runs_to_completion(pod, spec);
        self.is_superseded(exited)
            || self.history.restarts_due.contains(&exited.id)
            || (!has_completed && pod::restarts(pod, spec, exited.exit_code))
    }

    /// Whether the next start of a container that has exited is subject to its back-off.
    pub(crate) fn backs_off(&self, pod: &Pod, spec: &Spec, exited: &Container) -> bool {
        let has_failed = !self.is_superseded(exited) || restart_all::is_asked_by(spec, exited.exit_code);
        has_failed && !self.is_outdated(pod, spec, exited)
    }

    fn verdict(&self, id: &str, kind: Kind) -> Option<bool> {
        self.verdicts.get(&(id.to_owned(), kind)).copied()
    }

    fn failed_probe(&self, id: &str) -> Option<Kind> {
        [Kind::Liveness, Kind::Startup].into_iter().find(|kind| self.verdict(id, *kind) == Some(false))
    }
}

/// What the agent has done to a pod that the runtime's state does not show. It is empty after a restart.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct History {
    /// The IDs of the containers that were killed to be restarted, whatever their exit code.
    pub restarts_due: BTreeSet<String>,
    /// The sandboxes that were stopped. One that has died looks the same, but still has its address and host ports.
    pub stopped_sandboxes: BTreeSet<String>,
}

impl History {
    /// Forgets what the runtime no longer has.
    pub fn prune(&mut self, actual: &Actual) {
        self.restarts_due.retain(|id| actual.containers.iter().any(|container| container.id == *id));
        self.stopped_sandboxes.retain(|id| actual.sandboxes.iter().any(|sandbox| sandbox.id == *id));
    }

    fn stops(&self, sandboxes: &[Sandbox]) -> Vec<Action> {
        let unstopped =
            sandboxes.iter().filter(|sandbox| sandbox.ready || !self.stopped_sandboxes.contains(&sandbox.id));
        unstopped.map(|sandbox| Action::StopSandbox { id: sandbox.id.clone() }).collect()
    }
}

/// Why a container is killed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KillReason {
    /// The pod ends.
    PodEnds,
    /// Its sandbox is gone or stale, or is initialized again.
    SandboxGone,
    /// A probe failed.
    Probe(Kind),
    /// Its specification changed.
    SpecChanged,
    /// It gets other resources, and does not take them while it runs.
    Resized,
}

impl KillReason {
    /// Whether the container starts again even if it exits with 0 on the signal.
    pub fn restarts(&self, pod: &Pod, spec: &Spec) -> bool {
        match self {
            Self::PodEnds => false,
            // As upstream, which decides only after the new initialization, and then by the exit code.
            Self::SandboxGone if !pod::init_containers(pod).is_empty() => false,
            Self::SandboxGone | Self::Probe(_) => pod::container_restart_policy(pod, spec) != RestartPolicy::Never,
            Self::SpecChanged | Self::Resized => true,
        }
    }
}

/// One thing to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Make a sandbox.
    CreateSandbox {
        /// Its attempt number.
        attempt: u32,
    },
    /// Take a sandbox's processes and network down.
    StopSandbox {
        /// Which.
        id: String,
    },
    /// Remove a stopped sandbox.
    RemoveSandbox {
        /// Which.
        id: String,
    },
    /// Pull the image, make the container and start it.
    StartContainer {
        /// Name in the pod.
        name: String,
        /// How often it was started before.
        restart_count: u32,
        /// Whether this counts as a restart for back-off.
        after_failure: bool,
    },
    /// Run preStop, then stop the container. Kills of one plan run side by side.
    KillContainer {
        /// Which.
        id: String,
        /// Name in the pod.
        name: String,
        /// Seconds of grace.
        grace_seconds: i64,
        /// Why.
        reason: KillReason,
    },
    /// Resize a running container in place.
    ResizeContainer {
        /// Which.
        id: String,
        /// Name in the pod.
        name: String,
    },
    /// Remove an exited container.
    RemoveContainer {
        /// Which.
        id: String,
    },
    /// Nothing of the pod is left in the runtime: write the last status, take volumes away, let the object go.
    Finish,
    /// Plan again at this time at the latest.
    WakeAt(Timestamp),
}

/// Dead containers of one name that are kept, the newest excepted (upstream's `MaxPerPodContainer`).
const DEAD_KEPT: usize = 1;

/// Grace of a pod that is evicted: it is using up a resource that the node needs.
const EVICTION_GRACE_SECONDS: i64 = 1;

/// Where the pod is headed. Terminal phases never come back (`pkg/kubelet/status`).
pub fn intent(pod: &Pod, actual: &Actual, worker_state: &WorkerState, now: Timestamp) -> Intent {
    let grace = pod::grace_seconds(pod);
    if pod.metadata.deletion_timestamp.is_some() {
        let grace_seconds = pod.metadata.deletion_grace_period_seconds.unwrap_or(grace);
        return Intent::Terminate { cause: Cause::Deleted, grace_seconds };
    }

    let reason = pod.status.as_ref().and_then(|status| status.reason.as_deref());
    if pod::has_ended(pod) {
        let cause = if reason == Some("DeadlineExceeded") { Cause::Deadline } else { Cause::Finished };
        return Intent::Terminate { cause, grace_seconds: grace };
    }

    if termination::is_recorded(pod) {
        let grace_seconds = if pod::is_evicted(pod) { EVICTION_GRACE_SECONDS.min(grace) } else { grace };
        return Intent::Terminate { cause: Cause::Finished, grace_seconds };
    }

    if deadline(pod).is_some_and(|deadline| now >= deadline) {
        return Intent::Terminate { cause: Cause::Deadline, grace_seconds: grace };
    }
    if is_finished(worker_state, pod, actual) || has_lost_its_only_sandbox(pod, actual) {
        return Intent::Terminate { cause: Cause::Finished, grace_seconds: grace };
    }
    Intent::Run
}

/// When `activeDeadlineSeconds` runs out.
pub fn deadline(pod: &Pod) -> Option<Timestamp> {
    let seconds = pod::spec(pod).active_deadline_seconds?;
    let start = pod.status.as_ref()?.start_time.as_ref()?;
    start.0.checked_add(SignedDuration::from_secs(seconds)).ok()
}

/// Whether every container has ended for good, or an init container has failed for good.
fn is_finished(worker_state: &WorkerState, pod: &Pod, actual: &Actual) -> bool {
    let final_code = |spec: &Spec| {
        let found = actual.newest(&spec.name)?;
        (found.state == State::Exited && !worker_state.restarts(pod, spec, found)).then_some(found.exit_code)
    };
    let regular = &pod::spec(pod).containers;
    pod::init_containers(pod).iter().filter_map(final_code).any(|code| code != 0)
        || (!regular.is_empty() && regular.iter().all(|spec| final_code(spec).is_some()))
}

/// A pod that never restarts gets no second sandbox, in which its init containers would run again.
fn has_lost_its_only_sandbox(pod: &Pod, actual: &Actual) -> bool {
    let never_restarts = |spec: &Spec| {
        pod::container_restart_policy(pod, spec) == RestartPolicy::Never
            && spec.restart_policy_rules.iter().flatten().count() == 0
    };
    usable_sandbox(pod, actual).is_none() && !actual.containers.is_empty() && pod::containers(pod).all(never_restarts)
}

/// What to do next; empty when the pod is as desired.
pub fn plan(desired: &Desired<'_>, actual: &Actual, worker_state: &WorkerState) -> Vec<Action> {
    let history = &worker_state.history;
    if let Intent::Terminate { grace_seconds, cause } = desired.intent {
        return terminate(history, desired.pod, actual, grace_seconds, cause);
    }
    let mut actions = match usable_sandbox(desired.pod, actual) {
        Some(sandbox) => Run { desired, actual, worker_state, sandbox, actions: Vec::new() }.plan(),
        None => renew_sandbox(history, desired.pod, actual),
    };
    actions.extend(deadline(desired.pod).map(Action::WakeAt));
    actions
}

fn usable_sandbox<'a>(pod: &Pod, actual: &'a Actual) -> Option<&'a Sandbox> {
    actual.sandbox().filter(|sandbox| pod::host_network(pod) || !sandbox.ips.is_empty())
}

fn renew_sandbox(history: &History, pod: &Pod, actual: &Actual) -> Vec<Action> {
    let kills = next_kills(pod, actual, pod::grace_seconds(pod), &KillReason::SandboxGone);
    if !kills.is_empty() {
        return kills;
    }
    let attempt = actual.sandboxes.iter().map(|sandbox| sandbox.attempt.saturating_add(1)).max().unwrap_or(0);
    [history.stops(&actual.sandboxes), vec![Action::CreateSandbox { attempt }]].concat()
}

/// The containers whose turn it is when all stop. Sidecars come last, one at a time and in reverse order, since each may depend
/// on those before it (KEP-753).
fn next_kills(pod: &Pod, actual: &Actual, grace_seconds: i64, reason: &KillReason) -> Vec<Action> {
    let turn = |container: &Container| {
        pod::init_containers(pod).iter().rev().position(|spec| spec.name == container.name && pod::is_sidecar(spec))
    };
    let first = actual.alive().map(turn).min().flatten();
    let next = actual.alive().filter(|container| turn(container) == first || grace_seconds <= 0);
    next.map(|container| kill(container, grace_seconds, reason.clone())).collect()
}

/// Ends a pod: its containers, then the sandbox, last of all the records.
fn terminate(history: &History, pod: &Pod, actual: &Actual, grace_seconds: i64, cause: Cause) -> Vec<Action> {
    let kills = next_kills(pod, actual, grace_seconds, &KillReason::PodEnds);
    if !kills.is_empty() {
        return kills;
    }
    let stops = history.stops(&actual.sandboxes);
    if !stops.is_empty() {
        return stops;
    }

    // The containers of a pod that ended by itself stay, for `kubectl logs`, until its object goes.
    let mut actions = vec![Action::Finish];
    if cause == Cause::Deleted || pod::is_evicted(pod) {
        actions.extend(actual.containers.iter().map(|found| Action::RemoveContainer { id: found.id.clone() }));
        actions.extend(actual.sandboxes.iter().map(|found| Action::RemoveSandbox { id: found.id.clone() }));
    }
    actions
}

fn kill(container: &Container, grace_seconds: i64, reason: KillReason) -> Action {
    Action::KillContainer { id: container.id.clone(), name: container.name.clone(), grace_seconds, reason }
}

/// Whether the walk over containers may go on to the next one.
#[derive(PartialEq, Eq)]
enum Gate {
    Open,
    Closed,
}

struct Run<'a> {
    desired: &'a Desired<'a>,
    actual: &'a Actual,
    worker_state: &'a WorkerState,
    sandbox: &'a Sandbox,
    actions: Vec<Action>,
}

impl Run<'_> {
    fn plan(mut self) -> Vec<Action> {
        let superseded = self.actual.alive().filter(|found| self.worker_state.is_superseded(found));
        let kills: Vec<Action> = superseded.map(|found| kill(found, 0, KillReason::SandboxGone)).collect();
        if !kills.is_empty() {
            return kills;
        }

        let pod = self.desired.pod;
        let spec = pod::spec(pod);
        // A main container in this sandbox means that initialization was over, whatever was collected since.
        let initialized = spec.containers.iter().any(|main| self.current(&main.name).is_some());

        // Ephemeral containers do not wait for the pod's initialization.
        for ephemeral in pod::ephemeral_containers(pod) {
            if self.actual.newest(&ephemeral.name).is_none() {
                self.start(&ephemeral, 0, None);
            }
        }

        let mut gate = Gate::Open;
        for init in pod::init_containers(pod) {
            gate = if pod::is_sidecar(init) {
                self.sidecar(init)
            } else if initialized {
                Gate::Open
            } else {
                self.init(init)
            };
            if gate == Gate::Closed && !initialized {
                break;
            }
        }

        if gate == Gate::Open || initialized {
            for main in &spec.containers {
                self.keep_running(main);
            }
        }

        self.actions.extend(self.worker_state.history.stops(&self.actual.sandboxes[1..]));
        self.collect_garbage();
        self.actions
    }

    fn current(&self, name: &str) -> Option<&Container> {
        self.actual.newest_in(name, &self.sandbox.id).filter(|found| !self.worker_state.is_superseded(found))
    }

    fn init(&mut self, spec: &Spec) -> Gate {
        match self.current(&spec.name) {
            Some(found) if found.state == State::Exited && found.exit_code == 0 => Gate::Open,
            // It is never killed, even if its image has changed: an exit with 0 on the signal would count as success.
            Some(found) if found.state == State::Running => {
                if resize::step(self.desired.pod, spec, found, self.worker_state) == resize::Step::Update {
                    let action = Action::ResizeContainer { id: found.id.clone(), name: found.name.clone() };
                    self.actions.push(action);
                }
                Gate::Closed
            }
            _ => {
                self.keep_running(spec);
                Gate::Closed
            }
        }
    }

    fn sidecar(&mut self, spec: &Spec) -> Gate {
        self.keep_running(spec);
        let started = self
            .current(&spec.name)
            .is_some_and(|found| found.state == State::Running && self.worker_state.started(spec, &found.id));
        if started { Gate::Open } else { Gate::Closed }
    }

    fn keep_running(&mut self, spec: &Spec) {
        let Some(newest) = self.actual.newest(&spec.name) else {
            return self.start(spec, 0, None);
        };

        let here = newest.sandbox_id == self.sandbox.id;
        match newest.state {
            State::Running | State::Unknown if !here => {
                let action = kill(newest, pod::grace_seconds(self.desired.pod), KillReason::SandboxGone);
                self.actions.push(action);
            }
            State::Unknown => {
                let action = kill(newest, pod::grace_seconds(self.desired.pod), KillReason::SpecChanged);
                self.actions.push(action);
            }
            State::Running => self.check_running(spec, &newest.clone()),
            // A crash between making and starting it; nothing ran, so it is no restart.
            State::Created => {
                let id = newest.id.clone();
                let count = newest.restart_count;
                // Some runtimes leave a container whose start failed in this state.
                if let Some((until, _)) =
                    self.worker_state.backoff.wait(&spec.name, newest.created_at, self.desired.now)
                {
                    return self.actions.push(Action::WakeAt(until));
                }

                self.actions.push(Action::RemoveContainer { id });
                self.start(spec, count, None);
            }
            State::Exited => {
                let pod = self.desired.pod;
                // A new sandbox is initialized again.
                if self.worker_state.restarts(pod, spec, newest) || (!here && pod::runs_to_completion(pod, spec)) {
                    let ended_at = newest.finished_at.unwrap_or(newest.created_at);
                    let backs_off = self.worker_state.backs_off(pod, spec, newest);
                    self.start(spec, newest.restart_count.saturating_add(1), backs_off.then_some(ended_at));
                }
            }
        }
    }

    fn check_running(&mut self, spec: &Spec, found: &Container) {
        let pod = self.desired.pod;
        if let Some(kind) = self.worker_state.failed_probe(&found.id) {
            let own = kind.of(spec).and_then(|probe| probe.termination_grace_period_seconds);
            self.actions.push(kill(found, own.unwrap_or_else(|| pod::grace_seconds(pod)), KillReason::Probe(kind)));
        } else if !found.hash.is_empty() && found.hash != container_hash(spec) {
            self.actions.push(kill(found, pod::grace_seconds(pod), KillReason::SpecChanged));
        } else if self.worker_state.resize_refused.is_none() {
            match resize::step(pod, spec, found, self.worker_state) {
                resize::Step::Keep => {}
                resize::Step::Update => {
                    self.actions.push(Action::ResizeContainer { id: found.id.clone(), name: found.name.clone() });
                }
                resize::Step::Restart => {
                    self.actions.push(kill(found, pod::grace_seconds(pod), KillReason::Resized));
                }
            }
        }
    }

    fn start(&mut self, spec: &Spec, restart_count: u32, ended_at: Option<Timestamp>) {
        if let Some(ended_at) = ended_at
            && let Some((until, _)) = self.worker_state.backoff.wait(&spec.name, ended_at, self.desired.now)
        {
            return self.actions.push(Action::WakeAt(until));
        }
        let name = spec.name.clone();
        self.actions.push(Action::StartContainer { name, restart_count, after_failure: ended_at.is_some() });
    }

    /// Removes all but the last two exited instances of a container, and unreferenced sandboxes.
    fn collect_garbage(&mut self) {
        let mut seen: BTreeMap<&str, usize> = BTreeMap::new();
        let mut kept_in = vec![self.sandbox.id.as_str()];
        for container in &self.actual.containers {
            let earlier = seen.entry(&container.name).or_default();
            if *earlier > DEAD_KEPT && container.state == State::Exited {
                self.actions.push(Action::RemoveContainer { id: container.id.clone() });
            } else {
                kept_in.push(&container.sandbox_id);
            }
            *earlier += 1;
        }

        for sandbox in self.actual.sandboxes.iter().filter(|sandbox| !sandbox.ready) {
            if !kept_in.contains(&sandbox.id.as_str()) {
                self.actions.push(Action::RemoveSandbox { id: sandbox.id.clone() });
            }
        }
    }
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
