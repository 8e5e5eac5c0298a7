//! `cargo xtask ecosystem`: other projects' programs, unchanged, do their jobs while the leading master is killed
//! (`docs/testing/ecosystem.md`).
//!
//! They run one after the other in one reference cluster. A program that fails does not stop the others.

mod deployers;
mod failover;
mod gatekeeper;
mod go_programs;
mod python_client;
mod scalers;

use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum};

use super::workstation::Workstation;
use crate::build::{self, Profile};
use failover::Failover;
use go_programs::GoProgram;

#[derive(Args)]
pub struct Flags {
    /// The programs to run, comma-separated [default: all]
    #[arg(long, value_enum, value_name = "PROGRAMS", value_delimiter = ',')]
    only: Vec<Program>,
    /// The `xebec` to test [default: a release build of this checkout]
    #[arg(long, value_name = "BINARY")]
    binary: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Program {
    PythonClient,
    Helm,
    #[value(name = "opentofu")]
    OpenTofu,
    ArgoCd,
    MetricsServer,
    Keda,
    Gatekeeper,
}

impl Program {
    /// What runs in its pods.
    fn images(self) -> &'static [GoProgram] {
        match self {
            Self::MetricsServer => &[go_programs::METRICS_SERVER],
            Self::Keda => &go_programs::KEDA,
            Self::Gatekeeper => &[go_programs::GATEKEEPER],
            Self::PythonClient | Self::Helm | Self::OpenTofu | Self::ArgoCd => &[],
        }
    }

    fn run(self, workstation: &Workstation, failover: &Failover<'_>) -> Result<()> {
        match self {
            Self::PythonClient => python_client::run(workstation),
            Self::Helm => deployers::helm(workstation, failover),
            Self::OpenTofu => deployers::opentofu(workstation, failover),
            Self::ArgoCd => deployers::argo_cd(workstation, failover),
            Self::MetricsServer => scalers::metrics_server(workstation, failover),
            Self::Keda => scalers::keda(workstation, failover),
            Self::Gatekeeper => gatekeeper::run(workstation, failover),
        }
    }
}

pub fn run(flags: &Flags) -> Result<()> {
    let is_chosen = |program: &Program| flags.only.is_empty() || flags.only.contains(program);
    let programs: Vec<Program> = Program::value_variants().iter().copied().filter(is_chosen).collect();
    let xebec = flags.binary.clone().map_or_else(|| build::xebec(Profile::Release), Ok)?;
    let in_pods: Vec<&GoProgram> = programs.iter().flat_map(|program| program.images()).collect();
    let images = go_programs::images(&in_pods)?;

    Workstation::run("ecosystem", &xebec, |workstation, cluster| {
        let _registries = cluster.start_registries(&images, &workstation.dir)?;
        let failover = Failover { workstation, cluster };

        let mut failed = Vec::new();
        for program in programs {
            match program.run(workstation, &failover) {
                Ok(()) => workstation.report(&format!("{program:?} has passed")),
                Err(error) => {
                    workstation.report(&format!("{program:?} has FAILED: {error:#}"));
                    workstation.script(&format!("kubectl get pods,events -A -o wide >{program:?}-failure.log")).ok();
                    failed.push(program);
                }
            }
        }

        ensure!(failed.is_empty(), "these programs have failed: {failed:?}");
        workstation.script("! grep panicked ${KUBECONFIG%/*}/m?/master.log").map(drop)
    })?;
    println!("passed");
    Ok(())
}
