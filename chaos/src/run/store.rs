//! A run on a store.

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, Result, bail};
use rand::{SeedableRng as _, rngs::StdRng};
use tokio::{task::JoinSet, time::Instant};
use tokio_util::sync::CancellationToken;
use xebec_chaos_core::history::Answer;
use xebec_cluster::with_cleanup;

use super::{
    Flags, Recorder, cleanup::remove_keys, context::Run, live_checker::LiveChecker, nemesis::inject_faults,
    observer::observe, output, probe::probe, stall_detector,
};
use crate::{
    etcd::Etcd,
    faults::{ClusterState, FaultTarget, Selection, capabilities, store_capabilities},
    own_command::CommandEnvironment,
    stores::{Hosts, Member, Program, StoreCluster},
    workloads::{Client, Workload},
};

/// A new store must answer within this time.
const START_MAX: Duration = Duration::from_secs(60);
/// Clients must end within this time after they were stopped, beyond the timeout of their last request.
const CLIENTS_END_MAX: Duration = Duration::from_secs(20);

/// Runs the workloads and faults against a store, and writes the history to the run's folder.
///
/// # Errors
/// The store does not come up, or a client or fault fails in a way of its own.
pub(super) async fn execute(run: &Run<'_>) -> Result<()> {
    let workloads = run.flags.chosen_workloads()?;
    let Some(program) = program(run.flags)? else {
        return work(run, None, &workloads, &run.select_faults(&[])?).await;
    };

    let basic = store_capabilities(&program, run.flags.upgrade_to.is_some());
    let faults = run.select_faults(&capabilities(&basic, run.flags.members().into()))?;

    let mut cluster = StoreCluster::create(&program, run.folder, &run.cluster_options(&faults))?;
    let outcome = work(run, Some(cluster.hosts()), &workloads, &faults).await;
    with_cleanup(outcome, cluster.remove().context("cannot remove the store under test"))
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

async fn work(run: &Run<'_>, hosts: Option<&Hosts>, workloads: &[&'static Workload], faults: &Selection) -> Result<()> {
    let flags = run.flags;
    let (names, members) = connect(flags, hosts)?;
    wait_until_ready(&members, hosts, run.stop).await?;

    let workload_names: Vec<&str> = workloads.iter().map(|workload| workload.name).collect();
    let recorder = run.begin_history(faults, &workload_names).await?;

    let observing = CancellationToken::new();
    let working = CancellationToken::new();
    let mut tasks = JoinSet::new();
    let leader = observe(&members, &names, &recorder, &observing, &mut tasks);
    let stall_detector = stall_detector::start(&recorder)?;
    // A stock etcd panics by design, for instance when its disk fails.
    let logs = if flags.etcd.is_none() { hosts.map(Hosts::logs) } else { None };
    let listening = output::listen(&recorder, logs.unwrap_or_default())?;

    let prefix = format!("chaos/{}-{}/", run.seed, jiff::Timestamp::now().as_second());
    let environment = environment(run, hosts).with("PREFIX", &prefix);
    start_clients(run, workloads, &prefix, &recorder, &members, &working, &mut tasks);
    let commands = run.start_commands(&environment, &recorder, &working);

    let turns = run.schedule(faults, run.flags.outage_max());
    let target = FaultTarget { hosts, recorder: &recorder, environment: &environment };
    let state = || ClusterState::of_store(members.len(), leader.index());
    let live_checker = LiveChecker::begin(flags.until_violated, &recorder, run.stop);
    let result = inject_faults(flags.time, turns, &target, state, &live_checker.over).await;

    // The history so far is checked whatever went wrong.
    working.cancel();
    observing.cancel();
    let limit = CLIENTS_END_MAX + run.flags.request_timeout();
    let ended = tokio::time::timeout(limit, async { while tasks.join_next().await.is_some() {} }).await;
    let looked = live_checker.end().await;
    let exited = commands.end().await;
    drop((stall_detector, listening));
    let written = recorder.finish().context("cannot write the history");

    let ended = ended.map_err(|_| anyhow::anyhow!("the clients did not stop in time"));
    let outcome = written.and(result).and(exited).and(looked.map(drop)).and(ended);

    // A store that the run started goes with all its keys.
    if hosts.is_some() {
        return outcome;
    }
    tasks.shutdown().await;
    with_cleanup(outcome, remove_keys(&members, &prefix).await)
}

/// The members' names, and a client of each.
fn connect(flags: &Flags, hosts: Option<&Hosts>) -> Result<(Vec<String>, Arc<Vec<Etcd>>)> {
    let Some(hosts) = hosts else {
        let clients = flags.endpoints.iter().map(|url| flags.client_of(url)).collect::<Result<_>>()?;
        return Ok((flags.endpoints.clone(), Arc::new(clients)));
    };

    let names = hosts.members().iter().map(|member| member.name().to_owned()).collect();
    let clients = hosts.members().iter().map(Member::client).collect::<Result<_>>()?;
    Ok((names, Arc::new(clients)))
}

fn environment(run: &Run<'_>, hosts: Option<&Hosts>) -> CommandEnvironment {
    let (endpoints, tls) = match hosts {
        Some(hosts) => (hosts.members().iter().map(Member::client_url).collect(), Some(hosts.member(0).tls.clone())),
        None => (run.flags.endpoints.clone(), run.flags.tls()),
    };
    CommandEnvironment::new(run.folder, run.seed, endpoints).with_tls(tls.as_ref())
}

async fn wait_until_ready(members: &[Etcd], hosts: Option<&Hosts>, stop: &CancellationToken) -> Result<()> {
    let deadline = Instant::now() + START_MAX;
    for etcd in members {
        loop {
            let answered = tokio::time::timeout(Duration::from_secs(1), etcd.get("\0")).await;
            // For instance because of a mistyped --member-arg.
            for member in hosts.iter().flat_map(|hosts| hosts.members()) {
                member.slot.ensure_running().with_context(|| format!("{} does not start", member.name()))?;
            }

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
    run: &Run<'_>,
    workloads: &[&'static Workload],
    prefix: &str,
    recorder: &Arc<Recorder>,
    members: &Arc<Vec<Etcd>>,
    stop: &CancellationToken,
    tasks: &mut JoinSet<()>,
) {
    let mut number = run.seed;
    for workload in workloads {
        let count = run.flags.clients(workload.clients);
        for index in 0..count {
            number = number.wrapping_add(0x9e37_79b9);
            let rng = StdRng::seed_from_u64(number);
            let client =
                Client::new((index, count), rng, Arc::clone(recorder), Arc::clone(members), prefix, stop.clone());
            tasks.spawn((workload.work)(client.at_pace(run.pace.clone()).with_timeout(run.flags.request_timeout())));
        }
    }

    // With `--workload none`, the user's own workloads have the store to themselves.
    if !workloads.is_empty() {
        let prefix = prefix.to_owned();
        let write = move |etcd: Etcd, key: &str, value| {
            let key = format!("{prefix}{key}");
            async move { Ok(Answer { revision: Some(etcd.put(&key, value, 0).await?), ..Answer::default() }) }
        };
        tasks.spawn(probe(members.to_vec(), run.flags.outage_max(), Arc::clone(recorder), stop.clone(), write));
    }
}
