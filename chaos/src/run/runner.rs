//! The runner: starts the system under test, the clients and the nemesis, then checks the history.

use std::{
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use rand::RngExt as _;
use tokio_util::sync::CancellationToken;
use xebec_chaos_core::{report::summary, verdict::Verdict};

use super::{
    Flags,
    check::{check_folder, results},
    context::Run,
};

/// Runs that may begin within one second with one seed, each in a folder of its own.
const SAME_SECOND_MAX: usize = 16;

/// Does what the flags ask for; prints where the report is.
///
/// # Errors
/// Something was violated or left undecided, or the run could not be made.
pub(super) async fn run(flags: &Flags, stop: &CancellationToken) -> Result<()> {
    if let Some(listing) = flags.listing() {
        print!("{listing}");
        return Ok(());
    }
    if let Some(folder) = &flags.judge {
        return conclude(folder, flags);
    }
    if !flags.summary.is_empty() {
        return summarize(&flags.summary);
    }

    let seed = flags.seed.unwrap_or_else(|| rand::rng().random_range(1..1_000_000_000));
    match flags.runs {
        Some(count) if count > 1 => repeat(flags, seed, count, stop).await,
        _ => run_once(flags, seed, &new_folder(&flags.out, seed)?, stop).await,
    }
}

async fn run_once(flags: &Flags, seed: u64, folder: &Path, stop: &CancellationToken) -> Result<()> {
    let run = Run { flags, seed, folder, stop, pace: flags.pace() };
    let outcome = match flags.plane() {
        Some(choice) => super::plane::execute(&run, &choice).await,
        None => super::store::execute(&run).await,
    };

    // The history is checked even if the run failed.
    let is_recorded = folder.join("history.jsonl").exists();
    let checked = if is_recorded { conclude(folder, flags) } else { Ok(()) };
    outcome.and(checked)
}

/// Runs with consecutive seeds. A failed one does not stop the others, unless it could not even start.
async fn repeat(flags: &Flags, first: u64, count: u32, stop: &CancellationToken) -> Result<()> {
    let mut folders = Vec::new();
    let mut failed = Vec::new();

    for seed in (0..count).map(|number| first.wrapping_add(number.into())) {
        let folder = new_folder(&flags.out, seed)?;
        if let Err(error) = run_once(flags, seed, &folder, stop).await {
            if !folder.join("verdicts.json").exists() {
                return Err(error.context(format!("seed {seed}")));
            }
            println!("seed {seed} failed: {error:#}");
            failed.push(seed.to_string());
        }

        folders.push(folder);
        if stop.is_cancelled() || (flags.until_violated && !failed.is_empty()) {
            break;
        }
    }

    print!("\n{}", summary(&results(&folders)?));
    ensure!(
        failed.is_empty(),
        "{} of {} runs failed, with the seeds {}",
        failed.len(),
        folders.len(),
        failed.join(", ")
    );
    Ok(())
}

/// Checks a run's history and prints the results; fails if a check does.
fn conclude(folder: &Path, flags: &Flags) -> Result<()> {
    let (results, left_out) = check_folder(folder, flags)?;
    for line in left_out {
        println!("{line}");
    }

    let verdicts = &results.verdicts;
    for figure in &results.figures {
        println!("{figure}");
    }
    for verdict in verdicts {
        println!("{verdict}");
    }
    if results.standstill > 0 {
        let longest = Duration::from_nanos(results.standstill);
        println!("the machine stalled for up to {longest:.2?}; the report shows when");
    }
    println!("report: {}", folder.join("report.html").display());

    let failed = verdicts.iter().filter(|verdict| !verdict.passes());
    let failed: Vec<_> = failed.map(why).collect();
    if verdicts.is_empty() {
        bail!("nothing was recorded that could be checked");
    }
    if !failed.is_empty() {
        bail!("checks failed: {}", failed.join("; "));
    }
    Ok(())
}

/// One line about a failed check, for the error message.
fn why(verdict: &Verdict) -> String {
    match verdict.violations.first() {
        Some(first) => format!("{} ({}: {})", verdict.checker, first.anomaly, first.explanation),
        None => format!("{} ({})", verdict.checker, verdict.outcome),
    }
}

/// Prints a summary of several runs; fails if any of their checks did.
fn summarize(folders: &[PathBuf]) -> Result<()> {
    let runs = results(folders)?;
    print!("{}", summary(&runs));
    ensure!(runs.iter().all(|run| run.held() == run.verdicts.len()), "some checks failed");
    Ok(())
}

fn new_folder(out: &Path, seed: u64) -> Result<PathBuf> {
    let out = std::path::absolute(out)?;
    fs::create_dir_all(&out).with_context(|| format!("cannot make {}", out.display()))?;
    let name = format!("{}-{seed}", jiff::Timestamp::now().strftime("%Y%m%d-%H%M%S"));
    let others = (2..=SAME_SECOND_MAX).map(|number| format!("{name}-{number}"));
    for folder in std::iter::once(name.clone()).chain(others).map(|name| out.join(name)) {
        match fs::create_dir(&folder) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            made => return made.map(|()| folder.clone()).with_context(|| format!("cannot make {}", folder.display())),
        }
    }
    bail!("{SAME_SECOND_MAX} runs with seed {seed} began this second in {}: choose another --out", out.display())
}
