//! `HashKV` is etcd's, bit for bit.

use xebec_proto::etcdserverpb::{
    HashRequest, LeaseGrantRequest, kv_client::KvClient, lease_client::LeaseClient,
    maintenance_client::MaintenanceClient,
};

use crate::{
    operate::{
        etcd::Etcd,
        workload::{compact, hash_kv, play, revision},
    },
    processes::{Cluster, put, wait_for},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hash_kv_matches_etcd_at_every_revision() {
    if !crate::operate::etcd::is_installed() {
        return;
    }

    let etcd = Etcd::start().await;
    let cluster = Cluster::new(1);
    cluster.ready(0).await;
    let theirs = etcd.channel();
    let ours = cluster.channel(0);

    play(&theirs).await;
    play(&ours).await;
    let last = revision(&ours).await;
    assert_eq!(revision(&theirs).await, last);

    // Nothing compacted; then at a put, at a deletion, in a transaction, and at the end.
    let compactions = [0, 20, 42, 43, 90, last];
    for compacted in compactions {
        if compacted > 0 {
            compact(&theirs, compacted).await;
            compact(&ours, compacted).await;
        }
        for at in (0..=last + 1).filter(|at| at % 7 == 0 || (40..46).contains(at) || *at >= last - 1) {
            if at > 0 && at <= compacted && compactions.contains(&at) {
                // 3.4 refuses a revision at which it compacted; newer ones answer what they noted then, also after later compactions.
                continue;
            }
            let expected = hash_kv(&theirs, at).await;
            let found = hash_kv(&ours, at).await;
            assert_eq!(found, expected, "revision {at} after compaction at {compacted}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_hashes_agree_across_members_and_the_full_hash_covers_everything() {
    let cluster = Cluster::new(3);
    for number in 0..3 {
        cluster.ready(number).await;
    }
    let first = cluster.channel(0);
    play(&first).await;

    let hash = async |number: usize| {
        let mut maintenance = MaintenanceClient::new(cluster.channel(number));
        let answer = maintenance.hash(HashRequest {}).await.unwrap().into_inner();
        (answer.header.unwrap().revision, answer.hash)
    };
    let agreed = async || {
        wait_for("one hash at all members", || async {
            let all = [hash(0).await, hash(1).await, hash(2).await];
            all.iter().all(|one| *one == all[0]).then_some(all[0])
        })
        .await
    };

    let before = agreed().await;
    // With and without a compaction in the history, in which members need not have got equally far.
    for compacted in [0, before.0 / 2] {
        if compacted > 0 {
            compact(&first, compacted).await;
        }
        let expected = hash_kv(&first, before.0).await.unwrap();
        for number in 1..3 {
            cluster.ready(number).await;
            assert_eq!(hash_kv(&cluster.channel(number), before.0).await.unwrap(), expected, "member {number}");
        }
    }

    let before = agreed().await;
    // Not a key, and still a part of everything.
    let grant = LeaseGrantRequest { id: 77, ttl: 3600 };
    LeaseClient::new(first.clone()).lease_grant(grant).await.unwrap();
    let with_lease = agreed().await;
    assert!(with_lease.0 == before.0 && with_lease.1 != before.1, "{before:?} {with_lease:?}");

    KvClient::new(first.clone()).put(put(b"one more", b"value")).await.unwrap();
    assert_ne!(agreed().await.1, with_lease.1);
}
