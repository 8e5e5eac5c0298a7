//! `cargo xtask bench failover`: the store's write gap after its leader fails, for this build beside another one.
//!
//! The builds take turns, with the same seeds and the same runner, so that a change in the machine's load strikes both.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use serde_json::Value;

use crate::build::{self, Need, Profile};

/// A killed process refuses connections; a host without power is silent.
const FAULTS: [&str; 2] = ["kill-leader", "silent-leader"];
/// Eight writers that give a request up soon: one that waits on the dead leader would measure its own timeout.
const LOAD: [&str; 4] = ["--workload=set", "--concurrency=9", "--rate=200", "--request-timeout=200ms"];
/// By which this build's median may exceed the other's.
const RATIO_MAX: f64 = 1.5;
/// A smaller difference is within the noise of a gap that is itself a few dozen milliseconds.
const DIFFERENCE_NEGLIGIBLE: Duration = Duration::from_millis(50);
/// Gaps without which a median says nothing.
const GAPS_MIN: usize = 3;

#[derive(Args)]
pub struct Flags {
    /// The `xebec` to compare with, such as the last release
    #[arg(long, value_name = "BINARY")]
    against: PathBuf,
    /// Runs of each build
    #[arg(long, default_value_t = 3)]
    turns: u32,
    /// Duration of a run; a minute has about three faults of each kind
    #[arg(long, default_value = "2m")]
    time: String,
    /// Directory in which each run's folder is created
    #[arg(long, default_value = "chaos-runs")]
    out: PathBuf,
}

/// Nanoseconds, by fault.
type Gaps = BTreeMap<String, Vec<u64>>;

/// Prints the medians, and fails if one of this build's exceeds [`RATIO_MAX`] times the other's by a difference that matters.
pub fn run(flags: &Flags) -> Result<()> {
    ensure!(flags.against.exists(), "{}: no such file", flags.against.display());
    build::install_missing(Need::Cluster)?;
    let xebec = build::xebec(Profile::Release)?;

    let mut ours = Gaps::new();
    let mut theirs = Gaps::new();
    for seed in 1..=flags.turns {
        for (binary, gaps) in [(&flags.against, &mut theirs), (&xebec, &mut ours)] {
            eprintln!("turn {seed} of {}: {}", flags.turns, binary.display());
            add_gaps(gaps, &chaos_run(&xebec, binary, seed, flags)?);
        }
    }

    println!("machine: {}", xebec_machine::describe());
    println!("\n| median write gap | this build | {} | ratio |\n|---|---|---|---|", flags.against.display());
    let mut slower = Vec::new();
    for fault in FAULTS {
        let (our_median, our_count) = median(&ours, fault)?;
        let (their_median, their_count) = median(&theirs, fault)?;
        let ratio = our_median.div_duration_f64(their_median);

        println!("| {fault} | {our_median:.0?} of {our_count} | {their_median:.0?} of {their_count} | {ratio:.2} |");
        if ratio > RATIO_MAX && our_median > their_median + DIFFERENCE_NEGLIGIBLE {
            slower.push(fault);
        }
    }

    ensure!(slower.is_empty(), "the gap after {} is over {RATIO_MAX} times the other build's", slower.join(" and "));
    Ok(())
}

/// The content of a run's `verdicts.json`.
fn chaos_run(runner: &Path, binary: &Path, seed: u32, flags: &Flags) -> Result<Value> {
    let mut command = Command::new(runner);
    command.args(["chaos", "--time", &flags.time, "--seed", &seed.to_string(), "--faults", &FAULTS.join(",")]);
    // Each fault is a sample, so none needs to outlast the bound.
    command.arg("--fault-duration=4s");
    let output = command.args(LOAD).arg("--binary").arg(binary).arg("--out").arg(&flags.out).output()?;

    let printed = String::from_utf8_lossy(&output.stdout);
    ensure!(output.status.success(), "the run failed:\n{printed}{}", String::from_utf8_lossy(&output.stderr));

    let report = printed.lines().find_map(|line| line.strip_prefix("report: ")).context("the run names no report")?;
    let path = Path::new(report).with_file_name("verdicts.json");
    Ok(serde_json::from_slice(&fs::read(&path).with_context(|| format!("failed to read {}", path.display()))?)?)
}

fn add_gaps(gaps: &mut Gaps, results: &Value) {
    for figure in results["figures"].as_array().into_iter().flatten().filter(|figure| figure["figure"] == "write-gap") {
        let values = figure["values"].as_array().into_iter().flatten().filter_map(Value::as_u64);
        gaps.entry(figure["fault"].as_str().unwrap_or_default().to_owned()).or_default().extend(values);
    }
}

/// The median, and the number of gaps.
fn median(gaps: &Gaps, fault: &str) -> Result<(Duration, usize)> {
    let mut values = gaps.get(fault).cloned().unwrap_or_default();
    ensure!(values.len() >= GAPS_MIN, "{fault} occurred only {} times: raise --time or --turns", values.len());

    values.sort_unstable();
    let middle = u64::midpoint(values[(values.len() - 1) / 2], values[values.len() / 2]);
    Ok((Duration::from_nanos(middle), values.len()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_median_is_of_the_write_gaps_of_all_turns() {
        let turn = |values: &[u64]| {
            json!({"figures": [
                {"figure": "write-gap", "fault": "kill-leader", "values": values},
                {"figure": "read-gap", "fault": "kill-leader", "values": [1000]},
            ]})
        };
        let mut gaps = Gaps::new();

        add_gaps(&mut gaps, &turn(&[10, 90]));
        median(&gaps, "kill-leader").expect_err("two gaps are too few");

        add_gaps(&mut gaps, &turn(&[20, 40]));
        assert_eq!(median(&gaps, "kill-leader").unwrap(), (Duration::from_nanos(30), 4));
    }
}
