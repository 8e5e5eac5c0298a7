//! RangeStream and the response memory budget.

use std::time::{Duration, Instant};

use tonic::{Code, Streaming, transport::Channel};
use xebec_proto::{
    etcdserverpb::{
        CompactionRequest, DeleteRangeRequest, RangeRequest, RangeResponse, RangeStreamResponse, RequestOp,
        StatusRequest, TxnRequest,
        kv_client::KvClient,
        maintenance_client::MaintenanceClient,
        range_request::{SortOrder, SortTarget},
        request_op::Request,
        response_op::Response,
    },
    mvccpb::KeyValue,
};

use crate::processes::{Cluster, get, put};

async fn chunks(kv: &mut KvClient<Channel>, request: RangeRequest) -> Result<Vec<RangeResponse>, tonic::Status> {
    let mut stream = kv.range_stream(request).await?.into_inner();
    let mut chunks = Vec::new();
    while let Some(chunk) = stream.message().await? {
        chunks.push(chunk.range_response.unwrap());
    }
    Ok(chunks)
}

/// The merged chunks, which etcd guarantees to equal the Range response.
fn merged(chunks: Vec<RangeResponse>) -> RangeResponse {
    let mut all = RangeResponse::default();
    for chunk in chunks {
        all.kvs.extend(chunk.kvs);
        all.header = chunk.header.or(all.header);
        all.more |= chunk.more;
        all.count += chunk.count;
    }
    all
}

