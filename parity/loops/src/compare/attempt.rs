//! One run of a scenario on both sides.
//!
//! The reference side runs first. The stock side then gets time after each step to reach the same state, and must stay there.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    fmt::Write as _,
    fs,
    ops::Range,
    path::PathBuf,
    time::Duration,
};

use anyhow::{Context, Result};
use serde_json::value::RawValue;
use tokio::{
    sync::Semaphore,
    time::{self, Instant},
};

use super::{Flags, names::Usage};
use crate::{
    api::Api,
    driver::Driver,
    history,
    scenario::{Family, Scenario, Step},
    selection::run_child,
    snapshot::{Difference, Snapshot},
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the stock side must be quiet in the reference's state. Its Job controller collects events for a second.
const CONFIRMATION: Duration = Duration::from_millis(1300);
/// The same for autoscalers, which take two periods to scale down, and for volumes, which wait for a resync.
const SLOW_CONFIRMATION: Duration = Duration::from_millis(2500);
/// How long the stock side may be quiet in another state before its controllers are woken.
const RESYNC_AFTER: Duration = Duration::from_secs(3);
/// After this long a step is compared even if the writes go on.
const STEP_MAX: Duration = Duration::from_secs(180);

/// The first step after which the sides differ.
pub struct Divergence {
    pub step: usize,
    pub differences: Vec<Difference>,
    /// The file with both sides' writes.
    pub log: PathBuf,
}

impl Divergence {
    fn write_log(&self, step: &Step, reference: &Recording, stock: &Driver) -> Result<()> {
        let mut text = format!("step {}: {step}\n", self.step);
        for Difference { path, left, right } in &self.differences {
            writeln!(text, "{path}: reference {left}, stock {right}")?;
        }
        writeln!(text, "# reference\n{}\n# stock\n{}", reference.log, history::describe(&stock.history))?;

        fs::write(&self.log, text).with_context(|| format!("failed to write {}", self.log.display()))
    }
}

pub enum Attempt {
    Equal,
    /// Equal after every step, but only with another timing of our side.
    Raced(Divergence),
    Different(Divergence),
}

impl Attempt {
    pub fn difference(self) -> Option<Divergence> {
        match self {
            Self::Different(divergence) => Some(divergence),
            Self::Equal | Self::Raced(_) => None,
        }
    }
}

/// Snapshots stay text until their step, since hundreds of scenarios run at once.
struct Recording {
    snapshots: Vec<Box<RawValue>>,
    names: BTreeSet<String>,
    log: String,
}

impl Recording {
    fn snapshot(&self, index: usize) -> Result<Snapshot> {
        Ok(serde_json::from_str(self.snapshots[index].get())?)
    }
}

pub struct Attempts<'a> {
    api: Api,
    flags: &'a Flags,
    started: Cell<usize>,
    running: Semaphore,
    /// One at a time, so that the stock programs keep a CPU.
    recording: Semaphore,
    /// The names of the reference side and of the stock side, in the runs that were equal to their end.
    pub names: RefCell<[Usage; 2]>,
}

/// How long the stock side may be quiet before its state counts as final.
fn patience(driver: &Driver, step: &Step) -> Duration {
    let namespace = driver.objects.get("Namespace", &driver.namespace);
    let mut nodes = driver.objects.of("Pod").filter_map(|pod| pod["spec"]["nodeName"].as_str());
    let lacks_a_node = nodes.any(|node| driver.objects.get("Node", node).is_none());

    Duration::from_secs(match step {
        // Pods of a deleted node are collected after up to a minute, and a namespace waits 5 s after each event.
        _ if lacks_a_node => 85,
        _ if namespace.is_some_and(|namespace| crate::driver::is_deleting(namespace)) => 25,
        // Only the failures of a lost node's pods have real times, from which a Job's back-off counts.
        Step::Heartbeats { sent: false, .. } if driver.objects.of("Job").next().is_some() => 170,
        Step::Heartbeats { sent: false, .. } => 30,
        _ => 10,
    })
}

impl<'a> Attempts<'a> {
    pub fn new(api: Api, flags: &'a Flags) -> Self {
        Self {
            api,
            flags,
            started: Cell::new(0),
            running: Semaphore::new(flags.at_once.into()),
            recording: Semaphore::new(1),
            names: RefCell::default(),
        }
    }

    fn driver(&self) -> Driver {
        self.started.set(self.started.get() + 1);
        Driver::new(&self.api, self.started.get())
    }

