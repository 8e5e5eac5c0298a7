//! Metrics of peer and client traffic (etcd `server/etcdserver/api/rafthttp/metrics.go`,
//! `server/etcdserver/api/membership/metrics.go`).

use xebec_store_raft::{MemberId, PeerCounts, TransferCounts};

use crate::{context::Context, exposition::Exposition};

pub(super) fn expose(context: &Context, out: &mut Exposition) {
    members(context, out);
    peers(context, out);
    snapshots(context, out);
    let metrics = &context.metrics;
    let help = "The total number of bytes received from grpc clients.";
    out.counter("etcd_network_client_grpc_received_bytes_total", help, metrics.received_bytes.get());
    let help = "The total number of bytes sent to grpc clients.";
    out.counter("etcd_network_client_grpc_sent_bytes_total", help, metrics.answers.sent_bytes.get());
}

/// Whether a peer is active; `None` if this member cannot know, because followers do not talk to each other.
fn is_active(own: MemberId, leader: Option<MemberId>, peer: MemberId, answers: bool) -> Option<bool> {
    match leader? {
        leader if leader == own => Some(answers),
        leader => (leader == peer).then_some(true),
    }
}

fn members(context: &Context, out: &mut Exposition) {
    let own = context.member.id();
    let cluster_members = context.member.cluster_members();
    let local = format!("{own:x}");
    let sample = |out: &mut Exposition, name: &str, remote: MemberId, value: u64| {
        out.sample(name, &[("Local", &local), ("Remote", &format!("{remote:x}"))], value);
    };

    let name = "etcd_network_known_peers";
    out.family(name, "gauge", "Whether a peer is a known member. 0 once it was removed.");
    let peers = context.member.peer_counts();
    // As in etcd, report only removed members seen since the start; the full list grows forever.
    let removed = peers.iter().map(|(id, _)| *id).filter(|id| cluster_members.is_removed(*id));
    let known = cluster_members.members().iter().map(|member| (member.id, 1)).chain(removed.map(|id| (id, 0)));
    known.for_each(|(id, value)| sample(out, name, id, value));

    let name = "etcd_network_active_peers";
    out.family(
        name,
        "gauge",
        "Whether a peer is active: on the leader, it answers heartbeats; on a follower, it is the reachable leader.",
    );
    let leader = *context.member.leaders().borrow();
    for member in cluster_members.members().iter().filter(|member| member.id != own) {
        let answers = peers.iter().any(|(id, counts)| *id == member.id && counts.is_in_contact());
        if let Some(is_active) = is_active(own, leader, member.id, answers) {
            sample(out, name, member.id, u64::from(is_active));
        }
    }

    let name = "etcd_network_disconnected_peers_total";
    out.family(
        name,
        "counter",
        "The total number of times a peer stopped answering heartbeats, counted by the leader.",
    );
    peers.iter().for_each(|(id, counts)| sample(out, name, *id, counts.contacts_ended()));
}

fn peers(context: &Context, out: &mut Exposition) {
    let peers = context.member.peer_counts();
    let peers: Vec<_> = peers.into_iter().map(|(id, counts)| (format!("{id:x}"), counts)).collect();

    let mut each = |name: &str, kind: &str, help: &str, label: &str, value: fn(&PeerCounts) -> u64| {
        out.family(name, kind, help);
        for (id, counts) in &peers {
            out.sample(name, &[(label, id)], value(counts));
        }
    };

    let sent = "etcd_network_peer_sent_bytes_total";
    each(sent, "counter", "The total number of bytes sent to peers.", "To", PeerCounts::sent_bytes);
    let received = "etcd_network_peer_received_bytes_total";
    each(received, "counter", "The total number of bytes received from peers.", "From", PeerCounts::received_bytes);
    let failed = "etcd_network_peer_sent_failures_total";
    each(failed, "counter", "The total number of send failures from peers.", "To", PeerCounts::heartbeats_failed);

    let name = "etcd_network_peer_round_trip_time_seconds";
    out.family(name, "histogram", "Round-trip time of heartbeats between peers.");
    for (id, counts) in &peers {
        out.duration_counts(name, &[("To", id)], &counts.round_trips().counts());
    }

    let failed: u64 = peers.iter().map(|(_, counts)| counts.heartbeats_failed()).sum();
    out.counter("etcd_server_heartbeat_send_failures_total", "The total number of unanswered heartbeats.", failed);
}