fn all() -> RangeRequest {
    RangeRequest { range_end: "k0".into(), ..get(b"k/") }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_streamed_range_is_the_same_as_range_at_one_revision() {
    let cluster = Cluster::new(1);
    cluster.ready(0).await;
    let mut kv = KvClient::new(cluster.channel(0));
    for number in 0..95 {
        kv.put(put(format!("k/{number:03}").as_bytes(), b"value")).await.unwrap();
    }

    let whole = chunks(&mut kv, all()).await.unwrap();
    let sizes: Vec<usize> = whole.iter().map(|chunk| chunk.kvs.len()).collect();
    assert_eq!(sizes, [10, 20, 40, 25]);
    let (last, before) = whole.split_last().unwrap();
    assert!(before.iter().all(|chunk| chunk.header.is_none() && !chunk.more && chunk.count == 0));
    assert_eq!((last.count, last.more, last.header.as_ref().unwrap().revision), (95, false, 96));

    let requests = [
        all(),
        RangeRequest { limit: 30, ..all() },
        RangeRequest { limit: 95, ..all() },
        RangeRequest { limit: 7, ..all() },
        RangeRequest { revision: 50, ..all() },
        RangeRequest { revision: 50, limit: 25, ..all() },
        RangeRequest { keys_only: true, ..all() },
        RangeRequest { count_only: true, ..all() },
        RangeRequest { serializable: true, range_end: "\0".into(), ..get(b"k/07") },
        RangeRequest { sort_order: SortOrder::Ascend.into(), ..all() },
        // So few that they come in one chunk.
        RangeRequest { sort_target: SortTarget::Value.into(), range_end: "k/006".into(), ..get(b"k/") },
        RangeRequest {
            sort_target: SortTarget::Value.into(),
            keys_only: true,
            range_end: "k/006".into(),
            ..get(b"k/")
        },
        get(b"k/001"),
        get(b"nothing"),
    ];
    for request in requests {
        let ranged = kv.range(request.clone()).await.unwrap().into_inner();
        assert_eq!(merged(chunks(&mut kv, request.clone()).await.unwrap()), ranged, "{request:?}");
    }

    // What is written while a stream is under way is not in it.
    let mut stream = kv.range_stream(all()).await.unwrap().into_inner();
    let mut seen = stream.message().await.unwrap().unwrap().range_response.unwrap().kvs.len();
    kv.put(put(b"k/999", b"late")).await.unwrap();
    while let Some(chunk) = stream.message().await.unwrap() {
        seen += chunk.range_response.unwrap().kvs.len();
    }
    assert_eq!(seen, 95);
}

/// Longer than a stream holds one view of the keyspace.
const VIEW_LOST_AFTER: Duration = Duration::from_secs(11);
const VALUE_BYTES: usize = 256 * 1024;
/// Of this size, far more than is on its way to a client that does not read.
const KEYS: usize = 64;

/// A stream of which one chunk was read before its last keys were overwritten, deleted and joined by others, and all before that was
/// compacted.
async fn overtaken(cluster: &Cluster) -> (Streaming<RangeStreamResponse>, Vec<KeyValue>) {
    cluster.ready(0).await;
    let mut kv = KvClient::new(cluster.channel(0));
    for number in 0..KEYS {
        kv.put(put(format!("k/{number:03}").as_bytes(), &vec![number as u8; VALUE_BYTES])).await.unwrap();
    }
    let mut stream = KvClient::new(cluster.channel(0)).range_stream(all()).await.unwrap().into_inner();
    let seen = stream.message().await.unwrap().unwrap().range_response.unwrap().kvs;
    assert!(seen.len() < KEYS / 4, "{}", seen.len());
    kv.put(put(b"k/061", b"new")).await.unwrap();
    kv.delete_range(DeleteRangeRequest { key: "k/062".into(), ..Default::default() }).await.unwrap();
    let revision = kv.put(put(b"k/999", b"late")).await.unwrap().into_inner().header.unwrap().revision;
    kv.compact(CompactionRequest { revision, physical: false }).await.unwrap();
    (stream, seen)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn open_stream_is_unaffected_by_changes_and_compaction() {
    let cluster = Cluster::new(1);
    let (mut stream, mut seen) = overtaken(&cluster).await;
    while let Some(chunk) = stream.message().await.unwrap() {
        seen.extend(chunk.range_response.unwrap().kvs);
    }
    let sizes: Vec<usize> = seen.iter().map(|kv| kv.value.len()).collect();
    assert_eq!(sizes, [VALUE_BYTES; KEYS]);
}

/// A client must not pin superseded data on disk indefinitely.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_stream_reader_gets_a_compacted_error() {
    let cluster = Cluster::new(1);
    let (mut stream, _) = overtaken(&cluster).await;
    let mut kv = KvClient::new(cluster.channel(0));
    let begun = Instant::now();
    while begun.elapsed() < VIEW_LOST_AFTER {
        kv.put(put(b"other", b"value")).await.unwrap();
    }
    let refused = loop {
        match stream.message().await {
            Ok(chunk) => {
                assert!(chunk.is_some_and(|chunk| chunk.range_response.unwrap().header.is_none()), "the last chunk")
            }
            Err(refused) => break refused,
        }
    };
    let compacted = "etcdserver: mvcc: required revision has been compacted";
    assert_eq!((refused.code(), refused.message()), (Code::OutOfRange, compacted));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unstreamable_requests_are_rejected_as_in_etcd() {
    let cluster = Cluster::new(1);
    cluster.ready(0).await;
    let mut kv = KvClient::new(cluster.channel(0));
    for _ in 0..5 {
        kv.put(put(b"k/1", b"value")).await.unwrap();
    }
    kv.compact(CompactionRequest { revision: 4, physical: false }).await.unwrap();

    let sorted = RangeRequest { sort_order: SortOrder::Descend.into(), ..all() };
    let by_value =
        RangeRequest { sort_order: SortOrder::Ascend.into(), sort_target: SortTarget::Value.into(), ..all() };
    let sort = "RangeStream does not support custom sort orders";
    let filter = "RangeStream does not support revision filters";
    let table = [
        (sorted, Code::Unimplemented, sort),
        (by_value, Code::Unimplemented, sort),
        (RangeRequest { min_mod_revision: 2, ..all() }, Code::Unimplemented, filter),
        (RangeRequest { max_mod_revision: 2, ..all() }, Code::Unimplemented, filter),
        (RangeRequest { min_create_revision: 2, ..all() }, Code::Unimplemented, filter),
        (RangeRequest { max_create_revision: 2, ..all() }, Code::Unimplemented, filter),
        (get(b""), Code::InvalidArgument, "etcdserver: key is not provided"),
        (
            RangeRequest { revision: 3, ..all() },
            Code::OutOfRange,
            "etcdserver: mvcc: required revision has been compacted",
        ),
        (
            RangeRequest { revision: 99, ..all() },
            Code::OutOfRange,
            "etcdserver: mvcc: required revision is a future revision",
        ),
    ];

    for (request, code, message) in table {
        let refused = chunks(&mut kv, request).await.unwrap_err();
        assert_eq!((refused.code(), refused.message()), (code, message));
    }

    let mut maintenance = MaintenanceClient::new(cluster.channel(0));
    let status = maintenance.status(StatusRequest {}).await.unwrap().into_inner();
    assert_eq!((status.version.as_str(), status.storage_version.as_str()), ("3.7.4", "3.7.0"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn large_lists_share_a_budget_and_what_exceeds_it_is_refused() {
    // Room for one LIST of 16 MiB, which counts twice, and a bit.
    let cluster = Cluster::with_flags(1, &["--max-response-bytes-in-flight=50000000"]);
    cluster.ready(0).await;
    let channel = || cluster.channel(0);
    let mut kv = KvClient::new(channel()).max_decoding_message_size(usize::MAX);
    for number in 0..KEYS {
        kv.put(put(format!("k/{number:03}").as_bytes(), &vec![number as u8; VALUE_BYTES])).await.unwrap();
    }

    // Eight at a time take turns.
    let lists: Vec<_> = (0..8)
        .map(|_| {
            let mut kv = KvClient::new(channel()).max_decoding_message_size(usize::MAX);
            tokio::spawn(async move { kv.range(all()).await.unwrap().into_inner().kvs.len() })
        })
        .collect();
    for list in lists {
        assert_eq!(list.await.unwrap(), KEYS);
    }

    // Twice as much is more than the budget, for Range, but not for a stream.
    for number in KEYS..KEYS * 2 {
        kv.put(put(format!("k/{number:03}").as_bytes(), &vec![number as u8; VALUE_BYTES])).await.unwrap();
    }
    let refused = kv.range(all()).await.unwrap_err();
    assert_eq!(refused.code(), Code::ResourceExhausted);
    assert!(refused.message().contains("larger than --max-response-bytes-in-flight"), "{refused}");

    let streamed = chunks(&mut kv, all()).await.unwrap();
    let largest = streamed.iter().map(|chunk| chunk.kvs.len() * VALUE_BYTES).max().unwrap();
    assert!(largest <= 3 << 20, "{largest}");
    assert_eq!(merged(streamed).kvs.len(), KEYS * 2);

    // Clients that do not read hold their share, so the next request waits and is rejected. Then they disconnect.
    let mut idle = Vec::new();
    let mut refused = None;
    for _ in 0..40 {
        let mut kv = KvClient::new(channel()).max_decoding_message_size(usize::MAX);
        let opened = kv.range_stream(all()).await.unwrap().into_inner();
        idle.push(opened);
    }

    let begun = Instant::now();
    while refused.is_none() && begun.elapsed() < Duration::from_secs(30) {
        refused = kv.range(RangeRequest { limit: 60, ..all() }).await.err();
    }
    let refused = refused.expect("the budget is held");
    assert_eq!(refused.code(), Code::ResourceExhausted);
    assert!(refused.message().contains("too many bytes of responses in flight"), "{refused}");

    drop(idle);
    assert_eq!(kv.range(RangeRequest { limit: 60, ..all() }).await.unwrap().into_inner().kvs.len(), 60);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_and_deletions_answer_within_the_budget_too() {
    const VALUES: usize = 8;

    let cluster = Cluster::with_flags(1, &["--max-response-bytes-in-flight=10000000"]);
    cluster.ready(0).await;
    let mut kv = KvClient::new(cluster.channel(0)).max_decoding_message_size(usize::MAX);
    // A megabyte each, which counts twice: four of them fit.
    for number in 0..VALUES {
        kv.put(put(format!("k/{number}").as_bytes(), &vec![number as u8; 1_000_000])).await.unwrap();
    }

    let read = |range| RequestOp { request: Some(Request::RequestRange(range)) };
    let write = || RequestOp { request: Some(Request::RequestPut(put(b"written", b"v"))) };
    let txn = |success| TxnRequest { success, ..TxnRequest::default() };
    let delete = |prev_kv| DeleteRangeRequest { key: "k/".into(), range_end: "k0".into(), prev_kv };

    let refusals = [
        kv.txn(txn(vec![read(all())])).await.unwrap_err(),
        kv.txn(txn(vec![write(), read(all())])).await.unwrap_err(),
        kv.delete_range(delete(true)).await.unwrap_err(),
    ];
    for refused in refusals {
        assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
        assert!(refused.message().contains("larger than --max-response-bytes-in-flight"), "{refused}");
    }

    // A rejected request has no effect.
    assert!(kv.range(get(b"written")).await.unwrap().into_inner().kvs.is_empty());
    let counted = RangeRequest { count_only: true, ..all() };
    assert_eq!(kv.range(counted).await.unwrap().into_inner().count, VALUES as i64);

    // What fits is answered, and then makes room for the next.
    let half = || RangeRequest { range_end: "k/4".into(), ..get(b"k/") };
    for ops in [vec![read(half())], vec![write(), read(half())], vec![read(half())], vec![write(), read(half())]] {
        let answered = kv.txn(txn(ops)).await.unwrap().into_inner().responses.pop().unwrap().response.unwrap();
        assert!(matches!(answered, Response::ResponseRange(range) if range.kvs.len() == VALUES / 2));
    }
    assert_eq!(kv.delete_range(delete(false)).await.unwrap().into_inner().deleted, VALUES as i64);
}
