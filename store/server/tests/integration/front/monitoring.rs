//! What etcd's dashboards and alerts compare.

use std::time::{SystemTime, UNIX_EPOCH};

use hyper::Method;
use tonic::Request;
use xebec_proto::etcdserverpb::{
    CompactionRequest, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, MemberAddRequest,
    MemberListRequest, MemberPromoteRequest, StatusRequest, WatchCreateRequest, cluster_client::ClusterClient,
    kv_client::KvClient, lease_client::LeaseClient, maintenance_client::MaintenanceClient,
};

use crate::{
    front::http::ask,
    processes::{Cluster, get, put, wait_for, watch},
};

async fn metrics(cluster: &Cluster, number: usize) -> String {
    ask(Method::GET, &format!("{}/metrics", cluster.client_url(number)), &[], "").await.text
}

fn value(metrics: &str, name: &str) -> Option<f64> {
    let line = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
    line.parse().ok()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_quota_the_size_is_compared_with_what_the_disk_holds() {
    let cluster = Cluster::new(1);
    cluster.ready(0).await;
    let mut kv = KvClient::new(cluster.channel(0));
    for number in 0..20u8 {
        // Nearly nothing on disk, and not there yet.
        kv.put(put(&[number], &vec![b'x'; 100_000])).await.unwrap();
    }

    let text = metrics(&cluster, 0).await;
    let [total, in_use, limit] = [
        "etcd_mvcc_db_total_size_in_bytes",
        "etcd_mvcc_db_total_size_in_use_in_bytes",
        "etcd_server_quota_backend_bytes",
    ]
    .map(|name| value(&text, name).unwrap_or_else(|| panic!("{name} is not in\n{text}")));
    assert!(0.0 < in_use && in_use <= total && total < limit, "{in_use} of {total} of {limit}");

    let status = MaintenanceClient::new(cluster.channel(0)).status(StatusRequest {}).await.unwrap().into_inner();
    assert!(0 < status.db_size_in_use && status.db_size_in_use <= status.db_size, "{status:?}");
    assert!(status.db_size < status.db_size_quota, "{status:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leases_watchers_and_clients_are_counted_under_etcds_names() {
    let cluster = Cluster::new(1);
    cluster.ready(0).await;
    let mut leases = LeaseClient::new(cluster.channel(0));
    let mut kv = KvClient::new(cluster.channel(0));

    let id = leases.lease_grant(LeaseGrantRequest { ttl: 60, id: 0 }).await.unwrap().into_inner().id;
    let keep_alive = futures::stream::iter([LeaseKeepAliveRequest { id }]);
    let mut renewed = leases.lease_keep_alive(keep_alive).await.unwrap().into_inner();
    assert_eq!(renewed.message().await.unwrap().unwrap().ttl, 60);
    leases.lease_revoke(LeaseRevokeRequest { id }).await.unwrap();

    let create = WatchCreateRequest { key: "watched".into(), ..Default::default() };
    let mut watched = watch(&cluster.channel(0), create).await.unwrap();
    assert!(watched.message().await.unwrap().unwrap().created);

    let mut versioned = Request::new(put(b"watched", b"value"));
    versioned.metadata_mut().insert("client-api-version", "3.6.0".parse().unwrap());
    kv.put(versioned).await.unwrap();
    assert_eq!(watched.message().await.unwrap().unwrap().events.len(), 1);

    let text = metrics(&cluster, 0).await;
    for line in [
        "# TYPE etcd_debugging_lease_granted_total counter\netcd_debugging_lease_granted_total 1",
        "# TYPE etcd_debugging_lease_revoked_total counter\netcd_debugging_lease_revoked_total 1",
        "# TYPE etcd_debugging_lease_renewed_total counter\netcd_debugging_lease_renewed_total 1",
        "# TYPE etcd_debugging_server_lease_expired_total counter\netcd_debugging_server_lease_expired_total 0",
        "# TYPE etcd_debugging_lease_ttl_total histogram",
        "etcd_debugging_lease_ttl_total_bucket{le=\"32\"} 0",
        "etcd_debugging_lease_ttl_total_bucket{le=\"64\"} 1",
        "etcd_debugging_lease_ttl_total_sum 60",
        "# TYPE etcd_debugging_mvcc_events_total counter\netcd_debugging_mvcc_events_total 1",
        "# TYPE etcd_debugging_mvcc_slow_watcher_total gauge\netcd_debugging_mvcc_slow_watcher_total 0",
        "# TYPE etcd_debugging_mvcc_db_compaction_keys_total counter\netcd_debugging_mvcc_db_compaction_keys_total 0",
        "# TYPE etcd_debugging_mvcc_total_put_size_in_bytes gauge\netcd_debugging_mvcc_total_put_size_in_bytes 12",
        "# TYPE etcd_disk_defrag_inflight gauge\netcd_disk_defrag_inflight 0",
        "# TYPE etcd_server_snapshot_apply_in_progress_total gauge\netcd_server_snapshot_apply_in_progress_total 0",
        "# TYPE etcd_server_slow_apply_total counter",
        "# TYPE etcd_server_slow_read_indexes_total counter",
        "# TYPE etcd_server_client_requests_total counter",
        "etcd_server_client_requests_total{client_api_version=\"3.6.0\",type=\"unary\"} 1",
        "etcd_server_client_requests_total{client_api_version=\"unknown\",type=\"stream\"} 2",
        "grpc_server_msg_received_total{grpc_method=\"Watch\",grpc_service=\"etcdserverpb.Watch\",grpc_type=\"bidi_stream\"} 1",
        "grpc_server_msg_sent_total{grpc_method=\"Watch\",grpc_service=\"etcdserverpb.Watch\",grpc_type=\"bidi_stream\"} 2",
        "# TYPE os_fd_used gauge",
        "# TYPE os_fd_limit gauge",
    ] {
        assert!(text.contains(&format!("{line}\n")), "{line} is not in\n{text}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn last_compaction_time_is_reported() {
    let cluster = Cluster::new(1);
    cluster.ready(0).await;
    let name = "etcd_debugging_mvcc_db_compaction_last";
    assert_eq!(value(&metrics(&cluster, 0).await, name), Some(0.0));
    let before = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let mut kv = KvClient::new(cluster.channel(0));
    let revision = kv.put(put(b"key", b"value")).await.unwrap().into_inner().header.unwrap().revision;
    kv.compact(CompactionRequest { revision, physical: false }).await.unwrap();
    let at = wait_for("the compaction to be noted", || async {
        value(&metrics(&cluster, 0).await, name).filter(|seconds| *seconds > 0.0)
    })
    .await;
    assert!(at >= before as f64, "{at} is before {before}");
}

/// What the leader of the moment shows of another member.
async fn seen(cluster: &Cluster, name: &str, member: &str) -> Option<f64> {
    let text = metrics(cluster, cluster.leader().await).await;
    let label = format!("Remote=\"{member}\"}} ");
    let line = text.lines().find(|line| line.starts_with(name) && line.contains(&label))?;
    line.rsplit(' ').next()?.parse().ok()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_reports_which_peers_are_active() {
    let mut cluster = Cluster::new(3);
    for number in 0..3 {
        cluster.ready(number).await;
    }
    let lost = (cluster.leader().await + 1) % 3;
    let answer = KvClient::new(cluster.channel(lost)).range(get(b"x")).await.unwrap().into_inner();
    let id = format!("{:x}", answer.header.unwrap().member_id);

    assert_eq!(seen(&cluster, "etcd_network_known_peers", &id).await, Some(1.0));
    wait_for("the leader to hear the member", || async {
        (seen(&cluster, "etcd_network_active_peers", &id).await == Some(1.0)).then_some(())
    })
    .await;

    cluster.kill(lost);
    wait_for("the leader to miss the member", || async {
        (seen(&cluster, "etcd_network_active_peers", &id).await == Some(0.0)).then_some(())
    })
    .await;
    assert!(seen(&cluster, "etcd_network_disconnected_peers_total", &id).await >= Some(1.0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn learner_promotions_are_counted() {
    let mut cluster = Cluster::new(1);
    cluster.ready(0).await;
    let members = ClusterClient::new(cluster.channel(0));

    // As a reconfiguration wants.
    let all_have_started = || async {
        let listed = members.clone().member_list(MemberListRequest { linearizable: true }).await.ok()?.into_inner();
        listed.members.iter().all(|member| !member.name.is_empty()).then_some(())
    };
    wait_for("the member to have a name", all_have_started).await;

    let learner = cluster.add_slot();
    let request = MemberAddRequest { peer_ur_ls: vec![cluster.peer_url(learner)], is_learner: true };
    let id = members.clone().member_add(request).await.unwrap().into_inner().member.unwrap().id;
    let name = "etcd_server_learner_promote_successes";
    assert_eq!(value(&metrics(&cluster, 0).await, name), Some(0.0));

    cluster.join(learner, &[0, learner]);
    wait_for("the learner to have a name", all_have_started).await;
    wait_for("the learner to be promoted", || async {
        members.clone().member_promote(MemberPromoteRequest { id }).await.ok()
    })
    .await;

    wait_for("the promotion to be counted", || async {
        (value(&metrics(&cluster, 0).await, name) == Some(1.0)).then_some(())
    })
    .await;
}
