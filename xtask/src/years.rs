//! `cargo xtask years`: both runs of the calendar test (`docs/testing/years.md`).

use std::{path::PathBuf, process::Command};

use anyhow::Result;
use clap::Args;

use crate::build::{self, Need, Profile};

/// Past the end of the nodes' certificates.
const DAYS_OFF: &str = "400";

#[derive(Args)]
pub struct Flags {
    /// How long the first cluster lives. Its CAs last ten years
    #[arg(long, default_value_t = 11)]
    years: u16,
    /// The `xebec` to install, such as an older release [default: this build]
    #[arg(long)]
    binary: Option<PathBuf>,
    /// Directory in which each run's folder is created
    #[arg(long, default_value = "chaos-runs")]
    out: PathBuf,
}

pub fn run(flags: &Flags) -> Result<()> {
    build::install_missing(Need::Cluster)?;
    build::install_programs(&[("openssl", "openssl"), ("kubectl", "kubernetes-client")])?;
    let xebec = build::xebec(Profile::Release)?;

    for arguments in [["--years", &flags.years.to_string()], ["--days-off", DAYS_OFF]] {
        println!("\n{}", arguments.join(" "));
        let mut command = Command::new(&xebec);
        command.args(["chaos", "--installed"]).args(arguments).arg("--out").arg(&flags.out);
        if let Some(binary) = &flags.binary {
            command.arg("--binary").arg(binary);
        }
        build::run_visibly(&mut command)?;
    }
    Ok(())
}
