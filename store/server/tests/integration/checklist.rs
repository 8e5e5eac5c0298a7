//! A checklist of etcd server behavior, over gRPC. Pure logic is tested in `store/core/tests`, and `differential`
//! compares random sequences with real etcd.

use std::time::{Duration, Instant};

use bytes::Bytes;
use sha2::{Digest, Sha256};
use tokio::{sync::mpsc, time::timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming, transport::Channel};
use xebec_proto::etcdserverpb::{
    AlarmRequest, AlarmType, CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseKeepAliveRequest,
    LeaseRevokeRequest, LeaseTimeToLiveRequest, MoveLeaderRequest, PutRequest, RangeRequest, RequestOp, ResponseHeader,
    SnapshotRequest, StatusRequest, TxnRequest, TxnResponse, WatchCancelRequest, WatchCreateRequest,
    WatchProgressRequest, WatchRequest, WatchResponse,
    alarm_request::AlarmAction,
    compare::{CompareResult, CompareTarget, TargetUnion},
    kv_client::KvClient,
    lease_client::LeaseClient,
    maintenance_client::MaintenanceClient,
    request_op::Request,
    response_op::Response,
    watch_client::WatchClient,
    watch_request::RequestUnion,
};

use crate::processes::{Cluster, PATIENCE, get, put, wait_for};

/// The snapshot chunk size (etcd `snapshotSendBufferSize`).
const SNAPSHOT_PART_BYTES: usize = 32 * 1024;

async fn server() -> (Cluster, Channel) {
    let cluster = Cluster::new(1);
    cluster.ready(0).await;
    let channel = cluster.channel(0);
    (cluster, channel)
}

fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

fn mod_revision_is(key: &str, revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: key.to_owned().into(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Compare::default()
    }
}

fn refusal<T: std::fmt::Debug>(result: Result<T, Status>) -> (Code, String) {
    let status = result.unwrap_err();
    (status.code(), status.message().to_owned())
}

struct Watching {
    requests: mpsc::Sender<WatchRequest>,
    responses: Streaming<WatchResponse>,
}

impl Watching {
    async fn open(channel: &Channel) -> Watching {
        let (requests, rx) = mpsc::channel(16);
        let responses = WatchClient::new(channel.clone()).watch(ReceiverStream::new(rx)).await.unwrap().into_inner();
        Watching { requests, responses }
    }

    async fn send(&self, request: RequestUnion) {
        self.requests.send(WatchRequest { request_union: Some(request) }).await.unwrap();
    }

    async fn next(&mut self) -> WatchResponse {
        timeout(PATIENCE, self.responses.message()).await.unwrap().unwrap().unwrap()
    }

    async fn create(&mut self, request: WatchCreateRequest) -> WatchResponse {
        self.send(RequestUnion::CreateRequest(request)).await;
        self.next().await
    }
}

fn on(key: &str, end: &str) -> WatchCreateRequest {
    WatchCreateRequest { key: key.to_owned().into(), range_end: end.to_owned().into(), ..Default::default() }
}

#[tokio::test]
async fn empty_store_is_at_revision_1_and_headers_match_etcd() {
    let (_cluster, channel) = server().await;
    let mut kv = KvClient::new(channel);

    assert_eq!(kv.range(get(b"a")).await.unwrap().into_inner().header.unwrap().revision, 1);
    assert_eq!(kv.put(put(b"a", b"1")).await.unwrap().into_inner().header.unwrap().revision, 2);
    let missed = DeleteRangeRequest { key: "b".into(), ..Default::default() };
    assert_eq!(kv.delete_range(missed).await.unwrap().into_inner().header.unwrap().revision, 2);

    let nested = TxnRequest { success: vec![op(Request::RequestPut(put(b"c", b"3")))], ..Default::default() };
    let success = vec![
        op(Request::RequestRange(get(b"a"))),
        op(Request::RequestPut(put(b"b", b"2"))),
        op(Request::RequestTxn(nested)),
    ];
    let response = kv.txn(TxnRequest { success, ..Default::default() }).await.unwrap().into_inner();
    let header = response.header.unwrap();
    assert!(header.revision == 3 && header.cluster_id != 0 && header.member_id != 0 && header.raft_term != 0);

    let only = |revision| Some(ResponseHeader { revision, ..Default::default() });
    let [first, second, third] = &response.responses[..] else { panic!("{:?}", response.responses) };
    let Some(Response::ResponseRange(range)) = &first.response else { panic!() };
    assert_eq!(range.header, only(2), "operations carry the revision alone");
    let Some(Response::ResponsePut(written)) = &second.response else { panic!() };
    assert_eq!(written.header, only(3));
    let Some(Response::ResponseTxn(TxnResponse { header, .. })) = &third.response else { panic!() };
    assert_eq!(*header, Some(ResponseHeader::default()), "a nested transaction's header is empty");

    let past = RangeRequest { revision: 2, ..get(b"a") };
    assert_eq!(kv.range(past).await.unwrap().into_inner().header.unwrap().revision, 3);
}

