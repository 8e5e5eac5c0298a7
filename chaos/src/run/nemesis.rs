//! The nemesis: injects and heals faults according to the schedule.

use std::{fmt, time::Duration};

use anyhow::{Context as _, Result};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use xebec_chaos_core::history::{Event, Fault, FaultPhase};

use super::{progress::Line, schedule::ScheduledFault};
use crate::faults::{ClusterState, FaultAction, FaultTarget, Injection};

/// After the last fault is healed, clients go on for so long.
const RECOVERY: Duration = Duration::from_secs(5);
/// Between a flapping link's changes.
const FLAP: Duration = Duration::from_millis(500);
/// Duration of the first phase of a two-phase fault.
const TURN: Duration = Duration::from_millis(1_000);
/// How often the progress line is renewed.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// Runs the schedule, then a recovery period. Every fault is healed before it returns.
pub(super) async fn inject_faults(
    time: Duration,
    turns: Vec<ScheduledFault>,
    target: &FaultTarget<'_>,
    state: impl Fn() -> ClusterState,
    stop: &CancellationToken,
) -> Result<()> {
    let start = Instant::now();
    let line = Line::new(time);
    let mut nemesis = Nemesis { start, end: start + time, target, stop, line, broken: Vec::new(), done: 0 };
    let mut outcome = nemesis.run_schedule(turns, state).await;

    // After a failure, heal what is still active at once.
    while let Some(broken) = nemesis.broken.pop() {
        outcome = outcome.and(nemesis.heal(broken).await);
    }
    outcome?;

    nemesis.wait(nemesis.end).await?;
    if !stop.is_cancelled() {
        tokio::time::sleep(RECOVERY).await;
    }
    nemesis.line.end();
    Ok(())
}

struct Nemesis<'run> {
    start: Instant,
    end: Instant,
    target: &'run FaultTarget<'run>,
    stop: &'run CancellationToken,
    line: Line,
    /// The active faults, innermost last.
    broken: Vec<ActiveFault>,
    done: usize,
}

/// An active fault.
struct ActiveFault {
    turn: ScheduledFault,
    action: Injection,
    /// When it is due to be healed.
    until: Instant,
    /// Time and count of the phase changes of a flapping or two-phase fault.
    changed: Instant,
    changes: u32,
}

impl Nemesis<'_> {
    async fn run_schedule(&mut self, turns: Vec<ScheduledFault>, state: impl Fn() -> ClusterState) -> Result<()> {
        // A slow fault delays the later ones, so that each lasts its full time.
        let mut late = Duration::ZERO;
        for turn in turns {
            while self.broken.last().is_some_and(|latest| latest.turn.end() <= turn.begin) {
                late = self.finish_innermost().await?;
            }

            let due = turn.begin;
            let begin = self.start + due + late;
            if begin + turn.hold > self.end || !self.wait(begin).await? {
                break;
            }

            self.begin(turn, state()).await?;
            late = self.since(due);
        }

        while !self.broken.is_empty() {
            self.finish_innermost().await?;
        }
        Ok(())
    }

    async fn begin(&mut self, mut turn: ScheduledFault, state: ClusterState) -> Result<()> {
        let action = turn.fault.plan(state, &mut turn.rng);
        let now = Instant::now();
        let mut broken = ActiveFault { turn, action, until: now, changed: now, changes: 0 };
        self.mark(&broken, FaultPhase::Begin);
        let injected = broken.action.inject(self.target).await.with_context(|| format!("fault {broken}"));
        broken.changed = Instant::now();
        broken.until = broken.changed + broken.turn.hold;
        // Also after a failure: it may be partly injected.
        self.broken.push(broken);
        injected
    }

    /// Waits for the innermost fault to end and heals it; returns the delay against the schedule.
    async fn finish_innermost(&mut self) -> Result<Duration> {
        let Some(latest) = self.broken.last() else { return Ok(Duration::ZERO) };
        let until = latest.until;
        let due = latest.turn.end();
        self.wait(until).await?;

        if let Some(latest) = self.broken.pop() {
            self.heal(latest).await?;
        }
        Ok(self.since(due))
    }

    async fn heal(&mut self, mut broken: ActiveFault) -> Result<()> {
        broken.action.heal(self.target).await.with_context(|| format!("fault {broken}"))?;
        // A fault that could not be healed gets no end mark, so that what follows is not counted against the system.
        self.mark(&broken, FaultPhase::End);
        self.done += 1;
        Ok(())
    }

    fn mark(&self, broken: &ActiveFault, phase: FaultPhase) {
        let time = self.target.recorder.now();
        let id = broken.turn.id;
        let name = broken.turn.name();
        let detail = broken.action.to_string();
        self.target.recorder.record(&Event::Fault(Fault { time, id, name, phase, detail }));
    }

    /// Time since a moment of the schedule.
    fn since(&self, due: Duration) -> Duration {
        Instant::now().saturating_duration_since(self.start + due)
    }

    /// Waits until a moment; false if the run was stopped meanwhile.
    async fn wait(&mut self, until: Instant) -> Result<bool> {
        while Instant::now() < until {
            let told: Vec<_> = self.broken.iter().map(ToString::to_string).collect();
            self.line.tell(self.target.recorder, &told.join(", "), self.done);
            for broken in &mut self.broken {
                broken.advance(self.target).await.with_context(|| format!("fault {broken}"))?;
            }
            tokio::select! {
                () = tokio::time::sleep_until(until.min(Instant::now() + PROGRESS_INTERVAL)) => {}
                () = self.stop.cancelled() => return Ok(false),
            }
        }
        Ok(true)
    }
}

impl ActiveFault {
    /// Advances a flapping, two-phase or gray fault when it is due.
    async fn advance(&mut self, target: &FaultTarget<'_>) -> Result<()> {
        let action = match &mut self.action {
            Injection::Action(action) => action,
            Injection::Gray(gray) => return gray.advance(target.hosts()?),
            _ => return Ok(()),
        };
        let pause = match action {
            FaultAction::Flap(_) => FLAP,
            FaultAction::Turn(..) if self.changes == 0 => TURN,
            _ => return Ok(()),
        };
        if self.changed.elapsed() < pause {
            return Ok(());
        }
        self.changed = Instant::now();
        self.changes += 1;
        match action {
            FaultAction::Flap(_) if self.changes.is_multiple_of(2) => action.inject(target.hosts()?).await,
            FaultAction::Flap(_) => action.heal(target.hosts()?).await,
            _ => action.turn(target.hosts()?),
        }
    }
}

impl fmt::Display for ActiveFault {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", self.turn.name(), self.action)
    }
}
