//! `--point-in-time`: all three masters are destroyed under writes, and only the backup directory survives.
//!
//! From one early archive, `xebec restore --at` must give exactly the writer's objects of each seeded moment, on a spare machine. Last
//! comes the real restore, `--at latest`, which must lack no more than the last seconds.

mod ledger;
mod writer;

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, anyhow, ensure};
use jiff::Timestamp;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use xebec_chaos_disk::Loss;

use super::{
    cluster::{Cluster, SERVE_MAX, words},
    host::Host,
    operator,
};
use ledger::{Ledger, Objects};

/// The age of the oldest acknowledged write that `--at latest` may lack.
const LOSS_MAX: Duration = Duration::from_secs(10);
/// Time of writes before the archive, and after it. The second is well above [`LOSS_MAX`], or the archive alone would pass.
const TIME_BEFORE_ARCHIVE: Duration = Duration::from_secs(2);
const TIME_AFTER_ARCHIVE: Duration = Duration::from_secs(25);
/// Acknowledged writes among which the moments are drawn, at least.
const WRITES_MIN: usize = 20;

/// What is left of the cluster.
struct Backup {
    archive: String,
    /// When `xebec backup` had ended.
    taken: Timestamp,
    /// When the first master was killed.
    destroyed: Timestamp,
}

pub(super) fn run(cluster: &Cluster, moments: u16, seed: u64) -> Result<()> {
    println!("{moments} moments with --seed {seed}");
    operator::install(cluster)?;
    operator::follow_advice(cluster)?;

    let stop_writer = cluster.stop.child_token();
    let (backup, ledger) = thread::scope(|scope| {
        let writing = scope.spawn(|| writer::keep_writing(&cluster.hosts, seed, &stop_writer));
        let backup = back_up_and_destroy(cluster);
        stop_writer.cancel();
        anyhow::Ok((backup?, writing.join().map_err(|_| anyhow!("the writer panicked"))??))
    })?;

    // As a file server loses what its clients have not synced.
    cluster.backups.power_loss(Loss::Unsynced)?;
    let acknowledged = ledger.0.iter().filter(|write| write.response.is_some()).count();
    println!("all masters are destroyed, after {acknowledged} acknowledged writes of {}", ledger.0.len());

    for count in draw_moments(&ledger, &backup, moments, seed)? {
        let started = Instant::now();
        let moment = ledger.moment_after(count);
        let found = restore(cluster, &backup, &format!("--at {moment} --without-virtual-ip"))?;

        ledger.require_state(count, &found).with_context(|| format!("--at {moment} gives other objects"))?;
        println!(
            "--at {moment}: exactly the {} objects after write {count}, in {:.1?}",
            found.len(),
            started.elapsed()
        );
    }

    check_latest(cluster, &backup, &ledger)?;
    cluster.hosts.iter().try_for_each(Host::check_no_panic)?;
    println!("passed");
    Ok(())
}

fn back_up_and_destroy(cluster: &Cluster) -> Result<Backup> {
    thread::sleep(TIME_BEFORE_ARCHIVE);
    let printed = cluster.require(&cluster.hosts[0], &words("backup"))?;
    let archive = printed.lines().last().context("no archive was printed")?.to_owned();
    let taken = Timestamp::now();

    thread::sleep(TIME_AFTER_ARCHIVE);
    let destroyed = Timestamp::now();
    cluster.hosts.iter().try_for_each(Host::kill)?;
    Ok(Backup { archive, taken, destroyed })
}

/// Each moment as the number of writes before it, between the archive and what may be lost.
fn draw_moments(ledger: &Ledger, backup: &Backup, moments: u16, seed: u64) -> Result<Vec<usize>> {
    let covered = backup.taken..backup.destroyed - LOSS_MAX;
    let is_possible =
        |count: &usize| ledger.0[count - 1].response.is_some() && covered.contains(&ledger.moment_after(*count));
    let possible: Vec<usize> = (1..ledger.0.len()).filter(is_possible).collect();
    ensure!(possible.len() >= WRITES_MIN, "only {} writes were acknowledged after the archive", possible.len());

    let mut rng = StdRng::seed_from_u64(seed);
    Ok((0..moments).map(|_| possible[rng.random_range(0..possible.len())]).collect())
}

fn check_latest(cluster: &Cluster, backup: &Backup, ledger: &Ledger) -> Result<()> {
    let found = restore(cluster, backup, "--at latest")?;
    let lost = ledger.lost(&found).context("--at latest gives objects that never existed together")?;

    let oldest = lost.first().map_or(backup.destroyed, |write| write.ended.min(backup.destroyed));
    let age = backup.destroyed.duration_since(oldest).unsigned_abs();
    println!(
        "--at latest: {} objects; it lacks {} acknowledged writes, of the last {age:.1?}",
        found.len(),
        lost.len()
    );
    ensure!(age <= LOSS_MAX, "--at latest may lack only the last {LOSS_MAX:?}");
    Ok(())
}

/// The writer's objects after a restore on a new machine. After a failure, that machine's log stays.
fn restore(cluster: &Cluster, backup: &Backup, flags: &str) -> Result<Objects> {
    let machine = cluster.hosts[0].spare_machine()?;
    let mut command = words(&format!("restore {flags} --name m4 --address {}", machine.address));
    command.push(backup.archive.clone());

    let ended = cluster.run(&machine, &command)?;
    ensure!(ended.is_success, "`xebec restore {flags}` failed: {}", ended.output);
    let found = cluster.retry(SERVE_MAX, || writer::read_all(&cluster.client, &machine))?;

    machine.check_no_panic()?;
    machine.discard()?;
    Ok(found)
}
