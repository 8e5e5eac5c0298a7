//! The member itself: Raft, its log, leases, alarms, health (etcd `server/etcdserver/metrics.go`,
//! `server/lease/metrics.go`).

use xebec_store_core::{AlarmKind, ReadView};
use xebec_store_raft::Promotions;

use crate::{
    context::Context,
    downgrade,
    exposition::Exposition,
    flags,
    version::{CLUSTER_VERSION, SERVER_VERSION},
};

pub(super) fn expose(context: &Context, out: &mut Exposition) {
    identity(context, out);
    features(out);
    raft(context, out);
    disk(context, out);
    leases(context, out);
    alarms(context, out);
    checks(context, out);
    let is_full = u8::from(context.health.is_disk_full());
    out.gauge("xebec_server_disk_nearly_full", "1 if this member's disk is nearly full. 0 if not.", is_full);
    let reserved = context.responses.reserved_bytes() + context.watch_responses.reserved_bytes();
    out.gauge("xebec_server_response_bytes_in_flight", "Bytes reserved for in-flight responses.", reserved);
}

fn identity(context: &Context, out: &mut Exposition) {
    let cluster = downgrade::cluster_version(&context.member.keyspace().view());
    let cluster = cluster.unwrap_or_else(|_| CLUSTER_VERSION.to_owned());
    let minor = cluster.rsplit_once('.').map_or(cluster.as_str(), |(minor, _)| minor);
    let id = format!("{:x}", context.member.id());
    for (name, label, value) in [
        ("etcd_cluster_version", "cluster_version", minor),
        ("etcd_server_version", "server_version", SERVER_VERSION),
        ("etcd_server_id", "server_id", id.as_str()),
        ("xebec_build_info", "version", env!("CARGO_PKG_VERSION")),
    ] {
        out.family(name, "gauge", "Always 1; the value is in the label.");
        out.sample(name, &[(label, value)], 1);
    }
}

fn features(out: &mut Exposition) {
    let family = "etcd_server_feature_enabled";
    out.family(family, "gauge", "Whether or not a feature is enabled. 1 is enabled, 0 is not.");
    for (name, stage, is_enabled) in flags::features() {
        out.sample(family, &[("name", name), ("stage", stage)], u8::from(is_enabled));
    }
}

fn raft(context: &Context, out: &mut Exposition) {
    let status = context.member.status();
    let metrics = &context.metrics;
    let counts = context.member.counts();

    let flag = u8::from;
    let has_leader = context.member.leaders().borrow().is_some();
    out.gauge("etcd_server_has_leader", "Whether or not a leader exists.", flag(has_leader));
    out.gauge("etcd_server_is_leader", "Whether or not this member is a leader.", flag(context.member.leads()));
    out.gauge("etcd_server_is_learner", "Whether or not this member is a learner.", flag(status.is_learner));
    out.gauge(
        "xebec_store_election_timeout_seconds",
        "The election timeout in effect; above --election-timeout while links or CPUs are slow.",
        context.member.election_timeout().as_secs_f64(),
    );
    let changes = metrics.leader_changes.get();
    out.counter("etcd_server_leader_changes_seen_total", "The number of leader changes seen.", changes);

    let committed = status.committed_index.max(status.applied_index);
    out.gauge("etcd_server_proposals_committed_total", "Index of the last committed log entry.", committed);
    out.gauge("etcd_server_proposals_applied_total", "Index of the last applied log entry.", status.applied_index);
    out.gauge(
        "etcd_server_proposals_pending",
        "The current number of pending proposals.",
        metrics.proposals_pending.get(),
    );
    out.counter(
        "etcd_server_proposals_failed_total",
        "The total number of failed proposals.",
        metrics.proposals_failed.get(),
    );
    let slow = counts.slow_applies.get();
    out.counter("etcd_server_slow_apply_total", "Commands that took longer than 100 ms to apply.", slow);

    let failed = metrics.read_indexes_failed.get();
    out.counter("etcd_server_read_indexes_failed_total", "The total number of failed read indexes seen.", failed);
    let slow = metrics.read_indexes_slow.get();
    out.counter(
        "etcd_server_slow_read_indexes_total",
        "The total number of linearizable reads that timed out waiting for a read index.",
        slow,
    );

    let installing = counts.snapshots_installing.get();
    let name = "etcd_server_snapshot_apply_in_progress_total";
    out.gauge(name, "1 if the server is applying the incoming snapshot. 0 if none.", installing);

    promotions(&counts.promotions, out);
}

