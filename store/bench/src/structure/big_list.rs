//! Lists a large prefix in full, measuring server memory and concurrent writes.
//!
//! If the server has RangeStream (etcd 3.7) the list is streamed; otherwise it is one Range, as for real clients.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use futures::future::join_all;
use tonic::{Code, Status, transport::Channel};
use xebec_proto::etcdserverpb::{RangeRequest, kv_client::KvClient};

use super::{bulk::Bulk, findings::Findings, memory::Sampler, sizes::Sizes, steady::Steady, trial::Side};
use crate::members::Members;

/// Concurrent lists, after one alone.
const LISTERS: usize = 4;
/// Concurrent Ranges, each over a part of the prefix.
const PARTS: u64 = 16;
/// The client's flow control window.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
/// What is listed.
const PREFIX: &str = "list/";
/// The prefix's range end.
const PREFIX_END: &str = "list0";

/// Runs the scenario.
///
/// # Errors
/// If a list lacks keys, or a request other than a background put fails.
pub async fn run(side: &Side<'_>, sizes: &Sizes) -> Result<Findings> {
    let mut found = Findings::default();
    let members = side.start(1).await?;
    let keys = sizes.keys_of_mb(sizes.list_mb);
    Bulk::new(PREFIX, keys, sizes.loaded_value_bytes).load(&members, &[0]).await?;
    let mut steady = Steady::start(&members, &[0], sizes.steady_rate)?;
    let memory = Sampler::start(members.pid(0)?);
    steady.watch(sizes.window() / 3).await?;
    let before = steady.watch(sizes.window()).await?;
    let peak = memory.end().await?;
    found.millis("write p99 before", before.p99);
    found.mib("resident before, at most", peak.resident_bytes);
    found.mib("anonymous, before", peak.own_bytes);

    let one = watched(&members, &mut steady, lists(&members, keys, 1)).await?;
    found.seconds("one list", one.time);
    found.millis("write p99 during one list", one.p99);
    found.mib("resident during one list, at most", one.resident_bytes);
    found.mib("anonymous, during one list", one.own_bytes);

    let many = watched(&members, &mut steady, lists(&members, keys, LISTERS)).await?;
    found.seconds("four lists at a time", many.time);
    found.millis("write p99 during four lists", many.p99);
    found.mib("resident during four lists, at most", many.resident_bytes);
    found.mib("anonymous, during four lists", many.own_bytes);

    let parts = watched(&members, &mut steady, ranges(&members, keys)).await?;
    found.seconds("sixteen Ranges of a sixteenth each", parts.time);
    found.add("Ranges answered", "", parts.outcome as f64);
    found.millis("write p99 during Ranges", parts.p99);
    found.mib("resident during Ranges, at most", parts.resident_bytes);
    found.mib("anonymous, during Ranges", parts.own_bytes);
    steady.end().await?;
    Ok(found)
}

struct Watched<T> {
    outcome: T,
    time: Duration,
    p99: Duration,
    resident_bytes: u64,
    own_bytes: u64,
}

async fn watched<T>(
    members: &Members,
    steady: &mut Steady,
    work: impl Future<Output = Result<T>>,
) -> Result<Watched<T>> {
    let memory = Sampler::start(members.pid(0)?);
    let from = Instant::now();
    let outcome = work.await?;
    let until = Instant::now();
    let peak = memory.end().await?;
    let window = steady.window(from, until).await?;
    Ok(Watched {
        outcome,
        time: until - from,
        p99: window.p99,
        resident_bytes: peak.resident_bytes,
        own_bytes: peak.own_bytes,
    })
}

/// Lists the whole prefix, so many times at once.
async fn lists(members: &Members, keys: u64, listers: usize) -> Result<()> {
    for listed in join_all((0..listers).map(|_| list(members))).await {
        let listed = listed?;
        if listed != keys {
            bail!("{listed} keys were listed instead of {keys}");
        }
    }
    Ok(())
}

/// Lists the whole prefix and counts its keys.
async fn list(members: &Members) -> Result<u64> {
    let mut kv = client(members)?;
    let request = RangeRequest { key: PREFIX.into(), range_end: PREFIX_END.into(), ..Default::default() };
    match kv.range_stream(request.clone()).await {
        Ok(stream) => {
            let mut stream = stream.into_inner();
            let mut keys = 0;
            while let Some(chunk) = stream.message().await? {
                keys += chunk.range_response.context("a chunk without a response")?.kvs.len() as u64;
            }
            Ok(keys)
        }
        Err(status) if status.code() == Code::Unimplemented => {
            Ok(kv.range(request).await?.into_inner().kvs.len() as u64)
        }
        Err(status) => Err(status.into()),
    }
}

/// Requests all parts of the prefix at once, one Range each, and counts the responses. The rest are rejected by the
/// limit on in-flight response memory.
async fn ranges(members: &Members, keys: u64) -> Result<usize> {
    let part = |part: u64| Bytes::from(format!("{PREFIX}{:012}", keys * part / PARTS));
    let mut requests = Vec::new();
    for number in 0..PARTS {
        let request = RangeRequest { key: part(number), range_end: part(number + 1), ..Default::default() };
        let mut kv = client(members)?;
        requests.push(async move { kv.range(request).await.map(|response| response.into_inner().kvs.len()) });
    }
    let answers: Vec<Result<usize, Status>> = join_all(requests).await;
    let mut answered = 0;
    for answer in answers {
        match answer {
            Ok(_) => answered += 1,
            Err(status) if status.code() == Code::ResourceExhausted => {}
            Err(status) => return Err(status.into()),
        }
    }
    Ok(answered)
}

fn client(members: &Members) -> Result<KvClient<Channel>> {
    let channel = members.connect_with_window(0, STREAM_WINDOW_BYTES)?;
    Ok(KvClient::new(channel).max_decoding_message_size(usize::MAX))
}