#[tokio::test]
async fn errors_have_etcd_codes_and_texts() {
    let (_cluster, channel) = server().await;
    let mut kv = KvClient::new(channel.clone());
    let mut leases = LeaseClient::new(channel);
    let refused = |code, text: &str| (code, format!("etcdserver: {text}"));
    let invalid = |text| refused(Code::InvalidArgument, text);

    assert_eq!(refusal(kv.range(get(b"")).await), invalid("key is not provided"));
    let sorted = RangeRequest { sort_target: 9, ..get(b"a") };
    assert_eq!(refusal(kv.range(sorted).await), invalid("invalid sort option"));

    let kept = PutRequest { ignore_value: true, ..put(b"a", b"v") };
    assert_eq!(refusal(kv.put(kept).await), invalid("value is provided"));
    let kept = PutRequest { ignore_lease: true, lease: 1, ..put(b"a", b"v") };
    assert_eq!(refusal(kv.put(kept).await), invalid("lease is provided"));
    let kept = PutRequest { ignore_lease: true, ..put(b"a", b"v") };
    assert_eq!(refusal(kv.put(kept).await), invalid("key not found"));
    let leased = PutRequest { lease: 5, ignore_value: true, ..put(b"a", b"") };
    assert_eq!(refusal(kv.put(leased).await), refused(Code::NotFound, "requested lease not found"));

    let txn = |success| TxnRequest { success, ..TxnRequest::default() };
    let otherwise = |failure| TxnRequest { failure, ..TxnRequest::default() };
    assert_eq!(refusal(kv.txn(txn(vec![RequestOp { request: None }])).await), invalid("key not found"));

    // A branch that does not run is validated too; here the failure branch.
    let twice = vec![op(Request::RequestPut(put(b"a", b""))); 2];
    let many = vec![op(Request::RequestRange(get(b"a"))); 129];
    for branch in [txn, otherwise] {
        assert_eq!(refusal(kv.txn(branch(twice.clone())).await), invalid("duplicate key given in txn request"));
        assert!(kv.txn(branch(many[..128].to_vec())).await.is_ok());
        assert_eq!(refusal(kv.txn(branch(many.clone())).await), invalid("too many operations in txn request"));
    }

    let comparing = |count| TxnRequest { compare: vec![mod_revision_is("a", 0); count], ..TxnRequest::default() };
    assert!(kv.txn(comparing(128)).await.unwrap().into_inner().succeeded);
    assert_eq!(refusal(kv.txn(comparing(129)).await), invalid("too many operations in txn request"));

    let future = RangeRequest { revision: 9, ..get(b"a") };
    let is_future = refused(Code::OutOfRange, "mvcc: required revision is a future revision");
    assert_eq!(refusal(kv.range(future.clone()).await), is_future);
    let reading = vec![op(Request::RequestPut(put(b"a", b""))), op(Request::RequestRange(future))];
    assert_eq!(refusal(kv.txn(txn(reading)).await), is_future, "and the put is not made");
    assert_eq!(kv.range(get(b"a")).await.unwrap().into_inner().count, 0);

    let compact = |revision| CompactionRequest { revision, physical: false };
    assert_eq!(refusal(kv.compact(compact(9)).await), is_future);
    kv.put(put(b"a", b"")).await.unwrap();
    kv.compact(compact(2)).await.unwrap();
    let is_compacted = refused(Code::OutOfRange, "mvcc: required revision has been compacted");
    assert_eq!(refusal(kv.compact(compact(2)).await), is_compacted);

    let compacted = RangeRequest { revision: 1, ..get(b"a") };
    assert_eq!(refusal(kv.range(compacted.clone()).await), is_compacted);
    let reading = vec![op(Request::RequestPut(put(b"b", b""))), op(Request::RequestRange(compacted))];
    assert_eq!(refusal(kv.txn(txn(reading)).await), is_compacted, "and the put is not made");
    assert_eq!(kv.range(get(b"b")).await.unwrap().into_inner().count, 0);
    assert_eq!(kv.range(RangeRequest { revision: 2, ..get(b"a") }).await.unwrap().into_inner().count, 1);

    let grant = |id, ttl| LeaseGrantRequest { id, ttl };
    assert_eq!(
        refusal(leases.lease_grant(grant(1, 9_000_000_001)).await),
        refused(Code::OutOfRange, "too large lease TTL")
    );
    leases.lease_grant(grant(1, 60)).await.unwrap();
    assert_eq!(
        refusal(leases.lease_grant(grant(1, 60)).await),
        refused(Code::FailedPrecondition, "lease already exists")
    );
    assert_eq!(
        refusal(leases.lease_revoke(LeaseRevokeRequest { id: 2 }).await),
        refused(Code::NotFound, "requested lease not found")
    );
}

