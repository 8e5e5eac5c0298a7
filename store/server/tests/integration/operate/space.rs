//! Space limits, and how compaction and defragmentation reclaim space.

use ring::rand::{SecureRandom, SystemRandom};
use tonic::transport::Channel;
use xebec_machine::shell;
use xebec_proto::etcdserverpb::{
    CompactionRequest, DefragmentRequest, RequestOp, StatusRequest, StatusResponse, TxnRequest, kv_client::KvClient,
    maintenance_client::MaintenanceClient, request_op::Request,
};

use crate::{
    operate::workload::{compact, revision},
    processes::{Cluster, put, wait_for},
};

/// Keys that a transaction overwrites, all of them at a time.
const KEYS: usize = 125;
/// The number of rounds. Background removal handles a hundred versions at a time with pauses (`store/raft/src/gc.rs`),
/// so these twenty thousand take seconds.
const ROUNDS: usize = 160;

async fn status(channel: &Channel) -> StatusResponse {
    MaintenanceClient::new(channel.clone()).status(StatusRequest {}).await.unwrap().into_inner()
}

async fn overwrite(channel: &Channel, rounds: usize) {
    let op = |number| RequestOp {
        request: Some(Request::RequestPut(put(format!("key/{number:03}").as_bytes(), &[b'v'; 100]))),
    };
    let txn = TxnRequest { success: (0..KEYS).map(op).collect(), ..Default::default() };
    for _ in 0..rounds {
        KvClient::new(channel.clone()).txn(txn.clone()).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_physical_compaction_is_answered_when_its_space_is_free() {
    // With a quota the bytes in use are those of all versions, whatever files they are in by now.
    let cluster = Cluster::with_flags(1, &["--quota-backend-bytes=1000000000"]);
    cluster.ready(0).await;
    let channel = cluster.channel(0);
    overwrite(&channel, 1).await;
    let once = status(&channel).await.db_size_in_use;
    overwrite(&channel, ROUNDS).await;
    let full = status(&channel).await.db_size_in_use;
    assert!(full > once * 100, "{once} bytes, and then {full}");
    compact(&channel, revision(&channel).await).await;
    let left = status(&channel).await.db_size_in_use;
    assert!(left < once * 2, "{left} bytes are left of {full}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_physical_compaction_beside_writes_is_answered_when_its_versions_are_gone() {
    const WRITES_MAX: usize = 100_000;

    let cluster = Cluster::with_flags(1, &["--quota-backend-bytes=1000000000"]);
    cluster.ready(0).await;
    let channel = cluster.channel(0);
    overwrite(&channel, ROUNDS).await;
    let full = status(&channel).await.db_size_in_use;
    let upto = revision(&channel).await;

    let writes = async {
        for _ in 0..WRITES_MAX {
            KvClient::new(channel.clone()).put(put(b"k", b"")).await.unwrap();
        }
    };
    tokio::select! {
        () = compact(&channel, upto) => {}
        () = writes => panic!("writes keep the compaction from its end"),
    }

    let written = revision(&channel).await - upto;
    assert!(written > 0, "writes go on");
    // A version has less than 100 bytes beside its value.
    let left = status(&channel).await.db_size_in_use - written * 100;
    assert!(left < full / 50, "{left} bytes are left of {full}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_shrink_after_a_compaction_without_further_writes() {
    let cluster = Cluster::new(1);
    cluster.ready(0).await;
    let channel = cluster.channel(0);
    let mut kv = KvClient::new(channel.clone());

    // What compresses would take no space in the first place.
    let mut value = [0; 1_000];
    let mut op = |number| {
        SystemRandom::new().fill(&mut value).unwrap();
        RequestOp { request: Some(Request::RequestPut(put(format!("key/{number:03}").as_bytes(), &value))) }
    };
    // Enough to be worth a flush when they are removed.
    for _ in 0..100 {
        kv.txn(TxnRequest { success: (0..KEYS).map(&mut op).collect(), ..Default::default() }).await.unwrap();
    }

    let size = || async { status(&channel).await.db_size };
    let full = wait_for("a table", || async { Some(size().await).filter(|bytes| *bytes > 6_000_000) }).await;

    kv.compact(CompactionRequest { revision: revision(&channel).await, physical: false }).await.unwrap();
    wait_for("the files to shrink", || async { (size().await < full / 2).then_some(()) }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_go_on_while_a_member_is_defragmented() {
    /// So much that merging it takes longer than some writes.
    const VALUES: usize = 128;
    const VALUE_BYTES: usize = 512 * 1024;
    /// A defragmentation that held writes up, as etcd's does, would let through the one that waited for its end.
    const WRITES_MIN: usize = 2;
    const WRITES_MAX: usize = 100_000;

    let cluster = Cluster::new(1);
    cluster.ready(0).await;
    let channel = cluster.channel(0);
    let mut kv = KvClient::new(channel.clone());

    let mut value = vec![0; VALUE_BYTES];
    for number in 0..VALUES {
        // What compresses would be merged in no time.
        SystemRandom::new().fill(&mut value).unwrap();
        kv.put(put(format!("large/{number:03}").as_bytes(), &value)).await.unwrap();
    }

    MaintenanceClient::new(channel).defragment(DefragmentRequest {}).await.unwrap();
    let mut writes = 0;
    while !cluster.log(0).contains("reclaimed disk space") {
        kv.put(put(b"meanwhile", b"value")).await.unwrap();
        writes += 1;
        assert!(writes < WRITES_MAX, "the defragmentation does not end");
    }
    assert!(writes >= WRITES_MIN, "{writes}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_quota_the_disk_is_the_limit() {
    let cluster = Cluster::new(1);
    cluster.ready(0).await;
    let channel = cluster.channel(0);
    let limit = wait_for("the disk to be measured", || async {
        Some(status(&channel).await.db_size_quota).filter(|limit| *limit > 0)
    })
    .await;
    let told = shell::run("df", &["-B1", "--output=avail", cluster.dir.path().to_str().unwrap()]).unwrap();
    let available: i64 = told.lines().last().unwrap().trim().parse().unwrap();
    // Others use the disk, too, and a part of it is kept for a start on a full one.
    assert!(limit > available / 2, "{limit} of {available}");
}
