//! Scenarios that follow the manual on machines made of namespaces (`docs/testing/scenarios.md`).

mod images;
mod ingress;
mod kubeadm;
mod poll;
mod stock_cluster;
mod testbed;
mod tutorial;
mod upgrade;

use std::path::PathBuf;

use anyhow::Result;
use clap::Subcommand;

use testbed::{Flags, Testbed};

#[derive(Subcommand)]
pub enum Scenario {
    /// Serve the guestbook over HTTPS through an Ingress and an HTTPRoute, and kill the leading master
    Ingress(Flags),
    /// Move a kubeadm cluster with running pods to three Xebec masters, and back
    Kubeadm(Flags),
    /// Run the commands of docs/tutorial.md, and compare their output with the page
    Tutorial(Flags),
    /// Install the last release, and upgrade its masters and its node under a running application
    Upgrade {
        /// The last release's `xebec`
        #[arg(long, value_name = "BINARY")]
        previous: PathBuf,
        #[command(flatten)]
        flags: Flags,
    },
}

impl Scenario {
    pub fn run(&self) -> Result<()> {
        match self {
            Self::Ingress(flags) => Testbed::run("ingress", flags, &images::applications()?, ingress::run),
            Self::Kubeadm(flags) => Testbed::run("kubeadm", flags, &images::kubernetes()?, kubeadm::run),
            Self::Tutorial(flags) => Testbed::run("tutorial", flags, &images::applications()?, tutorial::run),
            Self::Upgrade { previous, flags } => {
                Testbed::run("upgrade", flags, &images::applications()?, |testbed| upgrade::run(testbed, previous))
            }
        }
    }
}
