//! One measurement of a cell: a new store, a client at each member, and the fault.

use std::{
    collections::BTreeSet,
    net::Ipv4Addr,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use futures::future::join_all;
use nix::sched::{CloneFlags, unshare};
use tokio::{
    runtime::{Builder, Runtime},
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;
use xebec_chaos_core::matrix::{COMPARED_FROM, Measurement, Service};
use xebec_chaos_disk::Names;
use xebec_cluster::with_cleanup;
use xebec_machine::process::wait_for;

use super::{
    cell::{Cell, Role},
    clients::{self, Window},
    faults::Victim,
};
use crate::{
    etcd::Etcd,
    stores::{ClusterOptions, Hosts, Member, Program, StoreCluster},
};

const START_MAX: Duration = Duration::from_secs(60);
const WARM_UP: Duration = Duration::from_secs(3);
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// Shorter than an election timeout, so that few terms pass unseen.
const STATUS_INTERVAL: Duration = Duration::from_millis(300);
const KEY: &str = "matrix";

/// What is measured, and how.
pub(super) struct Setup<'run> {
    pub(super) program: &'run Program,
    pub(super) arguments: &'run [String],
    pub(super) time: Duration,
    pub(super) stop: &'run CancellationToken,
}

/// Moves the calling thread into a new network namespace. The members' logs stay in `dir`.
pub(super) fn measure(cell: Cell, setup: &Setup<'_>, dir: &Path) -> Result<Measurement> {
    // The bridge and the rules on its ports stay out of the machine's own network namespace.
    unshare(CloneFlags::CLONE_NEWNET).context("failed to create a network namespace")?;

    // Simulated disks in every cell: on a shared real one, the cells would wait for each other's syncs.
    let options = ClusterOptions {
        members: cell.members,
        arguments: setup.arguments.to_vec(),
        disks: Some(Names::Journal),
        clocks: false,
        upgrade_to: None,
    };
    let mut cluster = StoreCluster::create(setup.program, dir, &options)?;
    let measured = measure_on(cluster.hosts(), cell, setup);
    with_cleanup(measured, cluster.remove())
}

fn measure_on(hosts: &Hosts, cell: Cell, setup: &Setup<'_>) -> Result<Measurement> {
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let members: Vec<Etcd> = {
        let _context = runtime.enter();
        hosts.members().iter().map(Member::client).collect::<Result<_>>()?
    };
    wait_until_serving(&runtime, hosts, &members)?;

    let window = Window { start: Instant::now() + WARM_UP, length: setup.time };
    let client = |etcd: Etcd| clients::send_on_schedule(window, move |number| send(etcd.clone(), number));
    let clients: Vec<_> = members.iter().map(|etcd| runtime.spawn(client(etcd.clone()))).collect();
    thread::sleep(WARM_UP);

    let (leader, term) = wait_for(START_MAX, "a leader", || Ok(runtime.block_on(leader(&members))))?;
    let victim = if cell.role == Role::Leader { leader } else { (leader + 1) % members.len() };
    let mut healthy = members.clone();
    healthy.remove(victim);
    let observing = CancellationToken::new();
    let elections = runtime.spawn(count_elections(healthy, term, observing.clone()));

    let is_over = || setup.stop.is_cancelled() || clients.iter().all(|client| client.is_finished());
    cell.fault.hold(&self::victim(hosts, victim)?, &is_over)?;
    observing.cancel();
    ensure!(!setup.stop.is_cancelled(), "interrupted");

    let mut services = Vec::new();
    for (index, client) in clients.into_iter().enumerate().filter(|(index, _)| *index != victim) {
        let service = Service::of(hosts.member(index).name().to_owned(), &runtime.block_on(client)?, COMPARED_FROM);
        services.push(service.context("no request was sent")?);
    }
    Ok(Measurement { services, changes: runtime.block_on(elections)? })
}

fn wait_until_serving(runtime: &Runtime, hosts: &Hosts, members: &[Etcd]) -> Result<()> {
    for (member, etcd) in hosts.members().iter().zip(members) {
        wait_for(START_MAX, &format!("{} to serve", member.name()), || {
            member.slot.ensure_running().with_context(|| format!("{} does not start", member.name()))?;
            Ok(runtime.block_on(async { timeout(STATUS_TIMEOUT, etcd.get(KEY)).await.ok()?.ok() }))
        })?;
    }
    Ok(())
}

fn victim(hosts: &Hosts, index: usize) -> Result<Victim<'_>> {
    let member = hosts.member(index);
    let namespace = member.host.network_namespace.as_deref().context("the member has no network namespace")?;

    let [a, b, c, _] = member.host.address.octets();
    let bridge = Ipv4Addr::new(a, b, c, 1);
    let peers = hosts.members().iter().map(|peer| peer.host.address).filter(|peer| *peer != member.host.address);
    let others = peers.chain([bridge]).collect();
    Ok(Victim { namespace, link: namespace, others, disk: member.disk()?, process: &member.slot })
}

/// A large write, a small one and a linearizable read take turns.
async fn send(etcd: Etcd, number: u64) -> bool {
    match number % 3 {
        0 => etcd.put_text(&format!("{KEY}/large"), clients::value()).await.is_ok(),
        1 => etcd.put_text(KEY, number.to_string()).await.is_ok(),
        _ => etcd.get(KEY).await.is_ok(),
    }
}

/// The index of the member that says it leads, and its term.
pub(crate) async fn leader(members: &[Etcd]) -> Option<(usize, u64)> {
    let responses = join_all(members.iter().map(|etcd| timeout(STATUS_TIMEOUT, etcd.status()))).await;
    let leaders = responses.into_iter().enumerate().filter_map(|(index, response)| {
        let status = response.ok()?.ok()?;
        (status.header?.member_id == status.leader).then_some((index, status.raft_term))
    });
    leaders.max_by_key(|(_, term)| *term)
}

/// The terms after `first_term` in which a healthy member has seen a leader.
async fn count_elections(healthy: Vec<Etcd>, first_term: u64, stop: CancellationToken) -> usize {
    let mut terms = BTreeSet::new();
    while !stop.is_cancelled() {
        let responses = join_all(healthy.iter().map(|etcd| timeout(STATUS_TIMEOUT, etcd.status()))).await;
        let led = responses.into_iter().flatten().flatten().filter(|status| status.leader != 0);
        terms.extend(led.map(|status| status.raft_term).filter(|term| *term > first_term));
        sleep(STATUS_INTERVAL).await;
    }
    terms.len()
}
