//! `simulate`: many seeds, each in a process of its own.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use futures::{StreamExt, stream};

use crate::{
    injected_bug::InjectedBug,
    scenario::{Family, Scenario},
    selection::{Selection, run_child},
};

#[derive(clap::Args)]
pub struct Flags {
    #[command(flatten)]
    selection: Selection,
    /// Start no further seed after this many seconds
    #[arg(long)]
    seconds: Option<u64>,
    #[command(flatten)]
    bug: InjectedBug,
    /// Go on after a seed has failed
    #[arg(long)]
    keep_going: bool,
    /// Print every write, and the controllers' warnings, of a single seed
    #[arg(long, requires = "seed", conflicts_with = "seeds")]
    verbose: bool,
}

pub fn run(flags: &Flags) -> Result<()> {
    match flags.selection.scenarios(true)?.as_slice() {
        [scenario] => run_one(flags, scenario),
        scenarios => crate::block_on(run_many(flags, scenarios)),
    }
}

fn run_one(flags: &Flags, scenario: &Scenario) -> Result<()> {
    flags.bug.enable()?;
    if flags.verbose {
        crate::log_warnings();
    }

    // The controllers would catch a panic and retry.
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("{panic}");
        std::process::exit(1);
    }));

    let (writes, digest) = super::check(scenario, flags.verbose)?;
    println!("seed {} passed: {writes} writes, digest {digest:016x}", scenario.seed);
    Ok(())
}

async fn run_many(flags: &Flags, scenarios: &[Scenario]) -> Result<()> {
    let started = Instant::now();
    let has_time = |_: &&Scenario| flags.seconds.is_none_or(|seconds| started.elapsed() < Duration::from_secs(seconds));
    let runs = scenarios.iter().take_while(has_time).map(async |scenario| {
        let mut arguments = scenario.flags();
        arguments.extend(flags.bug.flag());
        run_child("simulate", &arguments)
            .await
            .map(|_| scenario.release)
            .with_context(|| format!("{} ({:?})", arguments.join(" "), Family::of(scenario.seed)))
    });

    let mut results = stream::iter(runs).buffered(std::thread::available_parallelism()?.get());
    let mut passed = BTreeMap::<_, usize>::new();
    let mut failed = 0;
    while let Some(result) = results.next().await {
        match result {
            Ok(release) => *passed.entry(release).or_default() += 1,
            Err(error) if flags.keep_going => {
                println!("{error:#}");
                failed += 1;
            }
            Err(error) => return Err(error),
        }
    }

    println!("{} seeds passed in {:.0?}", passed.values().sum::<usize>(), started.elapsed());
    for (release, count) in passed {
        println!("  {count} at Kubernetes {release}");
    }
    ensure!(failed == 0, "{failed} seeds failed");
    Ok(())
}
