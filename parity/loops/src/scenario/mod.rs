//! Seeded scenarios: what users, kubelets and a provisioner do in one namespace, on three nodes of its own.
//!
//! A duration in an object is either about a second or years, since the two sides of a comparison have different clocks.

mod autoscalers;
mod builder;
mod devices;
mod garbage;
mod jobs;
pub mod objects;
mod quotas;
mod refusals;
mod scheduling;
mod services;
mod step;
mod volumes;
mod workloads;

use clap::ValueEnum;
use serde_json::json;
use xebec_api::Release;

use builder::Builder;
pub use step::{PodEvent, Step, Target};

/// What a scenario is mainly about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Family {
    Deployment,
    ReplicaSet,
    StatefulSet,
    DaemonSet,
    Job,
    CronJob,
    Autoscaler,
    Quota,
    Volumes,
    Services,
    Garbage,
    Scheduling,
    Devices,
}

impl Family {
    pub fn of(seed: u64) -> Self {
        let all = Self::value_variants();
        all[(seed % all.len() as u64) as usize]
    }
}

/// The first steps, which create the namespace and its nodes.
pub const SETUP_STEPS: usize = 1 + objects::NODES.len();

/// The steps of a tenant with one node, a Deployment of one pod, and its Service.
pub fn new_tenant(namespace: &str) -> Vec<Step> {
    let deployment = Builder::new(0, namespace, true).workload("Deployment", &json!({"replicas": 1}));
    let manifests = [
        objects::object("Namespace", namespace, json!({})),
        objects::node(namespace, objects::NODES[0]),
        deployment,
        objects::service("web", "10.96.0.9", &json!({"selector": {"app": "web"}})),
    ];
    manifests.into_iter().map(Step::Create).collect()
}

/// What a scenario has besides its family's operations.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Obstacles {
    /// Let a policy or a silent webhook refuse all writes of one to three objects in each scenario
    #[arg(long)]
    pub refusals: bool,
    /// Give another tenant 300 pods that fit on no node, in every fourth seed
    #[arg(long)]
    pub backlog: bool,
}

impl Obstacles {
    /// Those of one seed. A backlog makes a run ten times as long, and its wake-ups can hide a missing one.
    pub fn of_seed(self, seed: u64) -> Self {
        Self { backlog: self.backlog && seed.is_multiple_of(4), ..self }
    }
}

/// A seed's scenario, perhaps shrunk.
#[derive(Clone, Debug)]
pub struct Scenario {
    pub seed: u64,
    /// The numbers of the steps that are left out.
    pub without: Vec<usize>,
    /// Whether it may have steps whose outcome upstream leaves to chance. They can be simulated, but not compared.
    pub has_ties: bool,
    pub release: Release,
    pub obstacles: Obstacles,
}

impl Scenario {
    /// The steps in a namespace, with their numbers.
    pub fn steps(&self, namespace: &str) -> Vec<(usize, Step)> {
        let mut builder = Builder::new(self.seed, namespace, self.has_ties);
        let generate = match Family::of(self.seed) {
            Family::Deployment => workloads::deployment,
            Family::ReplicaSet => workloads::replica_set,
            Family::StatefulSet => workloads::stateful_set,
            Family::DaemonSet => workloads::daemon_set,
            Family::Job => jobs::job,
            Family::CronJob => jobs::cron_job,
            Family::Autoscaler => autoscalers::generate,
            Family::Quota => quotas::generate,
            Family::Volumes => volumes::generate,
            Family::Services => services::generate,
            Family::Garbage => garbage::generate,
            Family::Scheduling => scheduling::generate,
            Family::Devices => devices::generate,
        };
        generate(&mut builder);

        let mut steps = builder.finish();
        if self.obstacles.refusals {
            refusals::insert(self, &mut steps);
        }
        steps.into_iter().enumerate().filter(|(number, _)| !self.without.contains(number)).collect()
    }

    /// The flags that select this scenario.
    pub fn flags(&self) -> Vec<String> {
        let mut flags = vec![format!("--seed={}", self.seed), format!("--emulated-version={}", self.release)];
        flags.extend(self.obstacles.refusals.then(|| "--refusals".to_owned()));
        flags.extend(self.obstacles.backlog.then(|| "--backlog".to_owned()));
        if !self.without.is_empty() {
            let numbers: Vec<_> = self.without.iter().map(ToString::to_string).collect();
            flags.push(format!("--without={}", numbers.join(",")));
        }
        flags
    }
}
