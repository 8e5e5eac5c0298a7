//! Detection of one injected bug, by chaos runs or by simulation.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::Value;
use xebec_failpoints::VARIABLE;

use super::table::{Case, Run, System};
use crate::build;

/// Chaos seeds that are tried until one finds a bug: most do with the first, but on a busy machine a run has far fewer faults.
const SEEDS: std::ops::RangeInclusive<u64> = 1..=9;
/// Seconds below which the moment of discovery is not narrowed down.
const PRECISION_SECONDS: f64 = 0.5;
/// The first seed of the simulator, and how many are tried until a bug must be found.
const SIMULATED_SEEDS: (u64, u64) = (200, 40);
/// Simulated milliseconds of each.
const SIMULATED_MILLIS: &str = "12000";

/// How a bug was found.
pub struct Found {
    /// The checks that its history violates.
    pub by: String,
    /// After how long.
    pub seconds: f64,
}

/// Chaos runs of one program, which can have bugs.
pub struct Detector {
    /// The `xebec` without bugs, which injects the faults and checks the history.
    runner: PathBuf,
    binary: PathBuf,
    folder: PathBuf,
    /// Whether to search for the shortest prefix of the history that shows the bug.
    is_exact: bool,
}

impl Detector {
    /// Runs of `binary`, driven and checked by `runner`.
    pub fn new(runner: PathBuf, binary: PathBuf, is_exact: bool) -> Self {
        Self { runner, binary, folder: build::root().join("chaos-runs/failpoints"), is_exact }
    }

    /// Tries seeds until a run finds the bug.
    pub fn find(&self, case: &Case) -> Result<Option<Found>> {
        let mut before = 0.0;
        for seed in SEEDS {
            if let Some(found) = self.run(Some(case.bug), &case.run, seed)? {
                return Ok(Some(Found { seconds: before + found.seconds, ..found }));
            }
            before += case.run.seconds as f64;
        }
        Ok(None)
    }

    /// One chaos run; `None` if everything holds.
    pub fn run(&self, bug: Option<&str>, run: &Run, seed: u64) -> Result<Option<Found>> {
        let folder = &self.folder;
        if folder.exists() {
            fs::remove_dir_all(folder).with_context(|| format!("cannot remove {}", folder.display()))?;
        }

        // The processes under test inherit the variable from the run.
        let mut command = Command::new(&self.runner);
        command.arg("chaos").arg("--binary").arg(&self.binary).arg("--out").arg(folder).arg("--until-violated");
        command.args(["--time", &format!("{}s", run.seconds), "--seed", &seed.to_string()]);
        // Many short faults find more than a few that outlast the bound.
        command.args(["--workload", run.workloads, "--faults", run.faults, "--fault-duration=4s"]);
        command.args((run.system == System::Plane).then_some("--hollow"));
        command.args((run.system == System::StoreOfFive).then_some("--members=5"));
        command.envs(bug.map(|bug| (VARIABLE, bug)));
        let output = command.output().context("cannot start a chaos run")?;

        let Some(run_dir) = fs::read_dir(folder).ok().and_then(|mut runs| runs.next()) else {
            bail!("the chaos run left nothing: {}", String::from_utf8_lossy(&output.stderr));
        };
        let run_dir = run_dir?.path();
        let violated = match violated(&run_dir) {
            Ok(violated) => violated,
            Err(error) => bail!("{error:#}: {}", String::from_utf8_lossy(&output.stderr)),
        };
        if violated.is_empty() {
            ensure!(output.status.success(), "the chaos run failed: {}", String::from_utf8_lossy(&output.stderr));
            return Ok(None);
        }

        let lines = read(&run_dir)?;
        let seconds = if self.is_exact { self.narrow_down(&run_dir, &lines)? } else { end(&lines) };
        Ok(Some(Found { by: violated.join(", "), seconds }))
    }

    /// The length in seconds of the shortest prefix of a failed run's history that still fails.
    fn narrow_down(&self, run: &Path, lines: &[(f64, String)]) -> Result<f64> {
        let mut low = 0.0;
        let mut high = end(lines);
        let part = run.join("part");

        while high - low > PRECISION_SECONDS {
            let middle = f64::midpoint(low, high);
            fs::create_dir_all(&part)?;
            let kept: Vec<&str> = lines.iter().filter(|(at, _)| *at <= middle).map(|(_, line)| line.as_str()).collect();
            fs::write(part.join("history.jsonl"), kept.join("\n") + "\n")?;

            let output = Command::new(&self.runner).args(["chaos", "--check"]).arg(&part).output()?;
            if output.status.success() || violated(&part)?.is_empty() {
                low = middle;
            } else {
                high = middle;
            }
        }
        Ok(high)
    }
}

/// The checks that a checked run violates.
fn violated(run: &Path) -> Result<Vec<String>> {
    let path = run.join("verdicts.json");
    let text = fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
    let results: Value = serde_json::from_str(&text)?;
    let verdicts = results["verdicts"].as_array().context("verdicts are a list")?;
    let bad = verdicts.iter().filter(|verdict| verdict["outcome"] == "violated");
    let names = bad.filter_map(|verdict| Some(verdict["checker"].as_str()?.to_owned()));
    let mut names: Vec<String> = names.collect();
    names.dedup();
    Ok(names)
}

/// The lines of a run's history, and when each was written; the header comes first.
fn read(run: &Path) -> Result<Vec<(f64, String)>> {
    let text = fs::read_to_string(run.join("history.jsonl")).context("cannot read the history")?;
    Ok(text.lines().map(|line| (seconds_of(line), line.to_owned())).collect())
}

fn seconds_of(line: &str) -> f64 {
    let event: Value = serde_json::from_str(line).unwrap_or_default();
    event["time"].as_f64().unwrap_or(0.0) / Duration::from_secs(1).as_nanos() as f64
}

fn end(lines: &[(f64, String)]) -> f64 {
    lines.iter().map(|(at, _)| *at).fold(0.0, f64::max)
}

/// Simulates until the bug is found: how many seeds, and how many seconds.
pub fn simulate(simulator: &Path, bug: &str) -> Result<String> {
    let (first, count) = SIMULATED_SEEDS;
    let begun = Instant::now();

    let mut command = Command::new(simulator);
    command.args(["--seeds", &count.to_string(), "--seed", &first.to_string(), "--steps", SIMULATED_MILLIS]);
    let output = command.args(["--failpoint", bug]).output().context("cannot simulate")?;

    let text = String::from_utf8_lossy(&output.stdout);
    let found = text.lines().find(|line| line.starts_with("seed "));
    let promise = text.lines().find_map(|line| line.strip_prefix("violated: ")?.split(':').next());
    match found.and_then(|line| line.split(' ').nth(1)?.parse::<u64>().ok()) {
        Some(seed) => {
            let seeds = seed + 1 - first;
            let seconds = begun.elapsed().as_secs_f64();
            Ok(format!("{seeds}, {seconds:.0}: {}", promise.unwrap_or("a seed ended early")))
        }
        None => bail!("{bug} is not found in simulations: {text}"),
    }
}
