//! A run on the control plane.

use std::{path::Path, sync::Arc, time::Duration};

use anyhow::{Context as _, Result, bail};
use rand::{SeedableRng as _, rngs::StdRng};
use tokio::{task::JoinSet, time::Instant};
use tokio_util::sync::CancellationToken;

use super::{
    Flags, Recorder,
    live_checker::LiveChecker,
    nemesis::inject_faults,
    observer::{Leader, observe},
    output,
    runner::{header, settle_disk, store_options},
    schedule::schedule,
    stall_detector,
};
use crate::{
    api::ApiClient,
    faults::{ClusterState, Fault, Requirement, plane_capabilities},
    plane::{self, Choice, InformerCaches, PlaneWorkload, Target, WorkloadContext},
    stores::Hosts,
    workloads::{Client, Pace},
};

/// Informers must have listed everything within this time.
const INFORMED_MAX: Duration = Duration::from_secs(60);
/// Clients, and what they wait for, must have ended within this time after the last fault.
const SETTLE_MAX: Duration = Duration::from_secs(60);
/// Once nothing is waited for any more, clients end within this time.
const CLIENTS_END_MAX: Duration = Duration::from_secs(10);

/// Runs the workloads and faults against a control plane, and writes the history to `folder`.
///
/// # Errors
/// The cluster does not come up, or a client or fault fails in a way of its own.
pub(super) async fn execute(
    flags: &Flags,
    choice: &Choice,
    seed: u64,
    folder: &Path,
    stop: &CancellationToken,
) -> Result<()> {
    // Flags are validated before a cluster is started.
    let workloads = flags.chosen_plane_workloads()?;
    let plan = choice.plan(flags.program()?, folder)?;
    let mut available = plan.as_ref().map(|plan| plane_capabilities(&plan.spec)).unwrap_or_default();
    if plan.is_some() && flags.upgrade_to.is_some() {
        available.push(Requirement::Builds);
    }
    let faults = flags.chosen_faults(&available)?;

    let mut target = Target::start(choice, plan, folder, &store_options(flags, &faults)).await?;
    let namespace = format!("chaos-{seed}-{}", jiff::Timestamp::now().as_second());
    let outcome = work(flags, seed, folder, &target, &namespace, (&workloads, &faults), stop).await;

    let left = target.leave(&namespace).await;
    let removed = target.remove().await;
    outcome?;
    left?;
    removed.context("cannot remove the cluster under test")
}

async fn work(
    flags: &Flags,
    seed: u64,
    folder: &Path,
    target: &Target,
    namespace: &str,
    (workloads, faults): (&[&'static PlaneWorkload], &[&'static Fault]),
    stop: &CancellationToken,
) -> Result<()> {
    let (nodes, image) = target.prepare(namespace).await?;
    settle_disk(folder).await?;
    let recorder = Arc::new(Recorder::create(&folder.join("history.jsonl"), &header(flags, seed))?);
    eprintln!("seed {seed}, folder {}", folder.display());

    let world = Arc::new(InformerCaches::new());
    let observing = CancellationToken::new();
    let working = CancellationToken::new();
    let mut observers = JoinSet::new();
    let mut clients = JoinSet::new();

    plane::watch_all(target.apis(), namespace, &world, &recorder, &observing, &mut observers);
    let names: Vec<String> = target.apis().iter().map(|(name, _)| name.clone()).collect();
    let loops = plane::observe_loops(&world, &names, &recorder, &observing, &mut observers);
    plane::measure_recovery(target, &world, &recorder, &observing, &mut observers);
    let stores = Arc::new(target.stores().to_vec());
    let leader = (!stores.is_empty()).then(|| observe(&stores, &names, &recorder, &observing, &mut observers));
    informed(&world, target.apis().len() * plane::WATCHED_KINDS.len(), stop).await?;

    let stall_detector = stall_detector::start(&recorder)?;
    let listening = output::listen(&recorder, target.hosts().map(Hosts::logs).unwrap_or_default())?;

    let deadline = CancellationToken::new();
    let stage = Arc::new(WorkloadContext {
        namespace: namespace.to_owned(),
        world: Arc::clone(&world),
        nodes,
        image: image.to_owned(),
        node_network: target.node_network(),
        pace: target.pace(),
        deadline: deadline.clone(),
    });
    let pace = flags.pace();
    start_clients(workloads, (seed, pace), &recorder, target.apis(), &stage, &working, &mut clients);

    let state = || ClusterState {
        members: names.len(),
        leader: leader.as_ref().and_then(Leader::index),
        scheduler: loops.scheduler(),
        controllers: loops.controllers(),
        workers: target.hosts().map_or(0, |hosts| hosts.spec.workers),
    };
    let turns = schedule(faults, flags.time, seed);
    let live_checker = LiveChecker::begin(flags.until_violated, &recorder, stop);
    let broken = inject_faults(flags.time, turns, target.hosts(), state, &recorder, &live_checker.over).await;

    // The history so far is checked whatever went wrong.
    working.cancel();
    let mut ended = all_end(&mut clients, SETTLE_MAX).await;
    deadline.cancel();
    ended = ended || all_end(&mut clients, CLIENTS_END_MAX).await;

    // After a violation there is no need to wait for the cluster to settle.
    let rested = match live_checker.end().await {
        Ok(true) => Ok(()),
        Ok(false) => plane::end(target, &world, namespace, &recorder).await,
        Err(error) => Err(error),
    };

    observing.cancel();
    let silent = all_end(&mut observers, CLIENTS_END_MAX).await;
    drop((stall_detector, listening));
    recorder.finish().context("cannot write the history")?;

    broken?;
    rested?;
    if !ended || !silent {
        bail!("the clients did not stop in time");
    }
    Ok(())
}

async fn all_end(tasks: &mut JoinSet<()>, limit: Duration) -> bool {
    tokio::time::timeout(limit, async { while tasks.join_next().await.is_some() {} }).await.is_ok()
}

async fn informed(world: &InformerCaches, informers: usize, stop: &CancellationToken) -> Result<()> {
    let deadline = Instant::now() + INFORMED_MAX;
    while world.contents().len() < informers {
        if stop.is_cancelled() {
            bail!("interrupted");
        }
        if Instant::now() > deadline {
            bail!("only {} of {informers} informers have a list", world.contents().len());
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

fn start_clients(
    workloads: &[&'static PlaneWorkload],
    (seed, pace): (u64, Option<Arc<Pace>>),
    recorder: &Arc<Recorder>,
    apis: &[(String, ApiClient)],
    stage: &Arc<WorkloadContext>,
    stop: &CancellationToken,
    tasks: &mut JoinSet<()>,
) {
    let members: Arc<Vec<ApiClient>> = Arc::new(apis.iter().map(|(_, api)| api.clone()).collect());
    let mut number = seed;
    for workload in workloads {
        for index in 0..workload.clients {
            number = number.wrapping_add(0x9e37_79b9);
            let of = (index, workload.clients);
            let rng = StdRng::seed_from_u64(number);
            let client = Client::new(of, rng, Arc::clone(recorder), Arc::clone(&members), "", stop.clone());
            // Latency probes are exempt from the rate limit.
            let client = client.at_pace(if workload.measures { None } else { pace.clone() });
            tasks.spawn((workload.work)(client, Arc::clone(stage)));
        }
    }
}
