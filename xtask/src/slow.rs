//! `cargo xtask slow`: runs `xebec chaos --installed --slow` under each condition (`docs/testing/slow-hardware.md`).

use std::{path::PathBuf, process::Command};

use anyhow::{Context as _, Result, ensure};
use clap::Args;

use crate::build::{self, Need, Profile};

/// What Xebec must withstand, from the start and in mid-run.
const REQUIRED: [&str; 3] = ["syncs=500ms", "round-trip=300ms", "cpu=5%"];
/// What it must withstand if clients wait for their answers.
const REQUIRED_OF_WAITING_CLIENTS: &str = "cpu=3%";

#[derive(Args)]
pub struct Flags {
    /// One run for each: syncs=500ms, round-trip=300ms, cpu=5%, or several joined by commas [default: all seven required runs]
    #[arg(value_name = "CONDITION")]
    conditions: Vec<String>,
    /// How long the masters must serve under a condition
    #[arg(long, default_value = "5m")]
    time: String,
    /// Begin each condition after the masters have started, and end it before the run ends
    #[arg(long, requires = "conditions")]
    mid_run: bool,
    /// Four clients that wait for each answer, in place of eight that write once a second
    #[arg(long, requires = "conditions")]
    waiting_clients: bool,
    /// The `xebec` to install, such as an older release [default: this build]
    #[arg(long)]
    binary: Option<PathBuf>,
    /// Directory in which each run's folder is created
    #[arg(long, default_value = "chaos-runs")]
    out: PathBuf,
}

/// Makes every run, also after one has failed, and prints a line for each.
pub fn run(flags: &Flags) -> Result<()> {
    build::install_missing(Need::Cluster)?;
    let xebec = build::xebec(Profile::Release)?;
    println!("machine: {}", xebec_machine::describe());

    let mut table = String::new();
    let mut failures = 0;
    for arguments in runs(flags) {
        let name = arguments.join(" ");
        println!("\n{name}");

        let mut command = Command::new(&xebec);
        command.args(["chaos", "--installed", "--time", &flags.time, "--slow"]).args(arguments);
        command.arg("--out").arg(&flags.out);
        if let Some(binary) = &flags.binary {
            command.arg("--binary").arg(binary);
        }

        let has_passed = command.status().context("failed to start xebec")?.success();
        failures += usize::from(!has_passed);
        table += &format!("{name:<40}{}\n", if has_passed { "passed" } else { "FAILED" });
    }

    print!("\n{table}");
    ensure!(failures == 0, "{failures} runs failed");
    Ok(())
}

/// For each run, the value of `--slow` and its further flags.
fn runs(flags: &Flags) -> Vec<Vec<&str>> {
    if flags.conditions.is_empty() {
        let mut runs: Vec<_> = REQUIRED.iter().flat_map(|slow| [vec![*slow], vec![*slow, "--mid-run"]]).collect();
        runs.push(vec![REQUIRED_OF_WAITING_CLIENTS, "--waiting-clients"]);
        return runs;
    }

    let further = [flags.mid_run.then_some("--mid-run"), flags.waiting_clients.then_some("--waiting-clients")];
    flags
        .conditions
        .iter()
        .map(|slow| [slow.as_str()].into_iter().chain(further.into_iter().flatten()).collect())
        .collect()
}
