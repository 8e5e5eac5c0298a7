//! The command line of `scale`.

use std::{path::PathBuf, time::Duration};

use clap::{Args, ValueEnum, value_parser};
use xebec_api::Release;

use super::workload::Workload;

#[derive(Args)]
pub struct Flags {
    /// Hollow nodes
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u16).range(10..=30_000))]
    pub nodes: u16,
    /// The phases to run [default: all; with --soak, none]
    #[arg(long, value_delimiter = ',')]
    phases: Vec<Phase>,
    /// The same as --phases pods
    #[arg(long, conflicts_with = "phases")]
    no_faults: bool,
    #[command(flatten)]
    pub workload: Workload,
    /// Length of the idle window, at whose end memory is read
    #[arg(long, default_value_t = 120, value_parser = value_parser!(u64).range(10..=3600))]
    pub idle_seconds: u64,
    /// Another `xebec` whose masters and hollow nodes run the phases `pods`, `job` and `takeover`
    #[arg(long, value_name = "BINARY")]
    pub against: Option<PathBuf>,
    /// The version that all sides serve [default: the newest that both builds serve]
    #[arg(long, value_name = "VERSION")]
    pub kubernetes_version: Option<Release>,
    /// How often each side runs the phase `pods`; the sides alternate, and the table has medians
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u8).range(1..))]
    pub turns: u8,
    /// The etcd binary of the stock side
    #[arg(long, requires = "kubernetes")]
    pub etcd: Option<PathBuf>,
    /// The directory of kube-apiserver, kube-controller-manager and kube-scheduler, which then run the phase `pods` too
    #[arg(long, requires = "etcd")]
    pub kubernetes: Option<PathBuf>,
    /// Most nodes at which Xebec is compared with the stock side
    #[arg(long, default_value_t = 100, requires = "kubernetes", value_parser = value_parser!(u16).range(10..))]
    pub stock_nodes: u16,
    /// Create and delete namespaces, Jobs and CRDs for this long, such as 30m, in a cluster of 20 nodes
    #[arg(long, value_name = "DURATION", value_parser = xebec_duration::parse)]
    pub soak: Option<Duration>,
    /// Rounds of the soak in a minute; each has a namespace, two Jobs and a CRD
    #[arg(long, default_value_t = 60, requires = "soak", value_parser = value_parser!(u32).range(1..=6000))]
    pub soak_rate: u32,
}

/// In the order in which they run.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Phase {
    /// All pods start at once, the cluster idles, and 600 more start at a steady rate
    Pods,
    /// A Job of 500 pods runs alone, and another beside a rollout
    Job,
    /// The leading master is killed five times, and restarted
    Takeover,
    /// A search of the journal, a snapshot, its restore, and a restart of the leading master
    Maintenance,
    /// 1,500 clients write for a minute
    Overload,
    /// Lease renewals saturate the masters while 100 pods start
    Heartbeats,
    /// The leading master is killed
    Failover,
}

impl Flags {
    /// Whether the nodes get their pods.
    pub fn has_workload(&self) -> bool {
        self.phases().iter().any(|phase| matches!(phase, Phase::Pods | Phase::Takeover))
    }

    pub fn phases(&self) -> &[Phase] {
        if self.no_faults {
            &[Phase::Pods]
        } else if self.phases.is_empty() && self.soak.is_none() {
            Phase::value_variants()
        } else {
            &self.phases
        }
    }
}
