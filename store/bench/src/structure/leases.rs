//! Many leases that expire at once. The leader is killed before that, and their deadlines should survive.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use futures::future::try_join_all;
use tonic::{Code, Status};
use xebec_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseLeasesRequest, LeaseTimeToLiveRequest, PutRequest, PutResponse,
    RangeRequest, RangeResponse, lease_client::LeaseClient,
};

use super::{findings::Findings, memory::Sampler, sizes::Sizes, steady::Steady, trial::Side};
use crate::{
    line::Method,
    members::{MEMBERS, Members},
};

/// Grants in flight.
const CLIENTS: usize = 96;
/// One lease in so many has a key.
const LEASES_PER_KEY: u64 = 10;
/// The assumed minimum grant rate per second, used to choose the common expiry time.
const GRANTS_PER_SECOND: u64 = 2_500;
/// The time from the last grant, at that rate, to the expiry.
const LEEWAY: Duration = Duration::from_secs(90);
/// A lease granted late still gets this TTL.
const TTL_SECONDS_MIN: i64 = 30;
/// Leases whose remaining TTL is sampled around the leader change.
const ASKED: u64 = 20;
/// The delay between the grants and the leader change, so that remaining and granted TTL differ.
const AGE: Duration = Duration::from_secs(35);
/// Timeout for all leases to be revoked after the first expires. etcd revokes a thousand a second.
const EXPIRY_LIMIT: Duration = Duration::from_secs(600);
/// Timeout for the first expiry.
const DUE_LIMIT: Duration = Duration::from_secs(900);
/// The poll interval.
const LOOK_PAUSE: Duration = Duration::from_millis(500);
/// What their keys begin with.
const PREFIX: &str = "leased/";
/// The prefix's range end.
const PREFIX_END: &str = "leased0";

/// Runs the scenario.
///
/// # Errors
/// If a request other than a background put fails.
pub async fn run(side: &Side<'_>, sizes: &Sizes) -> Result<Findings> {
    let mut found = Findings::default();
    let mut members = side.start(MEMBERS).await?;
    let started = Instant::now();
    let due = started + Duration::from_secs(sizes.leases / GRANTS_PER_SECOND) + LEEWAY;
    grant(&members, sizes.leases, due).await?;
    found.add("granting, a tenth with a key", "leases/s", sizes.leases as f64 / started.elapsed().as_secs_f64());

    let everywhere: Vec<usize> = (0..MEMBERS).collect();
    let mut steady = Steady::start(&members, &everywhere, sizes.steady_rate)?;
    tokio::time::sleep(AGE).await;
    let before = left_seconds(&members).await?;
    let asked = Instant::now();
    let leader = members.leader().await?;
    members.kill(leader)?;
    members.start_one(leader)?;
    members.wait_until_writable((leader + 1) % MEMBERS).await?;
    members.leader().await?;
    let after = left_seconds(&members).await?;
    let gained = after - (before - asked.elapsed().as_secs_f64());
    let change = steady.window(asked, Instant::now()).await?;
    found.seconds("write gap when the leader is killed", change.gap);
    found.add("left of a lease before the change of leader", "s", before);
    found.add("added by the change of leader", "s", gained);

    // The baseline: puts while no lease is expiring.
    members.wait_until_writable(leader).await?;
    let without = steady.watch(sizes.window()).await?;
    found.millis("write p99 before they are due", without.p99);
    found.millis("longest gap before", without.gap);
    let first_due = wait_until_due(&members).await?;
    let memory = Sampler::start(members.pid(members.leader().await?)?);
    let gone = wait_until_gone(&members).await?;
    let until = Instant::now();
    let during = steady.window(first_due, until).await?;
    let peak = memory.end().await?;
    let left = count(&members).await?;
    let expired = sizes.leases.saturating_sub(left);
    found.add("expired", "leases/s", expired as f64 / (until - first_due).as_secs_f64());
    found.add("left when the trial ended", "leases", left as f64);
    if gone {
        found.seconds("from the first to the last", until - first_due);
    }
    found.millis("write p99 while they expire", during.p99);
    found.millis("longest gap while they expire", during.gap);
    found.add("p99 while they expire / before", "", during.p99.as_secs_f64() / without.p99.as_secs_f64());
    found.add("failed writes", "", during.failed as f64);
    found.mib("leader's resident memory at most", peak.resident_bytes);
    steady.end().await?;
    Ok(found)
}

