//! Runs the detection of each bug, and prints a table.

use std::time::Instant;

use anyhow::{Result, bail, ensure};

use super::{
    build,
    detection::{Detector, Found, simulate},
    table::{CASES, CLEAN, CLEAN_QUICK, Case, System},
};
use crate::build::{Need, Profile, install_missing, xebec};

/// Which runs to make.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    /// The short chaos runs. The simulations have a test of their own.
    Quick,
    /// Every run and every simulation.
    All,
}

/// Shows that the bugs are found: prints the table for the docs. `only` names a single bug.
///
/// # Errors
/// A bug is not detected, or a run without a bug fails.
pub fn run(extent: Extent, only: Option<&str>) -> Result<()> {
    install_missing(Need::Build)?;

    let wanted = |case: &&Case| match only {
        Some(name) => case.bug == name,
        None => extent == Extent::All || case.is_quick,
    };
    let chosen: Vec<&Case> = CASES.iter().filter(wanted).collect();
    let names = CASES.map(|case| case.bug).join(", ");
    ensure!(!chosen.is_empty(), "unknown bug; the bugs are {names}");
    let detector = Detector::new(xebec(Profile::Dev)?, build::mutable()?, extent == Extent::All);

    // Control runs: a violation proves a detection only if there is none without a bug.
    if only.is_none() {
        for clean in if extent == Extent::All { &CLEAN[..] } else { &CLEAN_QUICK[..] } {
            let found = timed(&format!("no bug, {}", clean.workloads), || detector.run(None, clean, 1))?;
            ensure!(found.is_none(), "without any bug, {} is violated", found.map_or(String::new(), |found| found.by));
        }
    }

    let mut lines = Vec::new();
    let mut missed = Vec::new();
    for case in &chosen {
        let found = timed(case.bug, || detector.find(case))?;
        if found.is_none() {
            missed.push(case.bug);
        }
        lines.push(line(case, found.as_ref()));
    }

    if extent == Extent::All {
        let simulator = build::simulator()?;
        for (case, line) in chosen.iter().zip(&mut lines) {
            let work = || simulate(&simulator, case.bug);
            let simulated = case.is_simulated.then(|| timed(case.bug, work));
            *line += &format!(" {} |", simulated.transpose()?.unwrap_or_default());
        }
    }

    let more = if extent == Extent::All { [" simulator: seeds, seconds |", "---|"] } else { ["", ""] };
    println!("| bug | workloads | faults | violated | seconds until its history shows it |{}", more[0]);
    println!("|---|---|---|---|---|{}", more[1]);
    for line in &lines {
        println!("{line}");
    }

    if !missed.is_empty() {
        bail!("not detected: {}", missed.join(", "));
    }
    Ok(())
}

/// Runs `work`, and prints how long it took.
fn timed<T>(what: &str, work: impl FnOnce() -> Result<T>) -> Result<T> {
    eprint!("{what}: ");
    let begun = Instant::now();
    let done = work();
    eprintln!("{:.0} s in all", begun.elapsed().as_secs_f64());
    done
}

/// A row of the table, up to what simulations say.
fn line(case: &Case, found: Option<&Found>) -> String {
    let Case { bug, about, run, .. } = case;
    let on = if run.system == System::Plane { "control plane: " } else { "" };
    let (by, seconds) = match found {
        Some(found) => (found.by.as_str(), format!("{:.1}", found.seconds)),
        None => ("NOT FOUND", String::new()),
    };
    format!("| `{bug}`: {about} | {on}{} | {} | {by} | {seconds} |", run.workloads, run.faults)
}