fn snapshots(context: &Context, out: &mut Exposition) {
    let peers = context.member.peer_counts();
    let counted = |counts: fn(&PeerCounts) -> TransferCounts| -> Vec<_> {
        peers.iter().map(|(id, peer)| (format!("{id:x}"), counts(peer))).collect()
    };
    transfers("send", "To", &counted(|peer: &PeerCounts| peer.snapshots_sent.counts()), out);
    transfers("receive", "From", &counted(|peer: &PeerCounts| peer.snapshots_received.counts()), out);
}

/// Writes the snapshot metrics of one direction, by member. As with Go's client library, a label appears after its
/// first count.
fn transfers(way: &str, label: &str, members: &[(String, TransferCounts)], out: &mut Exposition) {
    let mut each = |what: &str, kind: &str, help: &str, value: fn(&TransferCounts) -> Option<u64>| {
        let name = format!("etcd_network_snapshot_{way}_{what}");
        out.family(&name, kind, help);
        for (id, counts) in members {
            if let Some(value) = value(counts) {
                out.sample(&name, &[(label, id)], value);
            }
        }
    };

    let arrived = |counts: &TransferCounts| Some(counts.took.count).filter(|count| *count > 0);
    each("success", "counter", &format!("Total number of successful snapshot {way}s"), arrived);
    let failed = |counts: &TransferCounts| Some(counts.failed).filter(|count| *count > 0);
    each("failures", "counter", &format!("Total number of snapshot {way} failures"), failed);
    let in_flight = |counts: &TransferCounts| (counts.begun > 0).then(|| counts.in_flight());
    each("inflights_total", "gauge", &format!("Total number of inflight snapshot {way}s"), in_flight);

    let name = format!("etcd_network_snapshot_{way}_total_duration_seconds");
    out.family(&name, "histogram", &format!("Total latency distributions of v3 snapshot {way}s"));
    for (id, counts) in members.iter().filter(|(_, counts)| counts.took.count > 0) {
        out.duration_counts(&name, &[(label, id)], &counts.took);
    }
}

#[cfg(test)]
mod tests {
    use xebec_store_log::DurationCounts;

    use super::*;

    #[test]
    fn a_leader_reports_all_peers_and_a_follower_only_its_leader() {
        assert_eq!([true, false].map(|answers| is_active(1, Some(1), 2, answers)), [Some(true), Some(false)]);
        assert_eq!([2, 3].map(|peer| is_active(1, Some(2), peer, false)), [Some(true), None]);
        assert_eq!(is_active(1, None, 2, true), None);
    }

    #[test]
    fn snapshots_are_shown_of_the_members_that_had_any() {
        let took = DurationCounts { buckets: vec![(0.1, 0), (0.2, 1)], count: 1, sum_seconds: 0.15 };
        let members = [
            ("a".to_owned(), TransferCounts::default()),
            ("b".to_owned(), TransferCounts { begun: 2, failed: 0, took }),
            ("c".to_owned(), TransferCounts { begun: 1, failed: 1, ..TransferCounts::default() }),
        ];

        let mut exposition = Exposition::default();
        transfers("send", "To", &members, &mut exposition);
        let text = exposition.into_text();

        let samples: Vec<_> = text.lines().filter(|line| !line.starts_with("# HELP")).collect();
        let expected = [
            "# TYPE etcd_network_snapshot_send_success counter",
            "etcd_network_snapshot_send_success{To=\"b\"} 1",
            "# TYPE etcd_network_snapshot_send_failures counter",
            "etcd_network_snapshot_send_failures{To=\"c\"} 1",
            "# TYPE etcd_network_snapshot_send_inflights_total gauge",
            "etcd_network_snapshot_send_inflights_total{To=\"b\"} 1",
            "etcd_network_snapshot_send_inflights_total{To=\"c\"} 0",
            "# TYPE etcd_network_snapshot_send_total_duration_seconds histogram",
            "etcd_network_snapshot_send_total_duration_seconds_bucket{To=\"b\",le=\"0.1\"} 0",
            "etcd_network_snapshot_send_total_duration_seconds_bucket{To=\"b\",le=\"0.2\"} 1",
            "etcd_network_snapshot_send_total_duration_seconds_bucket{To=\"b\",le=\"+Inf\"} 1",
            "etcd_network_snapshot_send_total_duration_seconds_sum{To=\"b\"} 0.15",
            "etcd_network_snapshot_send_total_duration_seconds_count{To=\"b\"} 1",
        ];
        assert_eq!(samples, expected);
    }
}