/// Grants leases that all expire at about the same time. Their IDs start at 1.
async fn grant(members: &Members, leases: u64, due: Instant) -> Result<()> {
    let next = Arc::new(AtomicU64::new(1));
    let mut clients = Vec::new();
    for number in 0..CLIENTS {
        let mut line = members.line(number)?;
        let next = next.clone();
        clients.push(tokio::spawn(async move {
            loop {
                let id = next.fetch_add(1, Ordering::Relaxed);
                if id > leases {
                    return anyhow::Ok(());
                }

                let left = due.saturating_duration_since(Instant::now()).as_secs() as i64;
                let request = LeaseGrantRequest { id: id as i64, ttl: left.max(TTL_SECONDS_MIN) };
                line.call::<_, LeaseGrantResponse>(Method::LeaseGrant, &request).await.context("granting")?;

                if id.is_multiple_of(LEASES_PER_KEY) {
                    let key = Bytes::from(format!("{PREFIX}{id:012}"));
                    let request = PutRequest { key, value: "x".into(), lease: id as i64, ..Default::default() };
                    line.call::<_, PutResponse>(Method::Put, &request).await.context("attaching")?;
                }
            }
        }));
    }

    for client in try_join_all(clients).await? {
        client?;
    }
    Ok(())
}

/// The mean remaining TTL of a sample of leases.
async fn left_seconds(members: &Members) -> Result<f64> {
    let mut client = LeaseClient::new(members.connect(members.leader().await?)?);
    let mut sum = 0;
    for id in 1..=ASKED {
        let asked = LeaseTimeToLiveRequest { id: id as i64, keys: false };
        sum += client.lease_time_to_live(asked).await?.into_inner().ttl;
    }
    Ok(sum as f64 / ASKED as f64)
}

async fn keys_are_there(members: &Members) -> Result<bool> {
    let request = RangeRequest {
        key: PREFIX.into(),
        range_end: PREFIX_END.into(),
        limit: 1,
        keys_only: true,
        ..Default::default()
    };
    let answer: RangeResponse = members.line(0)?.call(Method::Range, &request).await?;
    Ok(!answer.kvs.is_empty())
}

/// Waits until a lease has expired. etcd 3.7 does not report any lease's TTL while it is revoking expired ones.
async fn wait_until_due(members: &Members) -> Result<Instant> {
    let is_busy =
        |error: &anyhow::Error| error.downcast_ref::<Status>().is_some_and(|status| status.code() == Code::Unavailable);
    let started = Instant::now();
    while started.elapsed() < DUE_LIMIT {
        match left_seconds(members).await {
            Ok(left) if left >= LOOK_PAUSE.as_secs_f64() => tokio::time::sleep(LOOK_PAUSE).await,
            Err(error) if !is_busy(&error) => return Err(error),
            _ => return Ok(Instant::now()),
        }
    }
    bail!("no lease fell due within {DUE_LIMIT:?}")
}

/// Waits until the last leased key is deleted, and returns whether that was within the limit. No response counts as not
/// done.
async fn wait_until_gone(members: &Members) -> Result<bool> {
    let started = Instant::now();
    while !matches!(keys_are_there(members).await, Ok(false)) {
        if started.elapsed() > EXPIRY_LIMIT {
            return Ok(false);
        }
        tokio::time::sleep(LOOK_PAUSE).await;
    }
    Ok(true)
}

async fn count(members: &Members) -> Result<u64> {
    let mut client = LeaseClient::new(members.connect(0)?).max_decoding_message_size(usize::MAX);
    Ok(client.lease_leases(LeaseLeasesRequest {}).await?.into_inner().leases.len() as u64)
}
