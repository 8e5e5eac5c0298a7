//! Keys, revisions, watchers, sizes (etcd `server/storage/mvcc/metrics.go`, `server/storage/metrics.go`,
//! `server/etcdserver/txn/metrics.go`).

use xebec_store_core::ReadView;

use crate::{
    context::Context,
    database_size::DatabaseSize,
    exposition::{Exposition, NANOS_PER_SECOND},
};

pub(super) async fn expose(context: &Context, out: &mut Exposition) {
    let keyspace = context.member.keyspace();
    let metrics = &context.metrics;

    let view = keyspace.view();
    out.gauge("etcd_debugging_mvcc_current_revision", "The current revision of store.", view.current_revision());
    out.gauge("etcd_debugging_mvcc_compact_revision", "The last compacted revision.", view.compacted_revision());
    let removed = keyspace.removed_versions();
    out.counter("etcd_debugging_mvcc_db_compaction_keys_total", "Total number of db keys compacted.", removed);
    out.gauge("etcd_debugging_auth_revision", "The current revision of auth store.", view.auth().revision());
    drop(view);

    out.gauge("etcd_debugging_mvcc_watch_stream_total", "Watch streams.", metrics.watch_streams.get());
    out.gauge("etcd_debugging_mvcc_watcher_total", "Watchers.", metrics.watchers.get());
    let slow = metrics.slow_watchers.get();
    out.gauge("etcd_debugging_mvcc_slow_watcher_total", "Total number of unsynced slow watchers.", slow);
    let events = metrics.answers.watch_events.get();
    out.counter("etcd_debugging_mvcc_events_total", "Total number of events sent by this member.", events);

    let totals = context.member.feed().with_events(|events| events.totals());
    out.counter("etcd_mvcc_put_total", "Total number of puts seen by this member.", totals.puts);
    out.counter("etcd_mvcc_delete_total", "Total number of deletes seen by this member.", totals.deletes);
    out.counter("etcd_mvcc_txn_total", "Total number of txns seen by this member.", totals.txns);
    out.counter("etcd_mvcc_range_total", "Total number of ranges seen by this member.", metrics.ranges.get());

    let name = "etcd_server_range_duration_seconds";
    out.family(name, "histogram", "The latency distributions of range reads.");
    for (success, times) in [("false", &metrics.ranges_failed), ("true", &metrics.ranges_read)] {
        out.histogram(name, &[("success", success)], times, NANOS_PER_SECOND);
    }

    let put_bytes = context.member.counts().put_bytes.get();
    let help = "The total size of put kv pairs seen by this member.";
    out.gauge("etcd_debugging_mvcc_total_put_size_in_bytes", help, put_bytes);

    match DatabaseSize::measure(context).await {
        Ok(size) => sizes(&size, out),
        Err(status) => tracing::warn!(%status, "failed to measure the keyspace size"),
    }
}

fn sizes(size: &DatabaseSize, out: &mut Exposition) {
    out.gauge("etcd_debugging_mvcc_keys_total", "Total number of keys.", size.keys);
    let help = "Size of the database in bytes, as counted against etcd_server_quota_backend_bytes.";
    out.gauge("etcd_mvcc_db_total_size_in_bytes", help, size.total_bytes);
    let name = "etcd_mvcc_db_total_size_in_use_in_bytes";
    out.gauge(name, "Size of the database in bytes, excluding space that is about to be freed.", size.in_use_bytes);
    if let Some(limit_bytes) = size.limit_bytes {
        let help = "Size in bytes at which writes are rejected: the quota, or the disk's capacity without one.";
        out.gauge("etcd_server_quota_backend_bytes", help, limit_bytes);
    }
}
