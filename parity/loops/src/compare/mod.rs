//! `compare`: the same scenarios under our control loops and under the stock ones.

mod attempt;
mod names;
mod stock;

use std::{fs, path::PathBuf, sync::Arc};

use anyhow::{Context, Result, bail, ensure};
use futures::future::{join_all, try_join_all};

use crate::{
    api::Clock,
    driver,
    injected_bug::InjectedBug,
    scenario::{Family, SETUP_STEPS, Scenario},
    selection::Selection,
};
use attempt::{Attempt, Attempts, Divergence};

/// Differences that are printed for one scenario.
const SHOWN_DIFFERENCES_MAX: usize = 8;
const SHRINK_ROUNDS_MAX: usize = 3;
/// Timings of our side for each run of the stock side, which takes hundreds of times as long.
const TIMINGS_PER_ATTEMPT: u64 = 16;

#[derive(clap::Args)]
pub struct Flags {
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    bug: InjectedBug,
    /// Directory of the stock kube-controller-manager and kube-scheduler
    #[arg(long)]
    kubernetes: PathBuf,
    /// Directory for the stock programs' logs, and for the writes of each run that differs
    #[arg(long)]
    logs: PathBuf,
    /// Compare the stock programs with themselves, which tests the comparison
    #[arg(long, conflicts_with = "failpoint")]
    stock_twice: bool,
    /// Runs of a scenario that must all differ before it fails; controllers race, so one run proves nothing
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=100))]
    attempts: u64,
    /// Number of scenarios that run at once
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u16).range(1..))]
    at_once: u16,
    /// Print a difference without shrinking its scenario
    #[arg(long)]
    no_shrink: bool,
}

#[derive(PartialEq)]
enum Outcome {
    Equal,
    EqualWhenRepeated,
    Different,
}

pub async fn run(flags: &Flags) -> Result<()> {
    let scenarios = flags.selection.scenarios(false)?;
    fs::create_dir_all(&flags.logs).with_context(|| format!("failed to create {}", flags.logs.display()))?;
    let release =
        flags.selection.emulated_version.context("--emulated-version is required: all seeds share one API server")?;
    let api = driver::start_cluster(release, Clock::Logical, stock::HEARTBEAT_PERIOD, flags.selection.obstacles)?;
    let attempts = Attempts::new(Arc::clone(&api), flags);

    let comparisons = scenarios.iter().map(async |scenario| {
        compare(flags, &attempts, scenario).await.unwrap_or_else(|error| {
            println!("--seed={} ({:?}) failed: {error:#}", scenario.seed, Family::of(scenario.seed));
            Outcome::Different
        })
    });
    let outcomes = tokio::select! {
        failed = stock::run(api, release, &flags.kubernetes, &flags.logs) => return failed,
        _ = tokio::signal::ctrl_c() => bail!("interrupted"),
        outcomes = join_all(comparisons) => outcomes,
    };

    let [equal, repeated, different] = [Outcome::Equal, Outcome::EqualWhenRepeated, Outcome::Different]
        .map(|wanted| outcomes.iter().filter(|outcome| **outcome == wanted).count());
    println!("{} scenarios: {equal} equal, {repeated} equal in a repeated run, {different} different", outcomes.len());

    let [ours, stock] = &*attempts.names.borrow();
    let lacking = [("ours", ours.lacking_in(stock)), ("stock", stock.lacking_in(ours))];
    for (side, names) in &lacking {
        for name in names {
            println!("only {side}: {name}");
        }
    }

    ensure!(different == 0 && lacking.iter().all(|(_, names)| names.is_empty()), "the sides differ");
    Ok(())
}

async fn compare(flags: &Flags, attempts: &Attempts<'_>, scenario: &Scenario) -> Result<Outcome> {
    let run = |attempt| attempts.run(scenario, attempt * TIMINGS_PER_ATTEMPT..(attempt + 1) * TIMINGS_PER_ATTEMPT);
    let report_race = |race: &Divergence| {
        println!("--seed={} has a race at step {}: {}", scenario.seed, race.step, race.differences[0].path);
        Outcome::EqualWhenRepeated
    };

    let first = match run(0).await? {
        Attempt::Equal => return Ok(Outcome::Equal),
        Attempt::Raced(race) => return Ok(report_race(&race)),
        Attempt::Different(divergence) => divergence,
    };

    let repeated = try_join_all((1..flags.attempts).map(run)).await?;
    let Some(repeated) = repeated.into_iter().map(Attempt::difference).collect::<Option<Vec<_>>>() else {
        return Ok(report_race(&first));
    };

    // A run that ended earlier than another met a race.
    let latest = repeated.into_iter().fold(first, |a, b| std::cmp::max_by_key(a, b, |found| found.step));
    if flags.no_shrink {
        print(flags, scenario, &latest);
    } else {
        let (shrunk, divergence) = shrink(attempts, scenario.clone(), latest).await?;
        print(flags, &shrunk, &divergence);
    }
    Ok(Outcome::Different)
}

fn step_numbers(scenario: &Scenario) -> impl Iterator<Item = usize> + use<> {
    scenario.steps("NS").into_iter().skip(SETUP_STEPS).map(|(number, _)| number)
}

/// Leaves out steps while the sides still differ. A run takes a minute, so each round tries all its candidates at once.
async fn shrink(
    attempts: &Attempts<'_>,
    mut scenario: Scenario,
    mut found: Divergence,
) -> Result<(Scenario, Divergence)> {
    for _ in 0..SHRINK_ROUNDS_MAX {
        let (earlier, later): (Vec<_>, Vec<_>) = step_numbers(&scenario).partition(|number| *number < found.step);
        scenario.without.extend(later.into_iter().filter(|number| *number > found.step));

        let differs_without = async |steps: &[usize]| {
            let candidate = Scenario { without: [&scenario.without, steps].concat(), ..scenario.clone() };
            let divergence = attempts.run(&candidate, 0..1).await?.difference();
            anyhow::Ok(
                divergence.filter(|divergence| divergence.step == found.step).map(|divergence| (candidate, divergence)),
            )
        };
        let singly = try_join_all(earlier.chunks(1).map(&differs_without)).await?;
        let needless: Vec<_> =
            earlier.iter().zip(singly).filter_map(|(number, still)| still.map(|_| *number)).collect();

        let together = try_join_all((0..needless.len()).map(|first| differs_without(&needless[first..]))).await?;
        let Some(smallest) = together.into_iter().flatten().next() else { break };
        (scenario, found) = smallest;
    }

    scenario.without.sort_unstable();
    Ok((scenario, found))
}

fn print(flags: &Flags, scenario: &Scenario, divergence: &Divergence) {
    println!(
        "{} ({:?}) differs; writes: {}",
        scenario.flags().join(" "),
        Family::of(scenario.seed),
        divergence.log.display()
    );

    let first = if flags.no_shrink { divergence.step } else { SETUP_STEPS.min(divergence.step) };
    for (number, step) in scenario.steps("NS") {
        if (first..=divergence.step).contains(&number) {
            println!("  step {number}: {step}");
        }
    }

    let reference = if flags.stock_twice { "stock" } else { "ours" };
    for difference in divergence.differences.iter().take(SHOWN_DIFFERENCES_MAX) {
        println!("    {}: {reference} {}, stock {}", difference.path, difference.left, difference.right);
    }
}
