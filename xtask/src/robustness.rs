//! `cargo xtask robustness`: etcd's robustness traffic and validators, as the workload of chaos runs
//! (`docs/testing/robustness.md`).

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context as _, Result, ensure};
use clap::Args;

use crate::{
    build::{self, Need, Profile},
    conformance::programs,
};

/// The Go module of the workload, relative to the checkout.
pub const GO_MODULE: &str = "xtask/robustness";
const TRAFFICS: [&str; 2] = ["etcd", "kubernetes"];
/// None of these writes a key, which the validators' model would not know, or replaces a certificate.
const FAULTS: &str = "kill-leader,kill-one,pause-leader,leader-alone,halves,one-way,silent-leader,power-loss,handover";

#[derive(Args)]
pub struct Flags {
    /// Kinds of traffic, one run for each
    #[arg(long, value_delimiter = ',', value_parser = TRAFFICS, default_values = TRAFFICS)]
    traffic: Vec<String>,
    /// Duration of a run
    #[arg(long, default_value = "1m")]
    time: String,
    /// As for `cargo xtask chaos`; not those that write keys or rotate certificates
    #[arg(long, default_value = FAULTS)]
    faults: String,
    /// Directory in which each run's folder is created
    #[arg(long, default_value = "chaos-runs")]
    out: PathBuf,
    /// Further arguments for `xebec chaos`: `-- --seed 7 --members 5`
    #[arg(last = true)]
    options: Vec<String>,
}

pub fn run(flags: &Flags) -> Result<()> {
    build::install_missing(Need::Cluster)?;
    let xebec = build::xebec(Profile::Release)?;
    let workload = std::path::absolute(build::cache_dir().join("robustness"))?;
    programs::go_build(GO_MODULE, &workload)?;

    for traffic in &flags.traffic {
        let mut command = Command::new(&xebec);
        command.args(["chaos", "--workload=none", "--time", &flags.time, "--faults", &flags.faults]);
        command
            .arg(format!("--workload-command={traffic}=exec \"$ROBUSTNESS\" {traffic}"))
            .env("ROBUSTNESS", &workload);
        command.arg("--out").arg(&flags.out).args(&flags.options).stderr(Stdio::inherit());
        let output = command.output().context("failed to start xebec")?;

        // The validators' findings are in the workload's error output.
        let printed = String::from_utf8_lossy(&output.stdout);
        print!("{printed}");
        if let Some(report) = printed.lines().find_map(|line| line.strip_prefix("report: ")) {
            print!("{}", fs::read_to_string(Path::new(report).with_file_name("commands.log"))?);
        }
        ensure!(output.status.success(), "the run with the traffic `{traffic}` failed");
    }

    println!("passed");
    Ok(())
}
