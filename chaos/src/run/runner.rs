//! The runner: starts the system under test, the clients and the nemesis, then checks the history.

use std::{
    fs::{self, File},
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use futures::{FutureExt as _, future::LocalBoxFuture};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::{task::JoinSet, time::Instant};
use tokio_util::sync::CancellationToken;
use xebec_chaos_core::{history::Header, report::summary, verdict::Verdict};
use xebec_chaos_disk::Names;

use super::{
    DiskNames, Flags, Recorder,
    check::{check_folder, results},
    cleanup::remove_keys,
    live_checker::LiveChecker,
    nemesis::inject_faults,
    observer::observe,
    output,
    schedule::schedule,
    stall_detector,
};
use crate::{
    etcd::Etcd,
    faults::{ClusterState, Fault, Requirement, store_capabilities},
    stores::{Hosts, Member, Program, StoreCluster, StoreOptions},
    workloads::{Client, Pace, Workload},
};

/// Runs that may begin within one second with one seed, each in a folder of its own.
const SAME_SECOND_MAX: usize = 16;
/// A new store must answer within this time.
const START_MAX: Duration = Duration::from_secs(60);
/// Clients must end within this time after they were stopped.
const CLIENTS_END_MAX: Duration = Duration::from_secs(20);

/// Runs it all; prints where the report is.
///
/// # Errors
/// Something was violated or left undecided, or the run could not be made.
pub fn run(flags: Flags, stop: CancellationToken) -> LocalBoxFuture<'static, Result<()>> {
    // Boxed: compiled here once, and not into every program that waits for it.
    run_until(flags, stop).boxed_local()
}

async fn run_until(flags: Flags, stop: CancellationToken) -> Result<()> {
    if let Some(listing) = flags.listing() {
        print!("{listing}");
        return Ok(());
    }
    if let Some(folder) = &flags.judge {
        return conclude(folder);
    }
    if !flags.summary.is_empty() {
        return summarize(&flags.summary);
    }

    let seed = flags.seed.unwrap_or_else(|| rand::rng().random_range(1..1_000_000_000));
    let folder = new_folder(&flags.out, seed)?;
    if let Some(choice) = flags.plane() {
        let outcome = super::plane::execute(&flags, &choice, seed, &folder, &stop).await;
        // The history is checked even if the run failed.
        let recorded = folder.join("history.jsonl").exists();
        let checked = if recorded { conclude(&folder) } else { Ok(()) };
        return outcome.and(checked);
    }

    let program = program(&flags)?;
    let faults = match &program {
        Some(program) => flags.chosen_faults(&store_capabilities(program, flags.upgrade_to.is_some()))?,
        None => Vec::new(),
    };

    let start = |program| StoreCluster::start(program, &folder, &store_options(&flags, &faults));
    let mut cluster = program.as_ref().map(start).transpose()?;
    let hosts = cluster.as_ref().map(StoreCluster::hosts);
    let outcome = execute(&flags, seed, &folder, (hosts, &faults), &stop).await;
    let removed = cluster.as_mut().map_or(Ok(()), StoreCluster::remove);

    // The history is checked even if the run failed.
    let recorded = folder.join("history.jsonl").exists();
    let checked = if recorded { conclude(&folder) } else { Ok(()) };
    outcome?;
    removed.context("cannot remove the store under test")?;
    checked
}

/// Checks a run's history and prints the results; fails if a check does.
fn conclude(folder: &Path) -> Result<()> {
    let results = check_folder(folder)?;
    let verdicts = &results.verdicts;
    for figure in &results.figures {
        println!("{figure}");
    }
    for verdict in verdicts {
        println!("{verdict}");
    }
    if results.standstill > 0 {
        let longest = Duration::from_nanos(results.standstill);
        println!("the machine stalled for up to {longest:.2?}; the report shows when");
    }
    println!("report: {}", folder.join("report.html").display());

    let failed = verdicts.iter().filter(|verdict| !verdict.passes());
    let failed: Vec<_> = failed.map(why).collect();
    if verdicts.is_empty() {
        bail!("nothing was recorded that could be checked");
    }
    if !failed.is_empty() {
        bail!("checks failed: {}", failed.join("; "));
    }
    Ok(())
}

