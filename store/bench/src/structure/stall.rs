//! A leader whose disk stalls, and a leader that is paused and resumed.
//!
//! The first should step down so that writes continue. The second briefly believes that it is still leader, and must
//! not serve a linearizable read from its local state.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use tokio::time::timeout;
use xebec_chaos_disk::Conditions;
use xebec_proto::etcdserverpb::{PutRequest, PutResponse, RangeRequest, RangeResponse};

use super::{findings::Findings, sizes::Sizes, steady::Steady, trial::Side};
use crate::{
    line::{Line, Method},
    members::{MEMBERS, Members},
};

/// The duration of the disk stall.
const STALL: Duration = Duration::from_secs(10);
/// How often a leader is paused.
const PAUSES: usize = 5;
/// Reads that wait for a paused leader, each on a connection of its own.
const READERS: usize = 64;
/// Timeout for another member to accept a write.
const TAKEOVER_LIMIT: Duration = Duration::from_secs(30);
/// The request timeout.
const ANSWER_LIMIT: Duration = Duration::from_secs(5);
/// Pause between two tries.
const TRY_PAUSE: Duration = Duration::from_millis(20);
/// What is written while the leader is paused, and read from it.
const KEY: &str = "paused";

/// Runs the scenario.
///
/// # Errors
/// If a disk cannot be mounted, or no member takes over from a paused leader.
pub async fn run(side: &Side<'_>, sizes: &Sizes) -> Result<Findings> {
    let mut found = Findings::default();
    let members = side.start_with_disks().await?;
    let everywhere: Vec<usize> = (0..MEMBERS).collect();
    let mut steady = Steady::start(&members, &everywhere, sizes.steady_rate)?;
    steady.watch(sizes.window() / 3).await?;
    let before = steady.watch(sizes.window()).await?;
    found.millis("longest gap before", before.gap);
    let leader = members.leader().await?;
    let leader_id = members.status(leader).await?.leader;
    let from = Instant::now();
    members.set_disk(leader, Conditions { sync_delay: STALL * 2, ..Conditions::default() })?;
    tokio::time::sleep(STALL).await;
    let until = Instant::now();
    let leads_still = members.status((leader + 1) % MEMBERS).await?.leader == leader_id;
    members.set_disk(leader, Conditions::default())?;
    let stalled = steady.window(from, until).await?;
    found.millis("longest gap while the leader's disk stalls", stalled.gap);
    found.add("that member leads still when the stall ends", "0 or 1", f64::from(u8::from(leads_still)));
    found.add("of the puts that fell due then, acknowledged", "%", percent(stalled.acknowledged, stalled.failed));
    steady.end().await?;

    let mut answered = 0;
    let mut stale = 0;
    for round in 0..PAUSES {
        let answers = read_from_paused_leader(&members, round).await?;
        answered += answers.len();
        stale += answers.iter().filter(|value| **value != value_of(round)).count();
    }
    if answered == 0 {
        bail!("no paused leader answered a read");
    }
    found.add("linearizable reads answered by leaders that were paused", "", answered as f64);
    found.add("of these, stale", "", stale as f64);
    Ok(found)
}

fn percent(part: u64, rest: u64) -> f64 {
    100.0 * part as f64 / (part + rest).max(1) as f64
}

fn value_of(round: usize) -> Bytes {
    format!("after pause {round}").into()
}

/// Pauses the leader, writes through another member, sends reads to the paused one and resumes it. Returns its
/// responses.
async fn read_from_paused_leader(members: &Members, round: usize) -> Result<Vec<Bytes>> {
    for number in 0..MEMBERS {
        members.wait_until_writable(number).await?;
    }

    let leader = members.leader().await?;
    let mut readers = (0..READERS).map(|_| members.line(leader)).collect::<Result<Vec<Line>>>()?;
    // A stopped process cannot complete a handshake.
    try_join_all(readers.iter_mut().map(read)).await?;

    members.pause(leader)?;
    write_elsewhere(members, leader, round).await?;

    // Sent now, after the write was acknowledged: an older value is a stale one.
    let reads = join_all(readers.iter_mut().map(|line| timeout(ANSWER_LIMIT, read(line))));
    let resume = async {
        tokio::time::sleep(TRY_PAUSE).await;
        members.resume(leader)
    };
    let (answers, resumed) = tokio::join!(reads, resume);
    resumed?;

    // An error or a timeout is not a stale read.
    Ok(answers.into_iter().flatten().flatten().collect())
}

async fn read(line: &mut Line) -> Result<Bytes> {
    let request = RangeRequest { key: KEY.into(), ..Default::default() };
    let answer: RangeResponse = line.call(Method::Range, &request).await?;
    Ok(answer.kvs.into_iter().next().map(|pair| pair.value).unwrap_or_default())
}

/// Writes this round's value through a member that is not paused.
async fn write_elsewhere(members: &Members, paused: usize, round: usize) -> Result<()> {
    let started = Instant::now();
    let mut line = members.line((paused + 1) % MEMBERS)?;
    let put = PutRequest { key: KEY.into(), value: value_of(round), ..Default::default() };
    while started.elapsed() < TAKEOVER_LIMIT {
        if let Ok(Ok(_)) = timeout(ANSWER_LIMIT, line.call::<_, PutResponse>(Method::Put, &put)).await {
            return Ok(());
        }
        tokio::time::sleep(TRY_PAUSE).await;
    }
    members.resume(paused).context("no member took over from the paused leader")?;
    bail!("no member took over from the paused leader within {TAKEOVER_LIMIT:?}")
}
