//! Bulk loading with large transactions from many clients, so that the load generator is not the bottleneck.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use futures::future::try_join_all;
use tonic::{Code, Status};
use xebec_proto::etcdserverpb::{
    AlarmRequest, AlarmType, PutRequest, RequestOp, TxnRequest, TxnResponse, maintenance_client::MaintenanceClient,
    request_op::Request,
};

use crate::{
    line::{Line, Method},
    members::Members,
};

/// Operations in a transaction: as many as etcd allows (`--max-txn-ops`).
pub const OPERATIONS_MAX: u64 = 128;
/// Transactions in flight.
const CLIENTS: usize = 48;
/// The size of the random pool that values are sliced from: incompressible and cheap.
const POOL_BYTES: usize = 4 << 20;
/// Backoff before retrying a transaction rejected with "too many requests".
const REFUSED_PAUSE: Duration = Duration::from_millis(20);
/// The retry limit.
const REFUSALS_MAX: usize = 500;
/// An odd prime above any key count. Its multiples modulo the key count visit each key once in scattered order. Sorted
/// keys would be an LSM tree's best case.
const STRIDE: u64 = 2_654_435_761;

/// What to load.
#[derive(Clone, Debug)]
pub struct Bulk {
    /// What the keys begin with.
    pub prefix: &'static str,
    /// Different keys.
    pub keys: u64,
    /// Puts altogether; above `keys`, keys are overwritten.
    pub puts: u64,
    /// Bytes of a value.
    pub value_bytes: usize,
    /// Puts in a transaction.
    pub operations: u64,
}

/// What was loaded.
#[derive(Clone, Copy, Debug)]
pub struct Loaded {
    /// Puts acknowledged.
    pub puts: u64,
    /// How long that took.
    pub time: Duration,
    /// Whether the store raised NOSPACE before all was loaded.
    pub is_full: bool,
}

impl Bulk {
    /// That many keys under a prefix, each put once.
    pub fn new(prefix: &'static str, keys: u64, value_bytes: usize) -> Self {
        Self { prefix, keys, puts: keys, value_bytes, operations: OPERATIONS_MAX }
    }

    /// The key of the put with that number.
    pub fn key(&self, number: u64) -> Bytes {
        let key = (u128::from(number % self.keys) * u128::from(STRIDE) % u128::from(self.keys)) as u64;
        format!("{}{key:012}", self.prefix).into()
    }

    /// Loads through these members round-robin.
    ///
    /// # Errors
    /// If a put fails for a reason other than NOSPACE.
    pub async fn load(&self, members: &Members, through: &[usize]) -> Result<Loaded> {
        let mut random = fastrand::Rng::with_seed(self.keys);
        let pool: Bytes = (0..POOL_BYTES + self.value_bytes).map(|_| random.u8(..)).collect::<Vec<_>>().into();

        let started = Instant::now();
        let next = Arc::new(AtomicU64::new(0));
        let puts = Arc::new(AtomicU64::new(0));
        let is_full = Arc::new(AtomicBool::new(false));

        let mut clients = Vec::new();
        for number in 0..CLIENTS {
            let member = *through.get(number % through.len().max(1)).context("loading needs a member")?;
            let mut client = Client {
                bulk: self.clone(),
                line: members.line(member)?,
                maintenance: MaintenanceClient::new(members.connect(member)?),
                pool: pool.clone(),
                random: fastrand::Rng::with_seed(number as u64),
            };

            let next = next.clone();
            let puts = puts.clone();
            let is_full = is_full.clone();
            clients.push(tokio::spawn(async move {
                while !is_full.load(Ordering::Relaxed) {
                    let first = next.fetch_add(client.bulk.operations, Ordering::Relaxed);
                    let end = client.bulk.puts.min(first + client.bulk.operations);
                    if first >= end {
                        break;
                    }
                    match client.put(first, end).await? {
                        true => puts.fetch_add(end - first, Ordering::Relaxed),
                        false => u64::from(is_full.swap(true, Ordering::Relaxed)),
                    };
                }
                anyhow::Ok(())
            }));
        }

        for ended in try_join_all(clients).await? {
            ended?;
        }
        let puts = puts.load(Ordering::Relaxed);
        let is_full = is_full.load(Ordering::Relaxed);
        Ok(Loaded { puts, time: started.elapsed(), is_full })
    }
}

impl Loaded {
    /// Puts a second.
    pub fn rate(&self) -> f64 {
        self.puts as f64 / self.time.as_secs_f64().max(f64::EPSILON)
    }
}

struct Client {
    bulk: Bulk,
    line: Line,
    maintenance: MaintenanceClient<tonic::transport::Channel>,
    pool: Bytes,
    random: fastrand::Rng,
}

impl Client {
    /// Whether these puts had space.
    async fn put(&mut self, first: u64, end: u64) -> Result<bool> {
        let mut puts = Vec::with_capacity((end - first) as usize);
        for number in first..end {
            let at = self.random.usize(0..POOL_BYTES);
            let value = self.pool.slice(at..at + self.bulk.value_bytes);
            let put = PutRequest { key: self.bulk.key(number), value, ..Default::default() };
            puts.push(RequestOp { request: Some(Request::RequestPut(put)) });
        }
        let request = TxnRequest { success: puts, ..Default::default() };

        for _ in 0..REFUSALS_MAX {
            let answer: Result<TxnResponse, Status> = self.line.call(Method::Txn, &request).await;
            match answer {
                Ok(_) => return Ok(true),
                // Either NOSPACE or rate limiting.
                Err(status) if status.code() == Code::ResourceExhausted => {
                    let alarms = self.maintenance.alarm(AlarmRequest::default()).await?.into_inner().alarms;
                    if alarms.iter().any(|alarm| alarm.alarm() == AlarmType::Nospace) {
                        return Ok(false);
                    }
                    tokio::time::sleep(REFUSED_PAUSE).await;
                }
                Err(status) => return Err(status).context("loading"),
            }
        }
        bail!("a transaction was rejected {REFUSALS_MAX} times")
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_key_is_visited_once_and_then_again() {
        let bulk = Bulk::new("k/", 1_000, 1);
        let keys: BTreeSet<Bytes> = (0..1_000).map(|number| bulk.key(number)).collect();
        assert_eq!(keys.len(), 1_000);
        assert_eq!(bulk.key(3), bulk.key(1_003));
    }
}
