//! One careless tenant beside a quiet one and an administrator (`docs/testing/neighbors.md`).

mod bystanders;
mod careless;
mod memory;

use std::{
    cell::Cell,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use clap::{Args, ValueEnum as _, value_parser};
use serde_json::json;
use tokio::time::sleep;
use xebec_api::Release;
use xebec_client::{ConnectOptions, Connection};

use super::{
    cluster::{Cluster, PING_TIMEOUT, RBAC},
    masters,
};
use crate::{
    api::{Api, until},
    compare::side::Programs,
    credentials::connect,
    load, objects,
};
use bystanders::Bystanders;
use careless::{Phase, Tenant};
use memory::{MemoryCap, Peaks};

/// Time for the elections that a restart has caused, and for its clients to connect again.
const SETTLE: Duration = Duration::from_secs(3);
/// For each step between two phases.
const SETUP_MAX: Duration = Duration::from_secs(60);
/// A flood leaves as many Events as the machine could create in minutes, and a deletion costs as much as a creation.
const DELETION_MAX: Duration = Duration::from_secs(600);
/// Failed requests, and cut watches, that are printed for each phase.
const SHOWN_MAX: usize = 5;
const COLUMNS: [&str; 10] = [
    "phase",
    "result",
    "time",
    "careless requests served",
    "failed requests",
    "cut watches",
    "p99",
    "lost nodes, leaderships",
    "killed processes",
    "peak MiB",
];

#[derive(Args)]
pub struct Flags {
    /// The phases to run [default: all]
    #[arg(long, value_delimiter = ',')]
    phases: Vec<Phase>,
    /// Memory of each master, in MiB
    #[arg(long, default_value_t = 4096, value_parser = value_parser!(u64).range(256..))]
    memory_mib: u64,
    /// Objects of 1 MB in a phase of large ones
    #[arg(long, default_value_t = 500)]
    large_objects: usize,
    /// Objects in the phase `small-objects`
    #[arg(long, default_value_t = 100_000)]
    small_objects: usize,
    /// Informers that start at once
    #[arg(long, default_value_t = 1000)]
    informers: usize,
    /// How long a phase's load runs before the restarts, and again after them
    #[arg(long, default_value_t = 15)]
    seconds: u64,
    /// Hollow nodes
    #[arg(long, default_value_t = 10)]
    nodes: usize,
}

struct Benchmark<'a> {
    xebec: &'a Path,
    dir: &'a Path,
    flags: &'a Flags,
    cluster: Cluster,
    /// Set while a master restarts, which cuts its watches and moves its leaderships.
    is_restarting: &'a Cell<bool>,
    /// Elections that restarts have caused.
    excused_terms: usize,
    /// The store's revision when the last phase began.
    last_revision: Option<String>,
}

/// One row of the report.
struct Outcome {
    phase: Phase,
    /// Why the phase did not run to its end.
    error: Option<anyhow::Error>,
    careless_successes: usize,
    seen: bystanders::Seen,
    peaks: Peaks,
    lost_nodes: usize,
    lost_leaderships: usize,
    killed: usize,
    took: Duration,
}

pub async fn run(xebec: &Path, dir: &Path, flags: &Flags) -> Result<()> {
    let caps: Vec<_> =
        (0..masters::MASTERS).map(|index| MemoryCap::new(index, flags.memory_mib)).collect::<Result<_>>()?;

    // The oldest version, so that there is a higher one to rehearse.
    let mut cluster = Cluster::start(Programs::Xebec(xebec, Release::OLDEST), dir, "neighbors", &[]).await?;
    for (master, cap) in cluster.masters.iter_mut().zip(&caps) {
        master.start_in_cgroup(cap.processes_file())?;
    }

    let is_restarting = &Cell::new(false);
    let mut benchmark = Benchmark { xebec, dir, flags, cluster, is_restarting, excused_terms: 0, last_revision: None };
    benchmark.restart_masters().await?;
    benchmark.cluster.join(xebec, flags.nodes).await?;
    benchmark.define_queues().await?;

    let quiet = Api(benchmark.tenant("quiet", "quiet").await?.client()?);
    let bystanders = Bystanders::new(quiet, benchmark.cluster.api.clone(), is_restarting).await?;
    let phases = if flags.phases.is_empty() { Phase::value_variants() } else { &flags.phases };

    let mut outcomes = Vec::new();
    for &phase in phases {
        let outcome = match benchmark.run_phase(phase, &bystanders, &caps).await {
            Ok(outcome) => outcome,
            Err(error) => {
                print_table(&outcomes);
                return Err(error.context(format!("in `{phase}`")));
            }
        };

        for line in [outcome.row()].into_iter().chain(outcome.failures()) {
            benchmark.cluster.progress(&line);
        }
        outcomes.push(outcome);
    }

    print_table(&outcomes);
    benchmark.cluster.stop().await?;

    let failed = outcomes.iter().filter(|outcome| !outcome.has_passed()).count();
    ensure!(failed == 0, "{failed} of {} phases have failed", outcomes.len());
    Ok(())
}