    /// Our side runs with the first of the `timings`, and with the others if the stock side resolves a race differently.
    pub async fn run(&self, scenario: &Scenario, timings: Range<u64>) -> Result<Attempt> {
        let _running = self.running.acquire().await?;
        let (mut reference, mut other_timings) = if self.flags.stock_twice {
            (self.record_stock(scenario).await?, Range::default())
        } else {
            (self.record_ours(scenario, timings.start).await?, timings.start + 1..timings.end)
        };

        let mut driver = self.driver();
        let is_slow = matches!(Family::of(scenario.seed), Family::Autoscaler | Family::Volumes);
        let confirmation = if is_slow { SLOW_CONFIRMATION } else { CONFIRMATION };
        let mut attempt = Attempt::Equal;
        for (index, (number, step)) in scenario.steps(&driver.namespace).into_iter().enumerate() {
            let confirmation = if driver.apply(number, &step)? { confirmation } else { Duration::ZERO };
            let patience = patience(&driver, &step);
            let differences = follow(&mut driver, &reference.snapshot(index)?, confirmation, patience).await;
            if differences.is_empty() {
                continue;
            }

            let log = self.flags.logs.join(format!("{}-{}.log", scenario.seed, driver.namespace));
            let divergence = Divergence { step: number, differences, log };
            divergence.write_log(&step, &reference, &driver)?;

            let earlier = &reference.snapshots[..index];
            match self.reproduce(scenario, &mut other_timings, earlier, &driver.snapshot()).await? {
                Some(recording) => reference = recording,
                None => return Ok(Attempt::Different(divergence)),
            }
            attempt = Attempt::Raced(divergence);
        }

        let [ours, stock] = &mut *self.names.borrow_mut();
        ours.add(scenario.seed, &reference.names);
        stock.add(scenario.seed, &driver.used_names());
        Ok(attempt)
    }

    /// A run of ours that passes through all the `earlier` states, and then reaches `last`.
    async fn reproduce(
        &self,
        scenario: &Scenario,
        timings: &mut Range<u64>,
        earlier: &[Box<RawValue>],
        last: &Snapshot,
    ) -> Result<Option<Recording>> {
        for timing in timings {
            let recording = self.record_ours(scenario, timing).await?;
            let begins_alike = earlier.iter().zip(&recording.snapshots).all(|(left, right)| left.get() == right.get());
            if begins_alike && recording.snapshot(earlier.len())?.differences(last).is_empty() {
                return Ok(Some(recording));
            }
        }
        Ok(None)
    }

    async fn record_ours(&self, scenario: &Scenario, timing: u64) -> Result<Recording> {
        let _recording = self.recording.acquire().await?;
        let mut arguments = scenario.flags();
        arguments.push(format!("--timing={timing}"));
        arguments.extend(self.flags.bug.flag());

        let output = run_child("record", &arguments).await?;
        let (snapshots, names) = serde_json::from_slice(&output.stdout)?;
        Ok(Recording { snapshots, names, log: String::from_utf8(output.stderr)? })
    }

    async fn record_stock(&self, scenario: &Scenario) -> Result<Recording> {
        let mut driver = self.driver();
        let mut snapshots = Vec::new();
        for (number, step) in scenario.steps(&driver.namespace) {
            let started = Instant::now();
            if driver.apply(number, &step)? {
                let patience = patience(&driver, &step);
                wait_until_quiet(&mut driver, started, patience - RESYNC_AFTER * 2).await;
                driver.resync();
                wait_until_quiet(&mut driver, Instant::now(), RESYNC_AFTER).await;
            }
            snapshots.push(serde_json::value::to_raw_value(&driver.snapshot())?);
        }
        Ok(Recording { snapshots, names: driver.used_names(), log: history::describe(&driver.history) })
    }
}

async fn wait_until_quiet(driver: &mut Driver, started: Instant, quiet: Duration) {
    while driver.quiet_since(started).elapsed() < quiet && started.elapsed() < STEP_MAX {
        time::sleep(POLL_INTERVAL).await;
        driver.refresh();
    }
}

async fn follow(
    driver: &mut Driver,
    expected: &Snapshot,
    confirmation: Duration,
    patience: Duration,
) -> Vec<Difference> {
    let started = Instant::now();
    loop {
        wait_until_quiet(driver, started, confirmation).await;
        let differences = expected.differences(&driver.snapshot());
        if differences.is_empty() || started.elapsed() > STEP_MAX {
            return differences;
        }

        let mut is_resynced = false;
        while !driver.refresh() {
            let quiet = driver.quiet_since(started).elapsed();
            if quiet > patience {
                return differences;
            }
            if quiet > RESYNC_AFTER && !std::mem::replace(&mut is_resynced, true) {
                driver.resync();
            }
            time::sleep(POLL_INTERVAL).await;
        }
    }
}
