//! The `/metrics` endpoint, with etcd's names and types where the meaning is the same.
//!
//! These are approximations:
//! - `etcd_server_apply_duration_seconds` covers a batch of commands (`op` is `Batch`), without their evaluation.
//! - `etcd_server_range_duration_seconds` covers the [`fast_path`](crate::fast_path), which serves nearly all Ranges.
//!   Only that path labels read-only transactions in `etcd_server_request_duration_seconds`.
//! - `etcd_mvcc_hash_duration_seconds` and `etcd_mvcc_hash_rev_duration_seconds` cover the whole RPC.
//! - `etcd_debugging_lease_ttl_total` is counted by the member that received the request; in etcd, by every member.
//! - `etcd_debugging_mvcc_db_compaction_last` is when a compaction was applied; in etcd, when its removal finished.
//! - `etcd_network_snapshot_send_total_duration_seconds` includes the install; in etcd, only the transfer.
//! - `etcd_server_feature_enabled` omits features that depend on a flag or concern bbolt.
//!
//! etcd's other metrics concern what does not exist here (Go, bbolt, snapshot files, the v2 store, the gRPC proxy) or
//! is not measured: the phases of compactions, log writes and event sends, and stream failures by reason. Pending
//! events are bounded by `watch.rs`, so slow watchers are counted instead.

mod calls;
mod mvcc;
mod network;
mod requests;
mod server;

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use parking_lot::Mutex;
use xebec_store_core::ReadView as _;
use xebec_store_raft::RequestFailure;

use crate::{
    context::Context,
    exposition::{Counter, Exposition, Gauge, Histogram},
    process,
};

pub(crate) use calls::{Call, Calls, Method};
pub(crate) use requests::Requests;

/// Kind (`livez`, `readyz`) and name of a health check.
pub(crate) type CheckName = (&'static str, &'static str);
/// A check's last result, successes and failures.
pub(crate) type CheckTally = (bool, u64, u64);

/// The counters that nearly every response updates. They share a dedicated cache line, so that read-only fields do not
/// bounce between cores with them.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(crate) struct Answers {
    /// Bytes sent to clients.
    pub sent_bytes: Counter,
    /// Events sent to watchers.
    pub watch_events: Counter,
}

/// Minimum interval between checks for a new compaction. The timestamp has a resolution of seconds.
const COMPACTION_LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// Range read latency: 0.1 ms to 52 s.
type RangeTimes = Histogram<100_000, 20>;
/// Granted lease TTLs in seconds: up to 97 days.
type Ttls = Histogram<1, 24>;

/// Counters of a member.
#[derive(Debug)]
pub(crate) struct Metrics {
    pub calls: Calls,
    pub answers: Answers,
    pub proposals_failed: Counter,
    pub proposals_pending: Gauge,
    pub leader_changes: Counter,
    /// Unix time of the last compaction; 0 if there was none since the start.
    pub compacted_at_seconds: Gauge,
    pub health_success: Counter,
    pub health_failures: Counter,
    /// Results of `/livez` and `/readyz` by kind and check: the last one, successes, failures.
    pub checks: Mutex<BTreeMap<CheckName, CheckTally>>,
    pub ranges: Counter,
    pub ranges_read: RangeTimes,
    pub ranges_failed: RangeTimes,
    pub lease_ttls: Ttls,
    pub read_indexes_failed: Counter,
    pub read_indexes_slow: Counter,
    /// Bytes received from clients, shared with the request bodies that count them.
    pub received_bytes: Arc<Counter>,
    pub watch_streams: Gauge,
    pub watchers: Gauge,
    /// Watchers that catch up from disk, or whose clients are not reading.
    pub slow_watchers: Gauge,
}

impl Default for Metrics {
    fn default() -> Self {
        Self {
            calls: Calls::new(),
            answers: Answers::default(),
            proposals_failed: Counter::default(),
            proposals_pending: Gauge::default(),
            leader_changes: Counter::default(),
            compacted_at_seconds: Gauge::default(),
            health_success: Counter::default(),
            health_failures: Counter::default(),
            checks: Mutex::default(),
            ranges: Counter::default(),
            ranges_read: RangeTimes::default(),
            ranges_failed: RangeTimes::default(),
            lease_ttls: Ttls::default(),
            read_indexes_failed: Counter::default(),
            read_indexes_slow: Counter::default(),
            received_bytes: Arc::default(),
            watch_streams: Gauge::default(),
            watchers: Gauge::default(),
            slow_watchers: Gauge::default(),
        }
    }
}

impl Metrics {
    /// Counts a failed ReadIndex. As in etcd, timeouts count as slow, not as failed (`server/etcdserver/read/read.go`).
    pub fn note_failed_read(&self, failure: &RequestFailure) {
        match failure {
            RequestFailure::Timeout | RequestFailure::NoLeader => self.read_indexes_slow.inc(),
            _ => self.read_indexes_failed.inc(),
        }
    }

    /// Records the latency and result of a range read.
    pub fn note_range(&self, has_succeeded: bool, took: Duration) {
        let times = if has_succeeded { &self.ranges_read } else { &self.ranges_failed };
        times.observe_time(took);
    }
}

/// Tracks leader changes and compactions until the member stops.
pub(crate) async fn follow_leaders(context: Context) {
    tokio::select! {
        ((), ()) = async { tokio::join!(count_leaders(&context), note_compactions(&context)) } => {}
        () = context.member.stopped().cancelled() => {}
    }
}

async fn count_leaders(context: &Context) {
    let mut leaders = context.member.leaders();
    let mut seen = None;
    loop {
        let now = *leaders.borrow_and_update();
        if now.is_some() && now != seen {
            seen = now;
            context.metrics.leader_changes.inc();
        }
        if leaders.changed().await.is_err() {
            return;
        }
    }
}

/// Follows the applied state, because a compaction may be requested through any member.
async fn note_compactions(context: &Context) {
    let mut applied = context.member.feed().applied();
    let compacted = || context.member.keyspace().view().compacted_revision();
    let mut seen = compacted();
    while applied.changed().await.is_ok() {
        let now = compacted();
        if now != seen {
            seen = now;
            let seconds = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
            context.metrics.compacted_at_seconds.set(i64::try_from(seconds).unwrap_or(i64::MAX));
        }
        // Entries are applied thousands of times a second.
        tokio::time::sleep(COMPACTION_LOOK_INTERVAL).await;
    }
}

/// Renders all metrics in the Prometheus text format.
pub(crate) async fn render(context: &Context) -> String {
    let mut exposition = Exposition::default();
    server::expose(context, &mut exposition);
    network::expose(context, &mut exposition);
    mvcc::expose(context, &mut exposition).await;
    let name = "etcd_debugging_mvcc_db_compaction_last";
    let help = "The unix time of the last db compaction. Resets to 0 on start.";
    exposition.gauge(name, help, context.metrics.compacted_at_seconds.get());
    let help = "Whether or not defrag is active on the member. 1 means active, 0 means not.";
    exposition.gauge("etcd_disk_defrag_inflight", help, u8::from(context.health.is_reclaiming()));
    context.metrics.calls.expose(&mut exposition, context.limits.extensive_metrics);
    process::expose(&mut exposition);
    exposition.into_text()
}
