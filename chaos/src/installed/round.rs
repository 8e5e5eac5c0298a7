//! One command under one fault, and the checks around it.

use std::{thread, time::Duration};

use anyhow::{Context as _, Result, ensure};

use super::{
    cluster::{Cluster, SERVE_MAX, words},
    faults::{self, Fault},
    host::Host,
    operations::Operation,
    operator::{self, CONTENT},
    schedule::Round,
    shared_state,
};

/// Time for which a fault lasts before `xebec status` is checked. A command that has not ended by then is killed.
const FAULT_TIME: Duration = Duration::from_secs(5);
/// Times in a row that `xebec status` must be content between failed requests; once can be a failover.
const CONTRADICTIONS_MAX: usize = 3;

pub fn play(cluster: &Cluster, round: &Round) -> Result<()> {
    let hosts = round.hosts.map(|index| &cluster.hosts[index]);
    let own = hosts[0];
    let first_write = cluster.ledger().count();
    let command = round.operation.prepare(cluster, hosts)?;
    if round.operation == Operation::RestoreSurvivor {
        cluster.ledger().forfeit_since(first_write);
    }

    if round.operation.is_mistake() {
        make_mistake(cluster, own, &command)?;
    } else if round.fault == Fault::None {
        cluster.require(own, &command)?;
    } else if !run_under_fault(cluster, round, &command)? && round.operation.is_restore() {
        cluster.require(own, &command).context("a restore cannot be repeated")?;
    }
    if round.operation == Operation::Rollback {
        cluster.ledger().forfeit_since(first_write);
    }

    faults::heal(cluster)?;
    operator::follow_advice(cluster)?;
    if round.fault == Fault::ResumeLate {
        cluster.require(own, &words(&format!("member transfer-leader {}", hosts[1].name)))?;
        let ended = cluster.run(own, &command)?;
        println!("  {} when run again", if ended.is_success { "carried out" } else { "refused" });
        operator::follow_advice(cluster)?;
    }
    check_healthy(cluster)
}

/// Whether the command refuses is its own choice; it must do no harm.
fn make_mistake(cluster: &Cluster, host: &Host, command: &[String]) -> Result<()> {
    cluster.wait_for_write()?;
    let ended = cluster.run(host, command)?;
    println!("  {}", if ended.is_success { "carried out" } else { "refused" });

    for host in cluster.members().filter(|host| host.service().pid().is_some()) {
        cluster.check_writes(host).context("a command that was not forced has cost writes or the quorum")?;
    }
    cluster.retry(SERVE_MAX, || cluster.check_serving()).context("a command that was not forced has taken the API down")
}

/// Returns whether the command succeeded. The fault is healed afterwards.
fn run_under_fault(cluster: &Cluster, round: &Round, command: &[String]) -> Result<bool> {
    let victim = &cluster.hosts[round.victim];
    if round.delay.is_none() {
        round.fault.inject(cluster, victim)?;
    }
    let mut running = cluster.hosts[round.hosts[0]].spawn(command)?;
    if let Some(delay) = round.delay {
        // If the command ends sooner, the fault follows at once, and finds what it has not synced.
        cluster.wait(&mut running, delay).ok();
        round.fault.inject(cluster, victim)?;
    }

    if !round.fault.only_kills_the_command() {
        thread::sleep(FAULT_TIME);
    }
    let outcome = running.outcome()?;
    running.interrupt()?;
    println!("  {}", outcome.map_or("interrupted", |is_success| if is_success { "succeeded" } else { "failed" }));

    let checked = check_status_is_honest(cluster, victim);
    faults::heal(cluster)?;
    checked.map(|()| outcome == Some(true))
}

fn check_status_is_honest(cluster: &Cluster, victim: &Host) -> Result<()> {
    let witness = cluster.members().find(|host| host.name != victim.name && host.service().pid().is_some());
    let Some(witness) = witness else { return Ok(()) };

    for _ in 0..CONTRADICTIONS_MAX {
        if cluster.check_serving().is_ok() || !cluster.run(witness, &words("status"))?.output.contains(CONTENT) {
            return Ok(());
        }
    }
    cluster.check_serving().with_context(|| format!("`xebec status` on {} is content while clients fail", witness.name))
}

fn check_healthy(cluster: &Cluster) -> Result<()> {
    let serves = cluster.retry(SERVE_MAX, || {
        let holders = cluster.holders()?;
        ensure!(holders.len() == 1, "the virtual IP is held by {holders:?}");
        cluster.check_serving()
    });
    serves.context("`xebec status` is content while clients fail")?;

    cluster.wait_for_write()?;
    for host in &cluster.hosts {
        cluster.check_writes(host)?;
        host.check_no_panic()?;
    }
    shared_state::check(cluster)?;
    cluster.ledger().check_revisions()
}
