//! A run on the control plane.

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, Result, bail};
use rand::{SeedableRng as _, rngs::StdRng};
use tokio::{task::JoinSet, time::Instant};
use tokio_util::sync::CancellationToken;
use xebec_chaos_core::history::settings::RunSettings;
use xebec_cluster::with_cleanup;

use super::{
    Recorder,
    context::Run,
    live_checker::LiveChecker,
    nemesis::inject_faults,
    observer::{Leader, observe},
    output,
    probe::probe,
    stall_detector,
};
use crate::{
    api::ApiClient,
    faults::{ClusterState, FaultTarget, Requirement, Selection, capabilities, plane_capabilities},
    own_command::CommandEnvironment,
    plane::{self, Choice, InformerCaches, PlaneWorkload, Target, WorkloadContext},
    stores::Hosts,
    workloads::Client,
};

/// Informers must have listed everything within this time.
const INFORMED_MAX: Duration = Duration::from_secs(60);
/// Clients, and what they wait for, must have ended within this time after the last fault.
const SETTLE_MAX: Duration = Duration::from_secs(60);
/// Once nothing is waited for any more, clients end within this time.
const CLIENTS_END_MAX: Duration = Duration::from_secs(10);

/// Runs the workloads and faults against a control plane, and writes the history to the run's folder.
///
/// # Errors
/// The cluster does not come up, or a client or fault fails in a way of its own.
pub(super) async fn execute(run: &Run<'_>, choice: &Choice) -> Result<()> {
    // Flags are validated before a cluster is started.
    let flags = run.flags;
    let workloads = flags.chosen_plane_workloads()?;
    let plan = choice.plan(flags.program()?, run.folder)?;
    let mut basic = plan.as_ref().map(|plan| plane_capabilities(&plan.spec)).unwrap_or_default();
    if plan.is_some() && flags.upgrade_to.is_some() {
        basic.push(Requirement::Builds);
    }
    let faults = run.select_faults(&capabilities(&basic, run.flags.members().into()))?;

    let options = run.cluster_options(&faults);
    let mut target = Target::start(choice, plan, run.folder, &options, run.flags.request_timeout()).await?;
    let namespace = format!("chaos-{}-{}", run.seed, jiff::Timestamp::now().as_second());
    let outcome = work(run, &target, &namespace, &workloads, &faults).await;

    let left = target.leave(&namespace).await;
    let removed = target.remove().await.context("cannot remove the cluster under test");
    with_cleanup(outcome, left.and(removed))
}

async fn work(
    run: &Run<'_>,
    target: &Target,
    namespace: &str,
    workloads: &[&'static PlaneWorkload],
    faults: &Selection,
) -> Result<()> {
    let (nodes, image) = target.prepare(namespace).await?;
    let workload_names: Vec<&str> = workloads.iter().map(|workload| workload.name).collect();
    let recorder = run.begin_history(faults, &workload_names).await?;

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
    informed(&world, target.apis().len() * plane::WATCHED_KINDS.len(), run.stop).await?;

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
    start_clients(run, workloads, &recorder, target, &stage, &working, &mut clients).await?;
    let environment = environment(run, target).with("NAMESPACE", namespace);
    let commands = run.start_commands(&environment, &recorder, &working);

    let state = || ClusterState {
        members: names.len(),
        leader: leader.as_ref().and_then(Leader::index),
        scheduler: loops.scheduler(),
        controllers: loops.controllers(),
        workers: target.hosts().map_or(0, |hosts| hosts.spec.workers),
    };
    let turns = run.schedule(faults, run.flags.outage_max() * RunSettings::CONTROL_LOOPS_FACTOR);
    let fault_target = FaultTarget { hosts: target.hosts(), recorder: &recorder, environment: &environment };
    let live_checker = LiveChecker::begin(run.flags.until_violated, &recorder, run.stop);
    let broken = inject_faults(run.flags.time, turns, &fault_target, state, &live_checker.over).await;

    // The history so far is checked whatever went wrong.
    working.cancel();
    let mut ended = all_end(&mut clients, SETTLE_MAX).await;
    deadline.cancel();
    ended = ended || all_end(&mut clients, CLIENTS_END_MAX + run.flags.request_timeout()).await;
    let exited = commands.end().await;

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

    broken.and(exited).and(rested)?;
    if !ended || !silent {
        bail!("the clients did not stop in time");
    }
    Ok(())
}

fn environment(run: &Run<'_>, target: &Target) -> CommandEnvironment {
    let masters = target.hosts().into_iter().flat_map(Hosts::members);
    let endpoints = masters.map(|master| master.host.api_url()).collect();
    CommandEnvironment::new(run.folder, run.seed, endpoints).with("KUBECONFIG", target.kubeconfig())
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

async fn start_clients(
    run: &Run<'_>,
    workloads: &[&'static PlaneWorkload],
    recorder: &Arc<Recorder>,
    target: &Target,
    stage: &Arc<WorkloadContext>,
    stop: &CancellationToken,
    tasks: &mut JoinSet<()>,
) -> Result<()> {
    let members: Arc<Vec<ApiClient>> = Arc::new(target.apis().iter().map(|(_, api)| api.clone()).collect());
    let mut number = run.seed;
    for workload in workloads {
        // Workloads that measure latency have a client for each figure, and are exempt from the rate limit.
        let count = if workload.measures { workload.clients } else { run.flags.clients(workload.clients) };
        let pace = if workload.measures { None } else { run.pace.clone() };

        for index in 0..count {
            number = number.wrapping_add(0x9e37_79b9);
            let rng = StdRng::seed_from_u64(number);
            let client = Client::new((index, count), rng, Arc::clone(recorder), Arc::clone(&members), "", stop.clone());
            let client = client.at_pace(pace.clone()).with_timeout(run.flags.request_timeout());
            tasks.spawn((workload.work)(client, Arc::clone(stage)));
        }
    }

    if !workloads.is_empty() {
        let timeout = run.flags.outage_max();
        let apis = target.open_clients(timeout).await?.into_iter().map(|(_, api)| api).collect();
        let stage = Arc::clone(stage);
        let write = move |api, key: &str, value| plane::write_register(api, Arc::clone(&stage), key.to_owned(), value);
        tasks.spawn(probe(apis, timeout, Arc::clone(recorder), stop.clone(), write));
    }
    Ok(())
}
