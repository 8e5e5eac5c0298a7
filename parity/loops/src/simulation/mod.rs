//! Our control loops on a simulated API server and clock, in one thread.

mod determinism;
mod liveness;
mod masters;
mod network;
mod progress;
mod restore;
mod rollbacks;
mod rollouts;
mod safety;
pub mod seeds;
mod standby;

use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hash, Hasher},
    time::Duration,
};

use anyhow::{Context, Result, bail};
use jiff::Timestamp;
use tokio::time::{self, Instant};
use xebec_store_rng::SeededRng;

use crate::{
    api::{Api, Clock, EPOCH},
    driver::{self, Driver},
    history,
    scenario::{Family, Obstacles, SETUP_STEPS, Scenario, Step},
    snapshot::Snapshot,
};
use network::{Faults, Network};

/// Longer than a work queue's back-off and the wait for a missing node.
const QUIET: Duration = Duration::from_secs(70);
/// Longer than a node's grace period and an autoscaler's stabilization window.
const LONG_QUIET: Duration = Duration::from_secs(330);
/// Writes in one wait at which the loops count as never stopping.
const WRITES_MAX: usize = 3000;
/// The pauses after a step, so that some steps meet the effects of earlier ones in flight.
const PAUSES_MILLISECONDS: [u64; 7] = [0, 10, 300, 2000, 6000, 15_000, 30_000];

/// Waits until nothing has been written for `quiet`.
async fn settle(driver: &mut Driver, quiet: Duration) -> Result<()> {
    let started = Instant::now();
    let known = driver.history.len();
    let mut pause = Duration::from_secs(1);

    while driver.quiet_since(started).elapsed() < quiet {
        time::sleep(pause).await;
        pause = if driver.refresh() { Duration::from_secs(1) } else { (pause * 2).min(quiet / 4) };
        if let Some(write) = driver.history.get(known + WRITES_MAX) {
            bail!("the writes do not stop: {write}");
        }
    }
    Ok(())
}

/// Our side of a comparison: the settled state after each step, without faults, and the names that it has used.
/// `timing` seeds the order of requests.
pub fn record(scenario: &Scenario, timing: u64) -> Result<(Vec<Snapshot>, BTreeSet<String>)> {
    determinism::run(timing, Timestamp::now(), async || {
        let api =
            driver::start_cluster(scenario.release, Clock::Logical, masters::HEARTBEAT_PERIOD, scenario.obstacles)?;
        let mut driver = Driver::new(&api, 0);
        let network = Network::new(&api, SeededRng::new(timing));
        network.set_faults(Faults::delays(timing));
        let is_autoscaled = Family::of(scenario.seed) == Family::Autoscaler;

        let steps = async {
            let mut snapshots = Vec::new();
            for (number, step) in scenario.steps(&driver.namespace) {
                let is_slow = is_autoscaled || matches!(step, Step::Heartbeats { .. });
                if driver.apply(number, &step)? {
                    let quiet = if is_slow { LONG_QUIET } else { QUIET };
                    settle(&mut driver, quiet).await.with_context(|| format!("step {number}"))?;
                }
                snapshots.push(driver.snapshot());
            }
            Ok((snapshots, driver.used_names()))
        };
        let result = masters::run(&network, false, steps).await;

        eprintln!("{}", history::describe(&driver.history));
        result
    })
}

/// Runs a scenario under faults and checks it. Returns the number of writes and their digest.
pub fn check(scenario: &Scenario, verbose: bool) -> Result<(usize, u64)> {
    determinism::run(scenario.seed, EPOCH, async || {
        let started = Instant::now();
        let mut rng = SeededRng::new(scenario.seed).split();
        let api = driver::start_cluster(scenario.release, Clock::Wall, masters::HEARTBEAT_PERIOD, scenario.obstacles)?;
        let network = Network::new(&api, rng.split());
        let mut driver = Driver::new(&api, 0);
        // Stalls, bookmarks and the restore draw apart, so that they shift no seed's faults and pauses.
        let mut apart = SeededRng::new(!scenario.seed).split();
        api.lock().bookmarks_short_watches = !apart.one_in(3);

        let converged = async {
            let has_standby = rng.one_in(2);
            let work = async {
                under_faults(scenario, &mut driver, &network, &mut rng, &mut apart).await?;
                if has_standby {
                    network.change_leader();
                    liveness::new_leader_has_nothing_to_do(&mut driver).await.context("after a standby's election")?;
                }
                Ok(())
            };
            masters::run(&network, has_standby, work).await?;
            masters::run(&network, false, under_a_new_leader(scenario, &mut driver, &api)).await
        }
        .await;

        if verbose {
            println!("{}", history::describe(&driver.history));
        }
        safety::check(&driver.history, &network.elections())?;
        converged?;
        after_a_restore(scenario, &driver, &mut apart, verbose).await.context("in a restore")?;

        let mut digest = DefaultHasher::new();
        for write in &driver.history {
            (write.at - started, &write.writer, &write.new).hash(&mut digest);
        }
        Ok((driver.history.len(), digest.finish()))
    })
}

async fn under_faults(
    scenario: &Scenario,
    driver: &mut Driver,
    network: &Network,
    rng: &mut SeededRng,
    stalls: &mut SeededRng,
) -> Result<()> {
    for (number, step) in scenario.steps(&driver.namespace) {
        driver.apply(number, &step)?;

        if number + 1 == SETUP_STEPS {
            settle(driver, Duration::from_secs(1)).await?;
            network.set_faults(Faults::random(rng, stalls));
        } else if matches!(step, Step::Heartbeats { sent: false, .. }) {
            time::sleep(2 * masters::HEARTBEAT_PERIOD).await;
        } else {
            time::sleep(Duration::from_millis(*rng.pick(&PAUSES_MILLISECONDS))).await;
        }
    }

    network.set_faults(Faults::default());
    liveness::converges(driver).await
}

async fn after_a_restore(scenario: &Scenario, settled: &Driver, rng: &mut SeededRng, verbose: bool) -> Result<()> {
    let no_obstacles = Obstacles { refusals: false, backlog: false };
    let api = driver::start_cluster(scenario.release, Clock::Wall, masters::HEARTBEAT_PERIOD, no_obstacles)?;
    let network = Network::new(&api, rng.split());
    network.set_faults(Faults::delays(rng.next()));
    let mut driver = Driver::new(&api, 0);

    let manifests = restore::backup(&settled.objects, rng);
    let restored = masters::run(&network, false, restore::loses_nothing(&mut driver, manifests, rng)).await;
    if verbose {
        println!("restore:\n{}", history::describe(&driver.history));
    }
    restored
}

async fn under_a_new_leader(scenario: &Scenario, driver: &mut Driver, api: &Api) -> Result<()> {
    liveness::new_leader_has_nothing_to_do(driver).await?;
    if scenario.obstacles.refusals || scenario.obstacles.backlog {
        progress::new_tenant_is_served(api).await?;
        progress::lost_node_loses_its_pods(driver).await?;
    }
    Ok(())
}
