//! One member with a data set too large for memory.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use futures::future::try_join_all;
use xebec_proto::etcdserverpb::{RangeRequest, RangeResponse};

use super::{
    bulk::{Bulk, Loaded},
    findings::Findings,
    memory::Sampler,
    sizes::Sizes,
    steady::Steady,
    trial::Side,
};
use crate::{line::Method, load::histogram, members::Members};

/// Clients that read keys at random, each one at a time.
const READERS: u64 = 8;

/// Runs the scenario. etcd is loaded only up to its quota.
///
/// # Errors
/// If a request other than a background put fails, or a loaded key is missing.
pub async fn run(side: &Side<'_>, sizes: &Sizes) -> Result<Findings> {
    let mut found = Findings::default();
    let mut members = side.start(1).await?;
    let keys = (sizes.scale_gb * 1e9 / sizes.loaded_value_bytes.max(1) as f64) as u64;
    let bulk = Bulk::new("scale/", keys, sizes.loaded_value_bytes);

    let memory = Sampler::start(members.pid(0)?);
    let loaded = bulk.load(&members, &[0]).await?;
    let peak = memory.end().await?;

    found.add("million keys loaded", "", loaded.puts as f64 / 1e6);
    found.add("GB of values", "", loaded.puts as f64 * sizes.loaded_value_bytes as f64 / 1e9);
    found.add("loading", "puts/s", loaded.rate());
    found.add("ended by its quota", "0 or 1", f64::from(u8::from(loaded.is_full)));
    found.mib("size", u64::try_from(members.status(0).await?.db_size)?);
    found.mib("resident while loading, at most", peak.resident_bytes);
    found.mib("anonymous, while loading", peak.own_bytes);

    if !loaded.is_full {
        serve(&members, &bulk, loaded, sizes, &mut found).await?;
    }

    members.kill(0)?;
    let started = Instant::now();
    members.start_one(0)?;
    members.wait_until_answers(0).await?;
    found.seconds("from start to first response", started.elapsed());
    Ok(found)
}

/// Puts and reads at a steady rate.
async fn serve(members: &Members, bulk: &Bulk, loaded: Loaded, sizes: &Sizes, found: &mut Findings) -> Result<()> {
    let memory = Sampler::start(members.pid(0)?);
    let mut steady = Steady::start(members, &[0], sizes.steady_rate)?;

    let window = steady.watch(sizes.window()).await?;
    found.millis("write p50", window.p50);
    found.millis("write p99", window.p99);
    found.millis("longest gap", window.gap);
    found.add("failed writes", "", window.failed as f64);

    let from = Instant::now();
    let mut readers = Vec::new();
    for number in 0..READERS {
        let bulk = bulk.clone();
        let mut line = members.line(0)?;
        let mut random = fastrand::Rng::with_seed(number);
        let until = from + sizes.window();
        readers.push(tokio::spawn(async move {
            let mut latency = histogram()?;
            while Instant::now() < until {
                let asked = Instant::now();
                let key = bulk.key(random.u64(0..loaded.puts));
                let request = RangeRequest { key, ..Default::default() };
                let answer: RangeResponse = line.call(Method::Range, &request).await?;
                if answer.kvs.len() != 1 {
                    bail!("a loaded key is not there");
                }
                latency.saturating_record(asked.elapsed().as_micros() as u64);
            }
            anyhow::Ok(latency)
        }));
    }

    let mut latency = histogram()?;
    for reader in try_join_all(readers).await? {
        latency.add(reader?)?;
    }

    let during = steady.window(from, Instant::now()).await?;
    found.add("reads of single keys, eight clients", "1/s", latency.len() as f64 / sizes.window().as_secs_f64());
    found.millis("read p99", Duration::from_micros(latency.value_at_quantile(0.99)));
    found.millis("write p99 beside reads", during.p99);

    let peak = memory.end().await?;
    found.mib("resident while serving, at most", peak.resident_bytes);
    found.mib("anonymous, while serving", peak.own_bytes);
    steady.end().await
}
