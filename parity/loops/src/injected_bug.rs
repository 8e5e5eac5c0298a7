//! The `--failpoint` flag.

use anyhow::{Result, ensure};
use clap::builder::PossibleValuesParser;
use xebec_failpoints::control_loops::Bug;

#[derive(clap::Args)]
pub struct InjectedBug {
    /// Inject a bug, which the run should detect
    #[arg(long, value_name = "BUG", value_parser = PossibleValuesParser::new(Bug::ALL.iter().map(|(name, _)| name)))]
    failpoint: Option<String>,
}

impl InjectedBug {
    pub fn enable(&self) -> Result<()> {
        if let Some((_, bug)) = Bug::ALL.iter().find(|(name, _)| Some(*name) == self.failpoint.as_deref()) {
            ensure!(bug.enable(), "this build has no failpoints");
        }
        Ok(())
    }

    /// The flag for a child process.
    pub fn flag(&self) -> Option<String> {
        self.failpoint.as_ref().map(|bug| format!("--failpoint={bug}"))
    }
}
