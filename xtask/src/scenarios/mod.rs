//! Scenarios that follow the manual on machines made of namespaces (`docs/testing/scenarios.md`).

mod addons;
mod argo_cd;
mod compaction;
mod ecosystem;
mod faults;
mod helm;
mod images;
mod ingress;
mod kubeadm;
mod networks;
mod poll;
mod stock_cluster;
mod testbed;
mod tutorial;
mod undo;
mod upgrade;
mod upgrade_files;
mod upgrade_journal;
mod upgrade_ledger;
pub mod workstation;
mod writer;

use std::path::PathBuf;

use anyhow::Result;
use clap::Subcommand;

use faults::FaultFlags;
use testbed::{Flags, Testbed};

#[derive(Subcommand)]
pub enum Scenario {
    /// Run Patroni, Prometheus, Traefik and a CSI driver while the agents are upgraded and a master is killed
    Addons(Flags),
    /// Restart the agents one by one under probed pods, a webhook and open flows
    #[command(after_help = "--pods N --previous BINARY --downtime SECONDS")]
    AgentUpgrade(crate::Forwarded),
    /// Let Helm, OpenTofu, Argo CD, metrics-server, KEDA and Gatekeeper work while the leading master is killed
    Ecosystem(ecosystem::Flags),
    /// Serve the guestbook over HTTPS through an Ingress and an HTTPRoute, and kill the leading master
    Ingress(Flags),
    /// Move a kubeadm cluster with running pods to three Xebec masters, and back
    Kubeadm(Flags),
    /// Run the guestbook and NetworkPolicies behind a source-address check, a small MTU, no default route, and four firewalls
    Networks(networks::Flags),
    /// Run the commands of docs/tutorial.md, and compare their output with the page
    Tutorial(Flags),
    /// Delete a namespace with a database, a CRD, a Helm release and an application of Argo CD, and undo each
    Undo(undo::Flags),
    /// Install the last release, and take it to this build and the newest Kubernetes version and back, under faults
    Upgrade {
        /// The last release's `xebec`
        #[arg(long, value_name = "BINARY")]
        previous: PathBuf,
        #[command(flatten)]
        faults: FaultFlags,
        #[command(flatten)]
        flags: Flags,
    },
    /// Upgrade masters of an earlier release that have edited configuration and manifests
    UpgradeFiles {
        /// That release's `xebec`
        #[arg(long, value_name = "BINARY")]
        previous: PathBuf,
        /// Make some of the edits on one master only
        #[arg(long)]
        differing: bool,
        #[command(flatten)]
        flags: Flags,
    },
}

impl Scenario {
    pub fn run(&self) -> Result<()> {
        match self {
            Self::Addons(flags) => addons::run(flags),
            Self::AgentUpgrade(arguments) => crate::parity::node::upgrade(&arguments.words),
            Self::Ecosystem(flags) => ecosystem::run(flags),
            Self::Ingress(flags) => Testbed::run("ingress", flags, &images::applications()?, ingress::run),
            Self::Kubeadm(flags) => Testbed::run("kubeadm", flags, &images::kubernetes()?, kubeadm::run),
            Self::Networks(flags) => networks::run(flags),
            Self::Tutorial(flags) => Testbed::run("tutorial", flags, &images::applications()?, tutorial::run),
            Self::Undo(flags) => undo::run(flags),
            Self::Upgrade { previous, faults, flags } => {
                Testbed::run("upgrade", flags, &images::busybox()?, |testbed| upgrade::run(testbed, previous, faults))
            }
            Self::UpgradeFiles { previous, differing, flags } => {
                Testbed::run("upgrade-files", flags, &images::busybox()?, |testbed| {
                    upgrade_files::run(testbed, previous, *differing)
                })
            }
        }
    }
}