#[tokio::test]
async fn missing_lease_is_not_an_error_and_a_revocation_takes_one_revision() {
    let (_cluster, channel) = server().await;
    let mut kv = KvClient::new(channel.clone());
    let mut leases = LeaseClient::new(channel.clone());

    let asked = tokio_stream::iter([LeaseKeepAliveRequest { id: 4 }]);
    let mut answers = leases.lease_keep_alive(asked).await.unwrap().into_inner();
    let answer = answers.message().await.unwrap().unwrap();
    assert_eq!((answer.id, answer.ttl), (4, 0));
    let life = leases.lease_time_to_live(LeaseTimeToLiveRequest { id: 4, keys: true }).await.unwrap().into_inner();
    assert_eq!((life.id, life.ttl, life.granted_ttl), (4, -1, 0));

    let chosen = leases.lease_grant(LeaseGrantRequest { id: 0, ttl: 60 }).await.unwrap().into_inner();
    assert!(chosen.id > 0 && chosen.ttl == 60);
    for key in [b"b", b"a", b"c"] {
        kv.put(PutRequest { lease: chosen.id, ..put(key, b"") }).await.unwrap();
    }
    kv.put(put(b"c", b"")).await.unwrap();

    let mut watching = Watching::open(&channel).await;
    assert!(watching.create(on("a", "z")).await.created);

    let revoked = leases.lease_revoke(LeaseRevokeRequest { id: chosen.id }).await.unwrap().into_inner();
    assert_eq!(revoked.header.unwrap().revision, 6);
    let seen: Vec<(Bytes, i64)> =
        watching.next().await.events.into_iter().filter_map(|e| e.kv).map(|kv| (kv.key, kv.mod_revision)).collect();
    assert_eq!(seen, [("a".into(), 6), ("b".into(), 6)], "a put without a lease has detached the third");
}