/// One line about a failed check, for the error message.
fn why(verdict: &Verdict) -> String {
    match verdict.violations.first() {
        Some(first) => format!("{} ({}: {})", verdict.checker, first.anomaly, first.explanation),
        None => format!("{} ({})", verdict.checker, verdict.outcome),
    }
}

/// Prints a summary of several runs; fails if any of their checks did.
fn summarize(folders: &[PathBuf]) -> Result<()> {
    let runs = results(folders)?;
    print!("{}", summary(&runs));
    ensure!(runs.iter().all(|run| run.held() == run.verdicts.len()), "some checks failed");
    Ok(())
}

fn new_folder(out: &Path, seed: u64) -> Result<PathBuf> {
    let out = std::path::absolute(out)?;
    fs::create_dir_all(&out).with_context(|| format!("cannot make {}", out.display()))?;
    let name = format!("{}-{seed}", jiff::Timestamp::now().strftime("%Y%m%d-%H%M%S"));
    let others = (2..=SAME_SECOND_MAX).map(|number| format!("{name}-{number}"));
    for folder in std::iter::once(name.clone()).chain(others).map(|name| out.join(name)) {
        match fs::create_dir(&folder) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            made => return made.map(|()| folder.clone()).with_context(|| format!("cannot make {}", folder.display())),
        }
    }
    bail!("{SAME_SECOND_MAX} runs with seed {seed} began this second in {}: choose another --out", out.display())
}

/// What the members run, if the run starts them.
fn program(flags: &Flags) -> Result<Option<Program>> {
    if !flags.endpoints.is_empty() {
        return Ok(None);
    }
    Ok(Some(match &flags.etcd {
        Some(etcd) => Program::Etcd(etcd.clone()),
        None => Program::Xebec(flags.program()?),
    }))
}

/// What members need so that these faults are possible.
pub(super) fn store_options(flags: &Flags, faults: &[&Fault]) -> StoreOptions {
    let needed = |needs| faults.iter().any(|fault| fault.needs == needs);
    let names = match flags.disk {
        DiskNames::Strict => Names::Strict,
        DiskNames::Journal => Names::Journal,
    };
    StoreOptions {
        disks: needed(Requirement::Disks).then_some(names),
        clocks: needed(Requirement::Clocks) || needed(Requirement::NodeClocks),
        upgrade_to: flags.upgrade_to.clone(),
    }
}

