//! A whole run with data, from its flags to its verdict.

use std::{
    fs,
    path::Path,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use futures::future::try_join_all;
use rand::{SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};
use tokio::runtime::Builder;
use tokio_util::sync::CancellationToken;
use xebec_chaos_core::data::{Checker, Counts, Event};
use xebec_cluster::{Cluster, Host, with_cleanup};
use xebec_machine::preflight;

use super::{
    api::Api,
    attacher,
    databases::Databases,
    disks::Disks,
    driver,
    faults::{Fault, Nemesis},
    history::{self, History},
    hosts,
};
use crate::{
    api::{ApiClient, Outcome},
    names,
    plane::Choice,
    run::Flags,
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const HISTORY_DIR: &str = "history";

pub(crate) async fn run(flags: Flags, stop: CancellationToken) -> Result<()> {
    if flags.faults == ["list"] {
        print!("{}", names::listing::<Fault>());
        return Ok(());
    }

    // Not a thread of tokio's pool: it has a runtime of its own.
    let (sender, receiver) = tokio::sync::oneshot::channel();
    thread::spawn(move || sender.send(run_in_folder(&flags, stop)).ok());
    receiver.await.context("the run panicked")?
}

fn run_in_folder(flags: &Flags, stop: CancellationToken) -> Result<()> {
    let seed = flags.seed.unwrap_or_else(|| rand::random::<u32>().into());
    let faults = names::chosen("--data --faults", &flags.faults)?;
    ensure!(preflight::is_root(), "--data needs root, for network namespaces and containers");

    let name = format!("{}-data-{seed}", jiff::Timestamp::now().strftime("%Y%m%d-%H%M%S"));
    let folder = std::path::absolute(flags.out.join(name))?;
    fs::create_dir_all(&folder).with_context(|| format!("failed to create {}", folder.display()))?;

    let plan = Choice::Reference.plan(flags.program()?, &folder)?.context("the run has no cluster")?;
    let cluster = Cluster::new(plan.spec.clone());
    hosts::remove(&cluster)?;

    println!("{} --data", flags.command(seed));
    let run = Run { cluster: &cluster, folder: &folder, time: flags.time, seed, faults };
    let result = hosts::start(&cluster).and_then(|()| run.with_driver(stop));

    let result = with_cleanup(result, keep_logs(&cluster, &folder));
    println!("the history and the hosts' logs are in {}", folder.display());
    let summary = with_cleanup(result, hosts::remove(&cluster))?;
    println!("passed: {summary}");
    Ok(())
}

struct Run<'cluster> {
    cluster: &'cluster Cluster,
    folder: &'cluster Path,
    time: Duration,
    seed: u64,
    faults: Vec<Fault>,
}

impl Run<'_> {
    fn with_driver(&self, stop: CancellationToken) -> Result<String> {
        let spec = &self.cluster.spec;
        let history = Arc::new(History::create(&spec.dir.join(HISTORY_DIR))?);
        let disks = Arc::new(Disks::new(spec.dir.join("disks"), history.clone()));

        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let client =
            runtime.block_on(ApiClient::open_with_timeout(&self.cluster.kubeconfig(), None, REQUEST_TIMEOUT))?;
        let driver = runtime.spawn(serve_driver(hosts::nodes(self.cluster), client.clone(), disks.clone()));

        let api = Api { runtime: runtime.handle().clone(), client, history, stop };
        let result = self.play(&api, &disks);
        if driver.is_finished() {
            runtime.block_on(driver)?.context("the run's CSI driver has failed")?;
        }
        if result.is_err() {
            return with_cleanup(result, self.keep_objects(&api));
        }
        result
    }

    /// Begins rounds until the time is up, and at least one for each fault. Every fault comes once before any comes again.
    fn play(&self, api: &Api, disks: &Disks) -> Result<String> {
        let databases = Databases::deploy(api, disks)?;
        databases.settle()?;

        let rng = StdRng::seed_from_u64(self.seed);
        let mut nemesis = Nemesis { cluster: self.cluster, api, disks, databases: &databases, rng, backup: None };
        let started = Instant::now();
        let mut remaining = Vec::new();
        let mut rounds = 0;
        let mut lost = 0;

        while started.elapsed() < self.time || rounds < self.faults.len() {
            if remaining.is_empty() {
                remaining.clone_from(&self.faults);
                remaining.shuffle(&mut nemesis.rng);
            }
            let fault = remaining.pop().context("no fault was chosen")?;
            let name = names::name(&fault);

            println!("{:>4} s  {name}", started.elapsed().as_secs());
            api.history.record(&Event::Fault { name: name.clone() })?;
            lost += nemesis.inject(fault).and_then(|()| databases.settle()).with_context(|| format!("in `{name}`"))?;
            rounds += 1;
        }

        let Counts { rows, restarts, detachments } = api.history.check(Checker::counts)?;
        Ok(format!(
            "{rounds} faults, {rows} rows; {restarts} starts found their rows, {lost} pods waited for a lost directory, \
             and {detachments} disks were detached after their unmount"
        ))
    }

    fn keep_objects(&self, api: &Api) -> Result<()> {
        for collection in Databases::collections() {
            if let Outcome::Done(list) = api.runtime.block_on(api.client.get(collection)) {
                let name = collection.rsplit('/').next().unwrap_or_default();
                fs::write(self.folder.join(format!("{name}.json")), serde_json::to_vec_pretty(&list)?)?;
            }
        }
        Ok(())
    }
}

async fn serve_driver(nodes: Vec<Host>, client: ApiClient, disks: Arc<Disks>) -> Result<()> {
    let plugins = try_join_all(nodes.iter().map(|node| driver::serve(node, disks.clone())));
    tokio::try_join!(plugins, attacher::run(&client, &disks)).map(drop)
}

/// Also fails if a log has a panic.
fn keep_logs(cluster: &Cluster, folder: &Path) -> Result<()> {
    let history = cluster.spec.dir.join(HISTORY_DIR).join(history::FILE_NAME);
    if history.exists() {
        fs::copy(history, folder.join(history::FILE_NAME))?;
    }

    let mut panicked = Vec::new();
    for host in cluster.spec.masters().into_iter().chain(hosts::nodes(cluster)) {
        let Ok(log) = fs::read(cluster.component(&host).log()) else { continue };
        fs::write(folder.join(format!("{}.log", host.name)), &log)?;
        if String::from_utf8_lossy(&log).contains("panicked") {
            panicked.push(host.name);
        }
    }
    ensure!(panicked.is_empty(), "the logs of {} have a panic", panicked.join(" and "));
    Ok(())
}