#[tokio::test]
async fn watch_create_cancel_and_errors_match_etcd() {
    let (_cluster, channel) = server().await;
    let mut kv = KvClient::new(channel.clone());
    kv.put(put(b"a", b"1")).await.unwrap();
    let mut watching = Watching::open(&channel).await;

    // No watch, no progress: the next answer is to the creation.
    watching.send(RequestUnion::ProgressRequest(WatchProgressRequest {})).await;
    let refused = watching.create(on("b", "a")).await;
    assert_eq!((refused.watch_id, refused.created, refused.canceled), (-1, true, true));
    assert_eq!(refused.cancel_reason, "mvcc: watcher range is empty");
    let refused = watching.create(WatchCreateRequest { start_revision: -1, ..on("a", "") }).await;
    assert_eq!(refused.cancel_reason, "etcdserver: mvcc: required revision has been compacted");

    let created = watching.create(WatchCreateRequest { watch_id: 7, start_revision: 2, ..on("a", "") }).await;
    assert!(created.created && created.events.is_empty(), "`created` comes before events");
    assert_eq!(watching.next().await.events.len(), 1);
    let refused = watching.create(WatchCreateRequest { watch_id: 7, ..on("a", "") }).await;
    assert_eq!(refused.cancel_reason, "mvcc: duplicate watch ID provided on the WatchStream");

    // An unknown id is passed over in silence, and so is a response whose events were all filtered.
    watching.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 99 })).await;
    let deaf = WatchCreateRequest { watch_id: 8, filters: vec![0], ..on("a", "") };
    assert_eq!(watching.create(deaf).await.watch_id, 8);
    kv.put(put(b"a", b"2")).await.unwrap();
    assert_eq!(watching.next().await.watch_id, 7);

    watching.send(RequestUnion::ProgressRequest(WatchProgressRequest {})).await;
    let progress = watching.next().await;
    assert_eq!((progress.watch_id, progress.header.unwrap().revision, progress.events.len()), (-1, 3, 0));

    // A watch on the future holds progress back.
    assert!(watching.create(WatchCreateRequest { watch_id: 9, start_revision: 5, ..on("a", "") }).await.created);
    watching.send(RequestUnion::ProgressRequest(WatchProgressRequest {})).await;
    watching.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 9 })).await;
    let canceled = watching.next().await;
    assert_eq!((canceled.watch_id, canceled.canceled), (9, true));

    kv.compact(CompactionRequest { revision: 3, physical: true }).await.unwrap();
    assert!(watching.create(WatchCreateRequest { watch_id: 10, start_revision: 2, ..on("a", "") }).await.created);
    let canceled = watching.next().await;
    assert_eq!((canceled.watch_id, canceled.canceled, canceled.compact_revision), (10, true, 3));
}

#[tokio::test]
async fn unsynced_watch_does_not_starve_others_on_its_stream() {
    const WRITES: usize = 40;

    let (_cluster, channel) = server().await;
    let mut kv = KvClient::new(channel.clone());
    for _ in 0..WRITES {
        kv.put(put(b"hot", &[7; 1 << 20])).await.unwrap();
    }

    let mut stream = Watching::open(&channel).await;
    stream.send(RequestUnion::CreateRequest(WatchCreateRequest { start_revision: 1, ..on("hot", "") })).await;
    stream.send(RequestUnion::CreateRequest(on("cold", ""))).await;

    let mut events = 0;
    let mut before_second = None;
    while events < WRITES || before_second.is_none() {
        let response = stream.next().await;
        events += response.events.len();
        if response.created && response.watch_id == 1 {
            before_second = Some(events);
        }
    }
    assert!(before_second.unwrap() < WRITES, "{before_second:?}");

    // Progress is sent after all events, even if it was requested in between.
    stream.send(RequestUnion::CreateRequest(WatchCreateRequest { start_revision: 1, ..on("hot", "") })).await;
    stream.send(RequestUnion::ProgressRequest(WatchProgressRequest {})).await;

    let mut events = 0;
    loop {
        let response = stream.next().await;
        events += response.events.len();
        if response.watch_id == -1 {
            break;
        }
    }
    assert_eq!(events, WRITES);
}

#[tokio::test]
async fn a_lease_that_is_answered_with_ttl_0_has_no_keys_left() {
    let (_cluster, channel) = server().await;
    let mut leases = LeaseClient::new(channel.clone());
    let mut kv = KvClient::new(channel);
    // Around its end a lease may still be there, or not be revoked yet.
    for (id, late_millis) in [(1, 10), (2, 60), (3, 120), (4, 200)] {
        let granted = leases.lease_grant(LeaseGrantRequest { ttl: 1, id }).await.unwrap().into_inner();
        let ends = Instant::now() + Duration::from_secs(granted.ttl.unsigned_abs());
        kv.put(PutRequest { lease: id, ..put(b"place", b"taken") }).await.unwrap();
        let moment = ends + Duration::from_millis(late_millis);
        wait_for("the lease's end", || async { (Instant::now() >= moment).then_some(()) }).await;
        let asked = tokio_stream::iter([LeaseKeepAliveRequest { id }]);
        let mut answers = leases.lease_keep_alive(asked).await.unwrap().into_inner();
        let answer = answers.message().await.unwrap().unwrap();
        let is_there = !kv.range(get(b"place")).await.unwrap().into_inner().kvs.is_empty();
        assert_eq!(answer.ttl > 0, is_there, "{late_millis} ms after its end: {answer:?}");
    }
}