async fn execute(
    flags: &Flags,
    seed: u64,
    folder: &Path,
    (hosts, faults): (Option<&Hosts>, &[&'static Fault]),
    stop: &CancellationToken,
) -> Result<()> {
    let workloads = flags.chosen_workloads()?;
    let names: Vec<String> = match hosts {
        Some(hosts) => hosts.members().iter().map(|member| member.name().to_owned()).collect(),
        None => flags.endpoints.clone(),
    };
    let members: Result<Vec<_>> = match hosts {
        Some(hosts) => hosts.members().iter().map(Member::client).collect(),
        None => flags.endpoints.iter().map(|url| flags.client_of(url)).collect(),
    };
    let members = Arc::new(members?);

    wait_until_ready(&members, stop).await?;
    settle_disk(folder).await?;
    let recorder = Recorder::create(&folder.join("history.jsonl"), &header(flags, seed))?;
    let recorder = Arc::new(recorder);
    eprintln!("seed {seed}, folder {}", folder.display());

    let observing = CancellationToken::new();
    let working = CancellationToken::new();
    let mut tasks = JoinSet::new();
    let leader = observe(&members, &names, &recorder, &observing, &mut tasks);
    let stall_detector = stall_detector::start(&recorder)?;
    // A stock etcd panics by design, for instance when its disk fails.
    let logs = if flags.etcd.is_none() { hosts.map(Hosts::logs) } else { None };
    let listening = output::listen(&recorder, logs.unwrap_or_default())?;

    let prefix = format!("chaos/{seed}-{}/", jiff::Timestamp::now().as_second());
    start_clients(&workloads, (seed, &prefix, flags.pace()), &recorder, &members, &working, &mut tasks);

    let turns = schedule(faults, flags.time, seed);
    let state = || ClusterState::of_store(members.len(), leader.index());
    let live_checker = LiveChecker::begin(flags.until_violated, &recorder, stop);
    let result = inject_faults(flags.time, turns, hosts, state, &recorder, &live_checker.over).await;

    // The history so far is checked whatever went wrong.
    working.cancel();
    observing.cancel();
    let ended = tokio::time::timeout(CLIENTS_END_MAX, async { while tasks.join_next().await.is_some() {} }).await;
    let looked = live_checker.end().await;
    drop((stall_detector, listening));
    let written = recorder.finish().context("cannot write the history");

    // A store that the run started goes with all its keys.
    if hosts.is_none() {
        tasks.shutdown().await;
        remove_keys(&members, &prefix).await?;
    }

    written?;
    result?;
    looked?;
    ended.map_err(|_| anyhow::anyhow!("the clients did not stop in time"))
}

/// Flushes the file system before the run. All hosts share it with whatever the machine did last, such as a build. A
/// container's exit syncs the whole file system (the kernel's `ovl_sync_fs`), which would block the stores' fsyncs for
/// seconds during a fault.
pub(super) async fn settle_disk(folder: &Path) -> Result<()> {
    let folder = File::open(folder)?;
    tokio::task::spawn_blocking(move || nix::unistd::syncfs(&folder)).await?.context("cannot write the disk out")
}

pub(super) fn header(flags: &Flags, seed: u64) -> Header {
    let system = match (&flags.etcd, flags.endpoints.is_empty()) {
        _ if flags.plane().is_some() => flags.plane_in_words(),
        (Some(etcd), _) => format!("three members of {}", etcd.display()),
        (None, true) => "three members of xebec store".to_owned(),
        (None, false) => flags.endpoints.join(", "),
    };
    Header {
        seed,
        command: flags.command(seed),
        started: jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
        system,
        machine: xebec_machine::describe(),
        ..Header::default()
    }
}

async fn wait_until_ready(members: &[Etcd], stop: &CancellationToken) -> Result<()> {
    let deadline = Instant::now() + START_MAX;
    for etcd in members {
        loop {
            let answered = tokio::time::timeout(Duration::from_secs(1), etcd.get("\0")).await;
            match answered {
                Ok(Ok(_)) => break,
                _ if stop.is_cancelled() => bail!("interrupted"),
                _ if Instant::now() > deadline => bail!("the store is not responding: {answered:?}"),
                _ => tokio::time::sleep(Duration::from_millis(100)).await,
            }
        }
    }
    Ok(())
}

fn start_clients(
    workloads: &[&'static Workload],
    (seed, prefix, pace): (u64, &str, Option<Arc<Pace>>),
    recorder: &Arc<Recorder>,
    members: &Arc<Vec<Etcd>>,
    stop: &CancellationToken,
    tasks: &mut JoinSet<()>,
) {
    let mut number = seed;
    for workload in workloads {
        for index in 0..workload.clients {
            number = number.wrapping_add(0x9e37_79b9);
            let rng = StdRng::seed_from_u64(number);
            let of = (index, workload.clients);
            let recorder = Arc::clone(recorder);
            let members = Arc::clone(members);
            let client = Client::new(of, rng, recorder, members, prefix, stop.clone());
            tasks.spawn((workload.work)(client.at_pace(pace.clone())));
        }
    }
}
