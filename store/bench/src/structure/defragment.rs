//! Space reclaimed after a compaction, and the effect of Defragment on writes.
//!
//! etcd's file keeps its size until each member is defragmented, which blocks that member. Xebec reclaims space
//! automatically and responds to Defragment immediately; the background work that it triggers in RocksDB is inside the
//! window too.

use std::time::{Duration, Instant};

use anyhow::Result;
use xebec_proto::etcdserverpb::{
    CompactionRequest, DefragmentRequest, kv_client::KvClient, maintenance_client::MaintenanceClient,
};

use super::{bulk::Bulk, findings::Findings, sizes::Sizes, steady::Steady, trial::Side};
use crate::members::{MEMBERS, Members};

/// How long every member's size must be stable. Removing 200,000 old versions takes two minutes, and space returns only
/// after that.
const SETTLED: Duration = Duration::from_secs(130);
/// Longest wait for that.
const SETTLE_LIMIT: Duration = Duration::from_secs(300);
/// The poll interval.
const LOOK_PAUSE: Duration = Duration::from_millis(500);
/// A size that changes by less than this fraction counts as stable, since writes continue.
const SAME_PART: u64 = 50;

/// Runs the scenario.
///
/// # Errors
/// If a request other than a background put fails.
pub async fn run(side: &Side<'_>, sizes: &Sizes) -> Result<Findings> {
    let mut found = Findings::default();
    let members = side.start(MEMBERS).await?;
    let everywhere: Vec<usize> = (0..MEMBERS).collect();
    let keys = sizes.keys_of_mb(sizes.defragment_mb);
    let bulk = Bulk { puts: keys * 2, ..Bulk::new("loaded/", keys, sizes.loaded_value_bytes) };
    let loaded = bulk.load(&members, &everywhere).await?;
    found.add("loading", "puts/s", loaded.rate());
    let mut steady = Steady::start(&members, &everywhere, sizes.steady_rate)?;
    steady.watch(sizes.window() / 3).await?;
    let before = steady.watch(sizes.window()).await?;
    found.millis("write p99 before", before.p99);
    found.millis("longest gap before", before.gap);
    found.mib("largest member's size before compaction", largest(&members).await?);

    let revision = members.status(0).await?.header.unwrap_or_default().revision;
    let from = Instant::now();
    KvClient::new(members.connect(0)?).compact(CompactionRequest { revision, physical: false }).await?;
    settle(&members).await?;
    let compacting = steady.window(from, Instant::now()).await?;
    found.millis("write p99 from the compaction on", compacting.p99);
    found.millis("longest gap from the compaction on", compacting.gap);
    found.mib("size after compaction", largest(&members).await?);

    let from = Instant::now();
    let mut longest = Duration::ZERO;
    // The leader comes last, as in `etcdctl defrag --cluster`'s documentation.
    let leader = members.leader().await?;
    for number in everywhere.into_iter().filter(|number| *number != leader).chain([leader]) {
        let asked = Instant::now();
        MaintenanceClient::new(members.connect(number)?).defragment(DefragmentRequest {}).await?;
        longest = longest.max(asked.elapsed());
    }
    found.seconds("one member's Defragment, longest", longest);
    settle(&members).await?;
    let during = steady.window(from, Instant::now()).await?;
    found.millis("write p99 from Defragment on", during.p99);
    found.millis("longest write from Defragment on", during.longest);
    found.millis("longest gap from Defragment on", during.gap);
    found.add("failed writes from Defragment on", "", during.failed as f64);
    found.mib("size after Defragment", largest(&members).await?);
    steady.end().await?;
    Ok(found)
}

async fn largest(members: &Members) -> Result<u64> {
    let mut largest = 0;
    for number in 0..members.count() {
        largest = largest.max(u64::try_from(members.status(number).await?.db_size)?);
    }
    Ok(largest)
}

/// Waits until the file sizes are stable.
async fn settle(members: &Members) -> Result<()> {
    let started = Instant::now();
    let mut size = largest(members).await?;
    let mut since = Instant::now();
    while since.elapsed() < SETTLED && started.elapsed() < SETTLE_LIMIT {
        tokio::time::sleep(LOOK_PAUSE).await;
        let now = largest(members).await?;
        if now.abs_diff(size) > size / SAME_PART {
            (size, since) = (now, Instant::now());
        }
    }
    Ok(())
}