impl Benchmark<'_> {
    async fn define_queues(&self) -> Result<()> {
        let api = &self.cluster.api;
        api.create_with_retries("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", objects::queue_definition())
            .await?;

        let mut role = objects::named("rbac.authorization.k8s.io/v1", "ClusterRole", "queue-admin");
        role["metadata"]["labels"] = json!({"rbac.authorization.k8s.io/aggregate-to-admin": "true"});
        role["rules"] = json!([{"apiGroups": ["example.com"], "resources": ["queues"], "verbs": ["*"]}]);
        api.create_with_retries(&format!("{RBAC}/clusterroles"), role.to_string()).await
    }

    /// Creates a namespace, and returns the connection of a user with the role `admin` there.
    async fn tenant(&self, user: &str, namespace: &str) -> Result<Connection> {
        let Cluster { api, credentials, servers, .. } = &self.cluster;
        api.create_with_retries("/api/v1/namespaces", objects::named("v1", "Namespace", namespace).to_string()).await?;

        let mut binding = objects::named("rbac.authorization.k8s.io/v1", "RoleBinding", "admin");
        binding["subjects"] = json!([{"kind": "User", "name": user}]);
        binding["roleRef"] = json!({"kind": "ClusterRole", "name": "admin"});
        api.create_with_retries(&format!("{RBAC}/namespaces/{namespace}/rolebindings"), binding.to_string()).await?;

        let kubeconfig = credentials.kubeconfig(&servers[0], user, "tenants")?;
        for server in servers.chunks(1) {
            let own = Api(connect(&kubeconfig, server).await?.client()?);
            until("a tenant has its permissions", SETUP_MAX, async || {
                own.get(&format!("/api/v1/namespaces/{namespace}/serviceaccounts/default")).await?;
                own.get(&format!("/apis/example.com/v1/namespaces/{namespace}/queues")).await
            })
            .await?;
        }
        Ok(connect(&kubeconfig, servers).await?.with_ping_timeout(PING_TIMEOUT))
    }

    /// A phase that fails is an outcome. An error means that no further one can run.
    async fn run_phase(&mut self, phase: Phase, bystanders: &Bystanders<'_>, caps: &[MemoryCap]) -> Result<Outcome> {
        self.cluster.progress(&format!("phase {phase}"));
        let started = Instant::now();
        self.compact().await?;
        let lost_before = self.losses(caps)?;

        let namespace = format!("careless-{phase}");
        let tenant = Tenant::new(self.tenant("careless", &namespace).await?, namespace, self.flags)?;
        let mut seen = bystanders::Seen::default();
        let mut peaks = Peaks::default();
        let disturbed = tokio::select! {
            disturbed = self.disturb_and_delete(phase, &tenant) => disturbed,
            never = bystanders.work(&mut seen) => match never {},
            never = peaks.follow(caps) => match never {},
        };

        let lost = self.losses(caps)?;
        let [lost_nodes, lost_leaderships, oom_kills] =
            [0, 1, 2].map(|kind| lost[kind].saturating_sub(lost_before[kind]));
        Ok(Outcome {
            phase,
            error: disturbed.err(),
            careless_successes: tenant.successes.count(),
            seen,
            killed: peaks.killed().max(oom_kills),
            peaks,
            lost_nodes,
            lost_leaderships,
            took: started.elapsed(),
        })
    }

    /// Of nodes, of leaderships, and of processes for lack of memory.
    fn losses(&self, caps: &[MemoryCap]) -> Result<[usize; 3]> {
        let leaderships = self.cluster.lost_leaderships()?.saturating_sub(self.excused_terms);
        Ok([self.cluster.lost_nodes(), leaderships, caps.iter().map(MemoryCap::oom_kills).sum()])
    }

    /// Keeps the history of the last phase. The masters restart too often to compact by themselves, and each backup would hold the
    /// objects of all earlier phases.
    async fn compact(&mut self) -> Result<()> {
        let Cluster { api, credentials, masters, .. } = &self.cluster;
        let list = until("the revision is read", SETUP_MAX, async || api.get("/api/v1/namespaces").await).await?;
        let now = list["metadata"]["resourceVersion"].as_str().context("a list has no resourceVersion")?;
        let Some(revision) = self.last_revision.replace(now.to_owned()) else { return Ok(()) };

        let options = ConnectOptions {
            servers: vec![masters::url(masters[0].store_port)],
            ca_file: Some(credentials.file("etcd/ca.crt").into()),
            cert_file: Some(credentials.file("apiserver-etcd-client.crt").into()),
            key_file: Some(credentials.file("apiserver-etcd-client.key").into()),
            component: "bench".into(),
            ..ConnectOptions::default()
        };
        let store = Api(Connection::open(options).await?.for_command().client()?);

        // It fails if the masters have compacted further, and more history only makes the next phase harder.
        if let Err(error) = store.create("/v3/kv/compaction", json!({"revision": revision}).to_string()).await {
            self.cluster.progress(&format!("failed to compact the store: {error:#}"));
        }
        Ok(())
    }

    /// The namespace is deleted after a failure too, so that the next phase has the memory.
    async fn disturb_and_delete(&mut self, phase: Phase, tenant: &Tenant<'_>) -> Result<()> {
        let disturbed = self.disturb(phase, tenant).await;
        self.is_restarting.set(false);

        self.cluster.progress("deleting the namespace");
        let path = format!("/api/v1/namespaces/{}", tenant.namespace);
        disturbed.and(self.cluster.api.delete_within(&path, DELETION_MAX).await)
    }

    async fn disturb(&mut self, phase: Phase, tenant: &Tenant<'_>) -> Result<()> {
        tenant.prepare(phase).await?;
        self.cluster.progress("starting the load");

        let time = Duration::from_secs(self.flags.seconds);
        let maintain = async {
            sleep(time).await;
            self.restart_masters().await?;
            self.back_up_and_rehearse().await?;
            sleep(time).await;
            anyhow::Ok(())
        };
        tokio::select! {
            maintained = maintain => maintained,
            loaded = tenant.load(phase) => match loaded? {},
        }
    }

    async fn restart_masters(&mut self) -> Result<()> {
        let terms_before = self.cluster.lost_leaderships()?;
        self.is_restarting.set(true);
        for master in 0..masters::MASTERS {
            self.cluster.progress(&format!("restarting m{master}"));
            self.cluster.masters[master].stop().await?;
            self.cluster.restart(master).await.with_context(|| format!("master {master} does not return"))?;
            sleep(SETTLE).await;
        }

        self.is_restarting.set(false);
        self.excused_terms += self.cluster.lost_leaderships()? - terms_before;
        Ok(())
    }

    async fn back_up_and_rehearse(&self) -> Result<()> {
        let Cluster { credentials, masters, kubeconfig, .. } = &self.cluster;
        let snapshot = self.dir.join("snapshot.db");
        let backup = [
            format!("store snapshot save --endpoints={}", masters::url(masters[0].store_port)),
            format!("--cacert={}", credentials.file("etcd/ca.crt")),
            format!("--cert={}", credentials.file("apiserver-etcd-client.crt")),
            format!("--key={} {}", credentials.file("apiserver-etcd-client.key"), snapshot.display()),
        ];
        self.cluster.progress("saving a snapshot");
        self.run_xebec(backup.join(" ")).await.context("the backup has failed")?;
        std::fs::remove_file(snapshot)?;

        self.cluster.progress("rehearsing an upgrade");
        let rehearsal = format!("upgrade --kubernetes=1.36 --dry-run --kubeconfig={kubeconfig}");
        self.run_xebec(rehearsal).await.context("the rehearsal has failed")
    }

    /// The benchmark's paths have no spaces.
    async fn run_xebec(&self, arguments: String) -> Result<()> {
        let program = self.xebec.display().to_string();
        let run = move || xebec_machine::shell::run(&program, &arguments.split(' ').collect::<Vec<_>>());
        tokio::task::spawn_blocking(run).await?.map(drop)
    }
}