#[tokio::test]
async fn kube_apiserver_request_patterns_work() {
    let (_cluster, channel) = server().await;
    let mut kv = KvClient::new(channel.clone());

    let create = |key: &str, value: &str| TxnRequest {
        compare: vec![mod_revision_is(key, 0)],
        success: vec![op(Request::RequestPut(put(key.as_bytes(), value.as_bytes())))],
        failure: vec![op(Request::RequestRange(get(key.as_bytes())))],
    };
    for number in 0..5 {
        assert!(kv.txn(create(&format!("/registry/pods/{number}"), "x")).await.unwrap().into_inner().succeeded);
    }
    let again = kv.txn(create("/registry/pods/0", "y")).await.unwrap().into_inner();
    let Some(Response::ResponseRange(found)) = &again.responses[0].response else { panic!() };
    assert!(!again.succeeded && found.kvs[0].value.as_ref() == b"x" && found.kvs[0].mod_revision == 2);

    // LIST in pages at one revision, each counting all that is left of the prefix.
    let page = RangeRequest { range_end: "/registry/pods0".into(), limit: 2, ..get(b"/registry/pods/") };
    let first = kv.range(page.clone()).await.unwrap().into_inner();
    assert_eq!((first.kvs.len(), first.more, first.count), (2, true, 5));
    let revision = first.header.unwrap().revision;

    kv.put(put(b"/registry/pods/9", b"late")).await.unwrap();
    let rest = RangeRequest { key: "/registry/pods/1\0".into(), revision, limit: 500, ..page.clone() };
    let rest = kv.range(rest).await.unwrap().into_inner();
    assert_eq!((rest.kvs.len(), rest.more, rest.count), (3, false, 3));

    let counted = RangeRequest { count_only: true, limit: 0, ..page.clone() };
    assert_eq!(kv.range(counted).await.unwrap().into_inner().count, 6);
    let names = RangeRequest { keys_only: true, limit: 1, ..page };
    let names = kv.range(names).await.unwrap().into_inner();
    assert!(names.kvs[0].value.is_empty() && names.kvs[0].mod_revision == 2 && names.count == 6);

    // Its watch starts after the list and gets progress notifications.
    let mut watching = Watching::open(&channel).await;
    let request = WatchCreateRequest {
        start_revision: revision + 1,
        prev_kv: true,
        progress_notify: true,
        ..on("/registry/pods/", "/registry/pods0")
    };
    assert!(watching.create(request).await.created);
    assert_eq!(watching.next().await.events[0].kv.as_ref().unwrap().key.as_ref(), b"/registry/pods/9");

    let delete = TxnRequest {
        compare: vec![mod_revision_is("/registry/pods/0", 2)],
        success: vec![op(Request::RequestDeleteRange(DeleteRangeRequest {
            key: "/registry/pods/0".into(),
            ..Default::default()
        }))],
        failure: vec![op(Request::RequestRange(get(b"/registry/pods/0")))],
    };
    assert!(kv.txn(delete).await.unwrap().into_inner().succeeded);
    let deleted = watching.next().await.events.remove(0);
    assert_eq!((deleted.r#type, deleted.prev_kv.unwrap().value.as_ref()), (1, &b"x"[..]));

    watching.send(RequestUnion::ProgressRequest(WatchProgressRequest {})).await;
    assert_eq!(watching.next().await.header.unwrap().revision, 8);

    // The compactor claims its turn by the version of a key.
    let version =
        Compare { target_union: Some(TargetUnion::Version(0)), key: "compact_rev_key".into(), ..Default::default() };
    let claim = TxnRequest {
        compare: vec![version],
        success: vec![op(Request::RequestPut(put(b"compact_rev_key", b"8")))],
        failure: vec![op(Request::RequestRange(get(b"compact_rev_key")))],
    };
    assert!(kv.txn(claim.clone()).await.unwrap().into_inner().succeeded);
    assert!(!kv.txn(claim).await.unwrap().into_inner().succeeded);
}

#[tokio::test]
async fn nospace_rejects_growth_and_corrupt_rejects_every_change() {
    let (_cluster, channel) = server().await;
    let mut kv = KvClient::new(channel.clone());
    let mut leases = LeaseClient::new(channel.clone());
    let maintenance = MaintenanceClient::new(channel);
    for key in [b"a", b"b", b"c"] {
        kv.put(put(key, b"v")).await.unwrap();
    }

    // Another member's alarm, so that this member does not clear it.
    let alarm = async |action: AlarmAction, alarm: AlarmType| {
        let request = AlarmRequest { action: action.into(), member_id: 4711, alarm: alarm.into() };
        maintenance.clone().alarm(request).await.unwrap().into_inner().alarms.len()
    };
    let txn = |request| TxnRequest { success: vec![op(request)], ..TxnRequest::default() };
    let delete = |key: &'static str| DeleteRangeRequest { key: key.into(), ..Default::default() };

    let no_space = (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded".to_owned());
    assert_eq!(alarm(AlarmAction::Activate, AlarmType::Nospace).await, 1);
    assert_eq!(refusal(kv.put(put(b"d", b"v")).await), no_space);
    assert_eq!(refusal(kv.txn(txn(Request::RequestPut(put(b"d", b"v")))).await), no_space);
    // Whatever else is wrong with it.
    for ttl in [60, 9_000_000_001] {
        assert_eq!(refusal(leases.lease_grant(LeaseGrantRequest { id: 1, ttl }).await), no_space);
    }

    assert_eq!(kv.delete_range(delete("a")).await.unwrap().into_inner().deleted, 1);
    kv.txn(txn(Request::RequestDeleteRange(delete("b")))).await.unwrap();
    kv.compact(CompactionRequest { revision: 5, physical: false }).await.unwrap();
    assert_eq!(kv.range(get(b"c")).await.unwrap().into_inner().count, 1);

    assert_eq!(alarm(AlarmAction::Deactivate, AlarmType::Nospace).await, 1);
    kv.put(put(b"d", b"v")).await.unwrap();

    let corrupt = (Code::DataLoss, "etcdserver: corrupt cluster".to_owned());
    assert_eq!(alarm(AlarmAction::Activate, AlarmType::Corrupt).await, 1);
    assert_eq!(refusal(kv.put(put(b"e", b"v")).await), corrupt);
    assert_eq!(refusal(kv.delete_range(delete("c")).await), corrupt);
    assert_eq!(refusal(kv.compact(CompactionRequest { revision: 6, physical: false }).await), corrupt);
    assert_eq!(refusal(leases.lease_grant(LeaseGrantRequest { id: 1, ttl: 60 }).await), corrupt);

    assert_eq!(alarm(AlarmAction::Deactivate, AlarmType::Corrupt).await, 1);
    kv.delete_range(delete("c")).await.unwrap();
}

#[tokio::test]
async fn minimum_ttl_quota_and_progress_interval_follow_the_flags() {
    /// More than the 8 GB that etcd recommends at most.
    const QUOTA_BYTES: i64 = 100_000_000_000;

    let quota = format!("--quota-backend-bytes={QUOTA_BYTES}");
    let flags =
        ["--heartbeat-interval=200", "--election-timeout=1400", "--watch-progress-notify-interval=200ms", &quota];
    let cluster = Cluster::with_flags(1, &flags);
    cluster.ready(0).await;
    let channel = cluster.channel(0);

    let granted = LeaseClient::new(channel.clone()).lease_grant(LeaseGrantRequest { id: 0, ttl: 1 }).await.unwrap();
    assert_eq!(granted.into_inner().ttl, 2, "seven heartbeats and a half of them are ten: 2 seconds, not 2.1");

    let status = MaintenanceClient::new(channel.clone()).status(StatusRequest {}).await.unwrap().into_inner();
    assert_eq!(status.db_size_quota, QUOTA_BYTES);

    KvClient::new(channel.clone()).put(put(b"a", b"v")).await.unwrap();
    let mut watching = Watching::open(&channel).await;
    let created = watching.create(WatchCreateRequest { progress_notify: true, watch_id: 5, ..on("a", "") }).await;
    assert!(created.created);
    for _ in 0..2 {
        let progress = watching.next().await;
        assert_eq!((progress.watch_id, progress.events.len(), progress.header.unwrap().revision), (5, 0, 2));
    }
}

#[tokio::test]
async fn periodic_progress_is_left_out_after_events() {
    const INTERVAL: Duration = Duration::from_millis(400);

    let cluster = Cluster::with_flags(1, &["--watch-progress-notify-interval=400ms"]);
    cluster.ready(0).await;
    let channel = cluster.channel(0);
    let mut kv = KvClient::new(channel.clone());

    let mut watching = Watching::open(&channel).await;
    assert!(watching.create(WatchCreateRequest { progress_notify: true, ..on("a", "") }).await.created);
    assert!(watching.next().await.events.is_empty());

    // The last event comes half an interval before the next notification, which is left out: a whole interval passes.
    let begun = Instant::now();
    let last = loop {
        let sent = Instant::now();
        kv.put(put(b"a", b"v")).await.unwrap();
        while watching.next().await.events.is_empty() {}
        if begun.elapsed() >= INTERVAL / 2 {
            break sent;
        }
    };

    assert!(watching.next().await.events.is_empty());
    assert!(last.elapsed() >= INTERVAL, "{:?}", last.elapsed());
}

#[tokio::test]
async fn snapshot_ends_with_its_checksum_and_status_is_complete() {
    let (_cluster, channel) = server().await;
    let mut kv = KvClient::new(channel.clone());
    for number in 0..40u8 {
        kv.put(put(&[b'k', number], &[number; 3_000])).await.unwrap();
    }

    let mut maintenance = MaintenanceClient::new(channel);
    let mut chunks = maintenance.snapshot(SnapshotRequest {}).await.unwrap().into_inner();
    let mut parts = Vec::new();
    while let Some(chunk) = chunks.message().await.unwrap() {
        parts.push(chunk);
    }

    let (sum, parts) = parts.split_last().unwrap();
    let file: Vec<u8> = parts.iter().flat_map(|part| part.blob.iter().copied()).collect();
    assert_eq!((sum.remaining_bytes, sum.blob.len(), file.len() % 512), (0, 32, 0));
    assert_eq!(Sha256::digest(&file).as_slice(), sum.blob.as_ref());

    // Every part is full, but for the file's last.
    assert!(parts.len() > 2, "{}", parts.len());
    let mut left = file.len();
    for part in parts {
        assert_eq!(part.blob.len(), left.min(SNAPSHOT_PART_BYTES));
        left -= part.blob.len();
        assert_eq!(part.remaining_bytes, left as u64);
    }

    let status = maintenance.status(StatusRequest {}).await.unwrap().into_inner();
    let header = status.header.unwrap();
    assert!(status.version.starts_with("3.") && status.storage_version.starts_with("3."), "{status:?}");
    assert_eq!((status.leader, header.revision, status.is_learner), (header.member_id, 41, false));
    assert!(status.db_size > 0 && status.db_size_in_use > 0 && status.errors.is_empty(), "{status:?}");
    assert!(status.raft_term > 0 && status.raft_index >= status.raft_applied_index && status.raft_applied_index > 40);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_leader_transfers_leadership() {
    let cluster = Cluster::new(3);
    for number in 0..3 {
        cluster.ready(number).await;
    }
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;

    let id = async |number: usize| {
        let mut maintenance = MaintenanceClient::new(cluster.channel(number));
        maintenance.status(StatusRequest {}).await.unwrap().into_inner().header.unwrap().member_id
    };
    let target_id = id(follower).await;
    let ask = async |number: usize, target_id: u64| {
        MaintenanceClient::new(cluster.channel(number)).move_leader(MoveLeaderRequest { target_id }).await
    };
    let refused = |text: &str| (Code::FailedPrecondition, text.to_owned());

    assert_eq!(refusal(ask(follower, target_id).await), refused("etcdserver: not leader"));
    assert_eq!(refusal(ask(leader, 4711).await), refused("etcdserver: bad leader transferee"));

    // On a busy machine a member may not have answered its leader lately, or another may have been elected.
    wait_for("the follower to lead", || async {
        let leader = cluster.leader().await;
        if leader != follower {
            ask(leader, target_id).await.ok();
        }
        (cluster.leader().await == follower).then_some(())
    })
    .await;
}
