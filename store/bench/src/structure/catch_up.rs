//! A follower that was down during many writes, and the effect of its catch-up on write latency.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use super::{bulk::Bulk, findings::Findings, memory::Sampler, sizes::Sizes, steady::Steady, trial::Side};
use crate::members::{MEMBERS, Members};

/// Puts per transaction. Few, so that more entries are written than either store retains and the follower needs a
/// snapshot (etcd `--snapshot-count` 10,000, plus 5,000 catch-up entries).
const OPERATIONS: u64 = 16;
/// The delay between the load and the first window, for background compactions.
const SETTLING: Duration = Duration::from_secs(20);
/// Longest wait for the follower.
const CATCH_UP_LIMIT: Duration = Duration::from_secs(300);
/// The poll interval.
const LOOK_PAUSE: Duration = Duration::from_millis(100);

/// Runs the scenario.
///
/// # Errors
/// If a request other than a background put fails, or the follower does not catch up in time.
pub async fn run(side: &Side<'_>, sizes: &Sizes) -> Result<Findings> {
    let mut found = Findings::default();
    let mut members = side.start(MEMBERS).await?;
    let leader = members.leader().await?;
    let away = (leader + 1) % MEMBERS;
    let others: Vec<usize> = (0..MEMBERS).filter(|number| *number != away).collect();
    members.kill(away)?;
    let keys = sizes.keys_of_mb(sizes.behind_mb);
    let bulk = Bulk { operations: OPERATIONS, ..Bulk::new("behind/", keys, sizes.loaded_value_bytes) };
    bulk.load(&members, &others).await?;
    let mut steady = Steady::start(&members, &others, sizes.steady_rate)?;
    steady.watch(SETTLING).await?;
    let before = steady.watch(sizes.window()).await?;
    found.millis("write p50 before", before.p50);
    found.millis("write p99 before", before.p99);
    found.millis("write p99 of a second before, median", before.p99_of_seconds);
    found.millis("longest gap before", before.gap);

    let pid = members.pid(leader)?;
    let memory = Sampler::start(pid);
    let from = Instant::now();
    members.start_one(away)?;
    let caught_up = wait_until_caught_up(&members, away, leader).await?;
    let during = steady.window(from, Instant::now()).await?;
    let peak = memory.end().await?;
    // The third member takes its share of the cores and of the disk from now on, as it does in any cluster.
    steady.watch(SETTLING).await?;
    let after = steady.watch(sizes.window()).await?;
    found.seconds("catching up", caught_up);
    found.millis("write p50 meanwhile", during.p50);
    found.millis("write p99 meanwhile", during.p99);
    found.millis("write p99 of a second meanwhile, median", during.p99_of_seconds);
    found.millis("longest gap meanwhile", during.gap);
    found.millis("write p50 after", after.p50);
    found.millis("write p99 after", after.p99);
    found.millis("write p99 of a second after, median", after.p99_of_seconds);
    for (what, window) in
        [("p99 of a second, meanwhile / before", before), ("p99 of a second, meanwhile / after", after)]
    {
        found.add(what, "", during.p99_of_seconds.as_secs_f64() / window.p99_of_seconds.as_secs_f64());
    }
    found.add("failed writes meanwhile", "", during.failed as f64);
    found.mib("leader's resident memory at most", peak.resident_bytes);
    found.mib("anonymous", peak.own_bytes);
    steady.end().await?;
    Ok(found)
}

/// The time until the follower reaches the leader's position at the previous poll.
async fn wait_until_caught_up(members: &Members, follower: usize, leader: usize) -> Result<Duration> {
    let started = Instant::now();
    while started.elapsed() < CATCH_UP_LIMIT {
        let wanted = members.status(leader).await?.header.unwrap_or_default().revision;
        tokio::time::sleep(LOOK_PAUSE).await;
        // It does not answer before it runs.
        if let Ok(status) = members.status(follower).await
            && status.header.is_some_and(|header| header.revision >= wanted)
        {
            return Ok(started.elapsed());
        }
    }
    bail!("the follower has not caught up within {CATCH_UP_LIMIT:?}")
}