impl Outcome {
    fn row(&self) -> String {
        let Self { phase, careless_successes, seen, peaks, lost_nodes, lost_leaderships, killed, took, .. } = self;
        let cells = [
            format!("`{phase}`"),
            String::from(if self.has_passed() { "passed" } else { "FAILED" }),
            format!("{} s", took.as_secs()),
            careless_successes.to_string(),
            format!("{} of {}", seen.errors.len(), seen.latencies.len()),
            seen.cut_watches.len().to_string(),
            format!("{} ms", load::p99(seen.latencies.clone()).as_millis()),
            format!("{lost_nodes}, {lost_leaderships}"),
            killed.to_string(),
            peaks.to_string(),
        ];
        format!("| {} |", cells.join(" | "))
    }

    fn failures(&self) -> Vec<String> {
        let mut failures: Vec<_> = self.error.iter().map(|error| format!("{error:#}")).collect();
        failures.extend(self.seen.errors.iter().take(SHOWN_MAX).cloned());
        failures.extend(self.seen.cut_watches.iter().take(SHOWN_MAX).cloned());
        failures
    }

    fn has_passed(&self) -> bool {
        let has_run = self.careless_successes > 0 && !self.seen.latencies.is_empty();
        has_run && self.failures().is_empty() && self.lost_nodes + self.lost_leaderships + self.killed == 0
    }
}

fn print_table(outcomes: &[Outcome]) {
    println!("\n| {} |", COLUMNS.join(" | "));
    println!("{}|", "|---".repeat(COLUMNS.len()));
    for outcome in outcomes {
        println!("{}", outcome.row());
    }

    for outcome in outcomes {
        for failure in outcome.failures() {
            println!("{}: {failure}", outcome.phase);
        }
    }
}
