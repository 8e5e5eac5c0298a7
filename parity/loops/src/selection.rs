//! Which scenarios a command runs.

use anyhow::{Result, ensure};
use xebec_api::Release;

use crate::scenario::{Family, Obstacles, SETUP_STEPS, Scenario};

const DEFAULT_SEEDS: u32 = 120;
const SEEDS_MAX: i64 = 10_000_000;

#[derive(clap::Args)]
pub struct Selection {
    /// The first seed; with commas, several [default: random, printed]
    #[arg(long, value_delimiter = ',')]
    seed: Vec<u32>,
    /// Number of consecutive seeds [default: 1 with --seed, else 120]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=SEEDS_MAX))]
    seeds: Option<u32>,
    /// Skip the seeds of all other families
    #[arg(long, value_delimiter = ',')]
    families: Vec<Family>,
    /// Numbers of steps to leave out, as printed with a shrunk scenario
    #[arg(long, value_delimiter = ',', requires = "seed")]
    without: Vec<usize>,
    /// The Kubernetes version of the API server and of the stock programs [default: each in turn, by the seed]
    #[arg(long, value_name = "VERSION")]
    pub emulated_version: Option<Release>,
    #[command(flatten)]
    pub obstacles: Obstacles,
}

impl Selection {
    pub fn scenarios(&self, has_ties: bool) -> Result<Vec<Scenario>> {
        ensure!(
            self.without.iter().all(|step| *step >= SETUP_STEPS),
            "the first {SETUP_STEPS} steps cannot be left out"
        );

        let mut firsts = self.seed.clone();
        let count = self.seeds.unwrap_or(if firsts.is_empty() { DEFAULT_SEEDS } else { 1 });
        if firsts.is_empty() {
            firsts.push(fastrand::u32(..1_000_000_000));
            println!("--seed={} --seeds={count}", firsts[0]);
        }

        let is_wanted = |seed: &u64| self.families.is_empty() || self.families.contains(&Family::of(*seed));
        let seeds = firsts.into_iter().flat_map(|first| (u64::from(first)..).filter(is_wanted).take(count as usize));
        Ok(seeds
            .map(|seed| Scenario {
                seed,
                without: self.without.clone(),
                has_ties,
                release: self.emulated_version.unwrap_or_else(|| release_of(seed)),
                obstacles: self.obstacles.of_seed(seed),
            })
            .collect())
    }
}

fn release_of(seed: u64) -> Release {
    let releases: Vec<_> = Release::all().collect();
    releases[(seed % releases.len() as u64) as usize]
}

/// Runs this program again, and returns its output.
pub async fn run_child(subcommand: &str, arguments: &[String]) -> Result<std::process::Output> {
    // Not the program's path, which a rebuild replaces.
    let mut command = tokio::process::Command::new("/proc/self/exe");
    let output = command.arg(subcommand).args(arguments).kill_on_drop(true).output().await?;

    let errors = String::from_utf8_lossy(&output.stderr);
    let reason = errors.rsplit("error: ").next().unwrap_or_default().trim();
    ensure!(output.status.success(), "{reason} ({})", output.status);
    Ok(output)
}
