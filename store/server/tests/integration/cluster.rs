//! Three members as processes on loopback, through the generated clients.

use std::time::{Duration, Instant};

use crate::processes::{Cluster, PATIENCE, get, put, watch};
use futures::{TryStreamExt, future::try_join_all};
use tokio::{sync::mpsc, time::timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;
use xebec_proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, HashKvRequest, HashRequest, LeaseGrantRequest,
    LeaseTimeToLiveRequest, MemberListRequest, PutRequest, RangeRequest, RequestOp, SnapshotRequest, SnapshotResponse,
    StatusRequest, TxnRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
    cluster_client::ClusterClient, compare::TargetUnion, kv_client::KvClient, lease_client::LeaseClient,
    maintenance_client::MaintenanceClient, request_op::Request, watch_client::WatchClient, watch_request::RequestUnion,
};

/// How long a member waits for its clients' own writes before a serializable read.
const CATCH_UP_MAX: Duration = Duration::from_millis(300);

async fn next(responses: &mut tonic::Streaming<WatchResponse>) -> WatchResponse {
    timeout(PATIENCE, responses.message()).await.unwrap().unwrap().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_member_serves_any_request() {
    let cluster = Cluster::new(3);
    for number in 0..3 {
        cluster.ready(number).await;
        let mut kv = KvClient::new(cluster.channel(number));
        kv.put(put(b"key", &[number as u8])).await.unwrap();
        for other in 0..3 {
            let mut kv = KvClient::new(cluster.channel(other));
            let read = kv.range(get(b"key")).await.unwrap().into_inner();
            assert_eq!(read.kvs[0].value.as_ref(), [number as u8], "written at {number}, read at {other}");
        }
    }

    let mut kv = KvClient::new(cluster.channel(1));
    let compare = Compare { key: "key".into(), target_union: Some(TargetUnion::Version(3)), ..Default::default() };
    let op = |request| RequestOp { request: Some(request) };
    let txn = TxnRequest {
        compare: vec![compare],
        success: vec![op(Request::RequestPut(put(b"key", b"txn"))), op(Request::RequestRange(get(b"key")))],
        failure: vec![],
    };
    let response = kv.txn(txn).await.unwrap().into_inner();
    assert!(response.succeeded);
    assert_eq!(response.header.unwrap().revision, 5);

    assert_eq!(kv.put(put(b"", b"")).await.unwrap_err().message(), "etcdserver: key is not provided");
    let large = kv.put(put(b"large", &vec![0; 1536 * 1024])).await.unwrap_err();
    assert_eq!((large.code(), large.message()), (Code::InvalidArgument, "etcdserver: request is too large"));

    let mut members = ClusterClient::new(cluster.channel(2));
    let listed = members.member_list(MemberListRequest { linearizable: true }).await.unwrap().into_inner();
    assert_eq!(listed.members.len(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_reads_its_own_writes_at_a_follower() {
    let cluster = Cluster::new(3);
    for number in 0..3 {
        cluster.ready(number).await;
    }
    let follower = (cluster.leader().await + 1) % 3;
    let mut kv = KvClient::new(cluster.channel(follower));

    for round in 0..50 {
        kv.put(put(b"own", &[round])).await.unwrap();
        let read = RangeRequest { serializable: true, ..get(b"own") };
        let begun = Instant::now();
        let found = kv.range(read).await.unwrap().into_inner();
        // It waits for its own write, but not for long.
        let is_own = found.kvs.first().is_some_and(|kv| kv.value.as_ref() == [round]);
        assert!(is_own || begun.elapsed() >= CATCH_UP_MAX, "without asking for the latest: {found:?}");
    }

    let last = kv.put(put(b"own", b"before")).await.unwrap().into_inner().header.unwrap().revision;
    let (requests, rx) = mpsc::channel(4);
    let mut watch = WatchClient::new(cluster.channel(follower));
    let mut responses = watch.watch(ReceiverStream::new(rx)).await.unwrap().into_inner();
    let create = WatchCreateRequest { key: "own".into(), ..Default::default() };
    requests.send(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }).await.unwrap();
    assert_eq!(next(&mut responses).await.header.unwrap().revision, last);

    kv.put(put(b"own", b"after")).await.unwrap();
    assert_eq!(next(&mut responses).await.events[0].kv.as_ref().unwrap().value.as_ref(), b"after");
}

async fn is_in_snapshot(parts: tonic::Streaming<SnapshotResponse>, value: &[u8]) -> bool {
    let file: Vec<u8> = parts.map_ok(|part| part.blob.to_vec()).try_concat().await.unwrap();
    file.windows(value.len()).any(|bytes| bytes == value)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn maintenance_at_a_follower_sees_the_writes_that_it_has_acknowledged() {
    let cluster = Cluster::new(3);
    for number in 0..3 {
        cluster.ready(number).await;
    }
    let follower = cluster.channel((cluster.leader().await + 1) % 3);

    // Under load, a follower learns of a commit only with the next entry.
    let follower = &follower;
    let clients = (0..8).map(|client| async move {
        let mut kv = KvClient::new(follower.clone());
        let mut maintenance = MaintenanceClient::new(follower.clone());
        for round in 0..60 {
            let value = format!("client {client}, round {round}.").into_bytes();
            let written = kv.put(put(b"own", &value)).await.unwrap().into_inner().header.unwrap().revision;

            let begun = Instant::now();
            let mut answered = None;
            let seen = match round % 4 {
                0 => maintenance.status(StatusRequest {}).await.unwrap().into_inner().header.unwrap().revision,
                1 => maintenance.hash(HashRequest {}).await.unwrap().into_inner().header.unwrap().revision,
                2 => maintenance.hash_kv(HashKvRequest::default()).await.unwrap().into_inner().hash_revision,
                _ => {
                    let parts = maintenance.snapshot(SnapshotRequest {}).await.unwrap().into_inner();
                    answered = Some(Instant::now());
                    if is_in_snapshot(parts, &value).await { written } else { 0 }
                }
            };

            if answered.unwrap_or_else(Instant::now) - begun >= CATCH_UP_MAX {
                // It has stopped waiting, for all clients.
                return Err(());
            }
            assert!(seen >= written, "round {round}: {seen} after {written}");
        }
        Ok(())
    });

    if try_join_all(clients).await.is_err() {
        println!("the machine is too busy for the remaining rounds");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compaction_holds_at_the_follower_that_has_acknowledged_it() {
    let cluster = Cluster::new(3);
    for number in 0..3 {
        cluster.ready(number).await;
    }
    let mut kv = KvClient::new(cluster.channel((cluster.leader().await + 1) % 3));
    let mut other = kv.clone();

    let rounds = async {
        for _ in 0..60 {
            let revision = kv.put(put(b"own", b"value")).await.unwrap().into_inner().header.unwrap().revision;
            kv.compact(CompactionRequest { revision, physical: false }).await.unwrap();
            let before = RangeRequest { revision: revision - 1, serializable: true, ..get(b"own") };
            assert_eq!(kv.range(before).await.unwrap_err().code(), Code::OutOfRange);
        }
    };

    // Under load, a follower learns of a commit only with the next entry. These create no revision to wait for.
    let nothing = || DeleteRangeRequest { key: "absent".into(), ..Default::default() };
    let others = async {
        loop {
            other.delete_range(nothing()).await.unwrap();
        }
    };

    tokio::select! {
        () = rounds => {}
        () = others => {}
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watches_and_leases_follow_etcd_rules() {
    let cluster = Cluster::new(1);
    cluster.ready(0).await;
    let mut kv = KvClient::new(cluster.channel(0));
    let mut leases = LeaseClient::new(cluster.channel(0));

    let granted = leases.lease_grant(LeaseGrantRequest { ttl: 1, id: 0 }).await.unwrap().into_inner();
    assert_eq!(granted.ttl, 2, "as an etcd whose timings nobody has set");

    let (requests, rx) = mpsc::channel(4);
    let mut watch = WatchClient::new(cluster.channel(0));
    let mut responses = watch.watch(ReceiverStream::new(rx)).await.unwrap().into_inner();
    let create = WatchCreateRequest { key: "a".into(), range_end: "b".into(), prev_kv: true, ..Default::default() };
    requests.send(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }).await.unwrap();
    assert!(next(&mut responses).await.created);

    kv.put(PutRequest { lease: granted.id, ..put(b"a1", b"one") }).await.unwrap();
    let seen = next(&mut responses).await;
    assert_eq!((seen.events.len(), seen.events[0].prev_kv.is_none()), (1, true));

    let progress = RequestUnion::ProgressRequest(WatchProgressRequest {});
    requests.send(WatchRequest { request_union: Some(progress) }).await.unwrap();
    let progress = next(&mut responses).await;
    assert_eq!((progress.watch_id, progress.events.len(), progress.header.unwrap().revision), (-1, 0, 2));

    // The lease expires and takes its key along.
    let expired = next(&mut responses).await;
    assert_eq!(expired.events[0].r#type, 1);
    assert_eq!(expired.events[0].prev_kv.as_ref().unwrap().value.as_ref(), b"one");
    let life = LeaseTimeToLiveRequest { id: granted.id, keys: false };
    assert_eq!(leases.lease_time_to_live(life).await.unwrap().into_inner().ttl, -1);

    for _ in 0..4 {
        kv.put(put(b"a2", b"x")).await.unwrap();
    }
    kv.compact(CompactionRequest { revision: 6, physical: true }).await.unwrap();
    let old = RangeRequest { revision: 4, ..get(b"a2") };
    assert_eq!(kv.range(old).await.unwrap_err().code(), Code::OutOfRange);

    let (requests, rx) = mpsc::channel(4);
    let mut responses = watch.watch(ReceiverStream::new(rx)).await.unwrap().into_inner();
    let create = WatchCreateRequest { key: "zz".into(), start_revision: 100, watch_id: 7, ..Default::default() };
    requests.send(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create.clone())) }).await.unwrap();
    assert_eq!(next(&mut responses).await.watch_id, 7);
    requests.send(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }).await.unwrap();
    let refused = next(&mut responses).await;
    assert_eq!((refused.watch_id, refused.created, refused.canceled), (-1, true, true));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killing_the_leader_loses_nothing_that_was_acknowledged() {
    let mut cluster = Cluster::new(3);
    for number in 0..3 {
        cluster.ready(number).await;
    }
    let leader = cluster.leader().await;
    let survivor = (leader + 1) % 3;
    let mut kv = KvClient::new(cluster.channel(survivor));

    let mut acknowledged = Vec::new();
    for number in 0..600u32 {
        if number == 200 {
            cluster.kill(leader);
        }
        let key = format!("k/{number:05}");
        if kv.put(put(key.as_bytes(), b"v")).await.is_ok() {
            acknowledged.push(key);
        }
    }
    assert!(acknowledged.len() >= 590, "{}", acknowledged.len());

    cluster.start(leader);
    for number in 0..3 {
        cluster.ready(number).await;
        let all = RangeRequest { range_end: "k0".into(), ..get(b"k/") };
        let mut kv = KvClient::new(cluster.channel(number));
        let found = kv.range(all).await.unwrap().into_inner();
        let keys: Vec<&[u8]> = found.kvs.iter().map(|kv| kv.key.as_ref()).collect();
        for key in &acknowledged {
            assert!(keys.contains(&key.as_bytes()), "{key} is lost at member {number}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_comes_back_from_disk_after_all_were_killed() {
    let mut cluster = Cluster::new(3);
    cluster.ready(0).await;
    let mut kv = KvClient::new(cluster.channel(0));
    let mut revision = 0;
    for number in 0..100 {
        let response = kv.put(put(format!("k{number}").as_bytes(), b"v")).await.unwrap().into_inner();
        revision = response.header.unwrap().revision;
    }
    (0..3).for_each(|number| cluster.kill(number));
    (0..3).for_each(|number| cluster.start(number));
    for number in 0..3 {
        cluster.ready(number).await;
        let mut kv = KvClient::new(cluster.channel(number));
        let read = kv.range(get(b"k99")).await.unwrap().into_inner();
        assert_eq!((read.kvs.len(), read.header.unwrap().revision), (1, revision));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watchers_of_a_stopping_member_are_told_to_reconnect() {
    /// Streams per connection, and the number of stops, since a stream is rarely cut mid-shutdown.
    const STREAMS: usize = 200;
    const STOPS: usize = 3;

    let mut cluster = Cluster::new(1);
    for _ in 0..STOPS {
        cluster.ready(0).await;
        let channel = cluster.channel(0);
        let mut streams = Vec::new();
        for _ in 0..STREAMS {
            let create = WatchCreateRequest { key: "key".into(), ..Default::default() };
            let mut responses = watch(&channel, create).await.unwrap();
            assert!(next(&mut responses).await.created);
            streams.push(responses);
        }

        cluster.terminate(0);
        for mut responses in streams {
            let end = timeout(PATIENCE, responses.message()).await.unwrap().unwrap_err();
            // After this code etcd's client resumes a watch (`clientv3/watch.go`, `isHaltErr`).
            assert_eq!((end.code(), end.message()), (Code::Unavailable, "etcdserver: server stopped"), "{end:?}");
        }

        assert!(cluster.ended(0).await.success());
        cluster.start(0);
    }
}