fn promotions(promotions: &Promotions, out: &mut Exposition) {
    let help = "The total number of successful learner promotions while this member is leader.";
    out.counter("etcd_server_learner_promote_successes", help, promotions.succeeded.get());
    let name = "etcd_server_learner_promote_failures";
    let help = "The total number of failed learner promotions (likely learner not ready) while this member is leader.";
    out.family(name, "counter", help);
    for (reason, count) in promotions.failed() {
        out.sample(name, &[("Reason", &reason)], count);
    }
}

fn disk(context: &Context, out: &mut Exposition) {
    let member = &context.member;

    let name = "etcd_disk_wal_fsync_duration_seconds";
    out.family(name, "histogram", "The latency distributions of fsync called by WAL.");
    out.duration_counts(name, &[], &member.log_fsyncs());

    let name = "etcd_disk_wal_write_duration_seconds";
    out.family(name, "histogram", "The latency distributions of write called by WAL.");
    out.duration_counts(name, &[], &member.log_writes());
    out.gauge(
        "etcd_disk_wal_write_bytes_total",
        "The total number of bytes written to the Raft log.",
        member.log_written_bytes(),
    );

    let name = "etcd_disk_backend_commit_duration_seconds";
    out.family(name, "histogram", "The latency distributions of commits to the keyspace, which are not synced.");
    let commits = member.commits();
    out.duration_counts(name, &[], &commits);

    let name = "etcd_server_apply_duration_seconds";
    out.family(name, "histogram", "The latency distributions of applying a batch of committed entries.");
    out.duration_counts(name, &[("op", "Batch"), ("success", "true"), ("version", "v3")], &commits);
}

fn leases(context: &Context, out: &mut Exposition) {
    let counts = context.member.counts();
    for (name, help, count) in [
        ("etcd_debugging_lease_granted_total", "The total number of granted leases.", &counts.leases_granted),
        ("etcd_debugging_lease_revoked_total", "The total number of revoked leases.", &counts.leases_revoked),
        (
            "etcd_debugging_lease_renewed_total",
            "The number of renewed leases seen by the leader.",
            &counts.leases_renewed,
        ),
        (
            "etcd_debugging_server_lease_expired_total",
            "The total number of expired leases, counted by the leader.",
            &counts.leases_expired,
        ),
    ] {
        out.counter(name, help, count.get());
    }

    let name = "etcd_debugging_lease_ttl_total";
    out.family(name, "histogram", "The TTLs in seconds of leases granted through this member.");
    out.histogram(name, &[], &context.metrics.lease_ttls, 1.0);
}

fn alarms(context: &Context, out: &mut Exposition) {
    let name = "etcd_debugging_server_alarms";
    out.family(name, "gauge", "Active alarms, by member and type.");
    for alarm in context.member.keyspace().view().alarms() {
        let kind = match alarm.kind {
            AlarmKind::NoSpace => "NOSPACE",
            AlarmKind::Corrupt => "CORRUPT",
        };
        out.sample(name, &[("alarm_type", kind), ("server_id", &format!("{:x}", alarm.member))], 1);
    }
}

fn checks(context: &Context, out: &mut Exposition) {
    let metrics = &context.metrics;
    out.counter("etcd_server_health_success", "Successful health checks.", metrics.health_success.get());
    out.counter("etcd_server_health_failures", "Failed health checks.", metrics.health_failures.get());
    let checks = metrics.checks.lock().clone();
    out.family("etcd_server_healthcheck", "gauge", "The result of each kind of healthcheck.");
    for ((kind, name), (passed, _, _)) in &checks {
        out.sample("etcd_server_healthcheck", &[("name", name), ("type", kind)], u8::from(*passed));
    }
    out.family("etcd_server_healthchecks_total", "counter", "The total number of each kind of healthcheck.");
    for ((kind, name), (_, successes, failures)) in &checks {
        for (status, count) in
            [("success", successes), ("error", failures)].into_iter().filter(|(_, count)| **count > 0)
        {
            let labels = [("name", *name), ("status", status), ("type", *kind)];
            out.sample("etcd_server_healthchecks_total", &labels, count);
        }
    }
}
