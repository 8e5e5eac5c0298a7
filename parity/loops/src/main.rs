//! Seeded scenarios for the controllers and the scheduler, with two uses: `compare` runs each under ours and under the stock
//! programs, and `simulate` runs ours under faults. `docs/testing/control-loops.md` describes both.

// A rejection is a whole `Status`, as in the API server.
#![allow(clippy::result_large_err)]
#![deny(unsafe_code)]

mod api;
mod compare;
mod driver;
mod history;
mod injected_bug;
mod known_differences;
mod scenario;
mod selection;
mod simulation;
mod snapshot;

use std::{io::Write as _, process::ExitCode};

use anyhow::Result;
use clap::Parser;

#[derive(Parser)]
enum Command {
    /// Compare our controllers and scheduler with the stock ones
    Compare(compare::Flags),
    /// Run our controllers and scheduler under simulated faults
    Simulate(simulation::seeds::Flags),
    /// Print our side of a comparison as JSON
    #[command(hide = true)]
    Record {
        #[command(flatten)]
        selection: selection::Selection,
        #[arg(long, default_value_t = 0)]
        timing: u64,
        #[command(flatten)]
        bug: injected_bug::InjectedBug,
    },
}

fn block_on(work: impl Future<Output = Result<()>>) -> Result<()> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work)
}

fn log_warnings() {
    tracing_subscriber::fmt().with_env_filter("error,xebec=warn").with_ansi(false).with_writer(std::io::stderr).init();
}

fn run(command: Command) -> Result<()> {
    match command {
        Command::Compare(flags) => block_on(compare::run(&flags)),
        Command::Simulate(flags) => simulation::seeds::run(&flags),
        Command::Record { selection, timing, bug } => {
            bug.enable()?;
            log_warnings();
            for scenario in selection.scenarios(false)? {
                std::io::stdout().write_all(&serde_json::to_vec(&simulation::record(&scenario, timing)?)?)?;
            }
            Ok(())
        }
    }
}

fn main() -> ExitCode {
    match run(Command::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}
