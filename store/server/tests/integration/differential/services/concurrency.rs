//! Locks and elections.

use tokio::time::timeout;
use xebec_proto::{
    etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, RangeRequest, kv_client::KvClient},
    v3electionpb::{
        CampaignRequest, LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest, election_client::ElectionClient,
    },
    v3lockpb::{LockRequest, UnlockRequest, lock_client::LockClient},
};

use super::NO_LEASE;
use crate::differential::caller::{Caller, next};
use crate::processes::{PATIENCE, get, put, wait_for};

async fn grant(caller: &mut Caller, leases: &[i64]) {
    for id in leases {
        caller.call(LeaseGrantRequest { id: *id, ttl: 600 }).await;
    }
}

/// Waits until the queue has a holder and a waiter.
async fn somebody_waits(caller: &Caller, prefix: &str) {
    let range = RangeRequest { range_end: format!("{prefix}\u{7f}").into(), ..get(prefix.as_bytes()) };
    wait_for("a queue", || async {
        let read = KvClient::new(caller.channel.clone()).range(range.clone()).await.unwrap().into_inner();
        (read.kvs.len() == 2).then_some(())
    })
    .await;
}

fn lock(name: &'static str, lease: i64) -> LockRequest {
    LockRequest { name: name.into(), lease }
}

pub async fn locks(caller: &mut Caller) {
    grant(caller, &[0x101, 0x102, 0x103, 0x104]).await;
    // The second time the lock is held already, by the same lease.
    for (name, lease) in [("jobs", 0x101), ("jobs", 0x101), ("jobs", NO_LEASE), ("free", NO_LEASE), ("", 0x102)] {
        caller.call(lock(name, lease)).await;
    }

    // Any key will do.
    caller.call(put(b"foreign", b"v")).await;
    for key in ["jobs/none", "", "foreign"] {
        caller.call(UnlockRequest { key: key.into() }).await;
    }
    caller.call(get(b"foreign")).await;

    let wait = |caller: &Caller, lease: i64| {
        let mut client = LockClient::new(caller.channel.clone());
        tokio::spawn(async move { client.lock(lock("jobs", lease)).await })
    };

    let waiting = wait(caller, 0x102);
    somebody_waits(caller, "jobs/").await;
    for id in [0x102, 0x101] {
        caller.call(LeaseRevokeRequest { id }).await;
    }
    let lost = timeout(PATIENCE, waiting).await.unwrap().unwrap();
    // 3.4 answers with the lock, though it is lost.
    if caller.etcd >= (3, 5) {
        caller.note("a lock whose lease has ended meanwhile", lost);
    }

    caller.call(lock("jobs", 0x103)).await;
    let waiting = wait(caller, 0x104);
    somebody_waits(caller, "jobs/").await;
    caller.call(UnlockRequest { key: "jobs/103".into() }).await;
    let held = timeout(PATIENCE, waiting).await.unwrap().unwrap();
    caller.note("the next in line", held);

    // Without a lease the server chooses one.
    caller
        .call_but(lock("own", 0), |held| {
            assert!(held.key.starts_with(b"own/"), "{held:?}");
            held.key.clear();
        })
        .await;
}

fn campaign(lease: i64, value: &'static str) -> CampaignRequest {
    CampaignRequest { name: "chief".into(), lease, value: value.into() }
}

fn proclaim(leader: Option<LeaderKey>) -> ProclaimRequest {
    ProclaimRequest { leader, value: "proclaimed".into() }
}

pub async fn elections(caller: &mut Caller) {
    let by_name = || LeaderRequest { name: "chief".into() };
    grant(caller, &[0x201, 0x202]).await;
    caller.call(by_name()).await;
    caller.call(campaign(NO_LEASE, "x")).await;

    let won = caller.call(campaign(0x201, "one")).await;
    let leader = won.and_then(|won| won.leader).unwrap();
    // The current leader may campaign again, which proclaims a new value.
    for value in ["one", "uno"] {
        caller.call(campaign(0x201, value)).await;
    }
    caller.call(by_name()).await;

    let mut observer = ElectionClient::new(caller.channel.clone());
    let mut observed = observer.observe(by_name()).await.unwrap().into_inner();
    caller.note("Observe: who leads", next(&mut observed).await);
    caller.call(proclaim(Some(leader.clone()))).await;
    caller.note("Observe: what was proclaimed", next(&mut observed).await);

    let stale = LeaderKey { rev: 1, ..leader.clone() };
    let lost = LeaderKey { lease: NO_LEASE, ..leader.clone() };
    for key in [Some(stale.clone()), Some(lost), None] {
        caller.call(proclaim(key)).await;
    }
    for leader in [Some(stale), None] {
        caller.call(ResignRequest { leader }).await;
    }

    let mut candidate = ElectionClient::new(caller.channel.clone());
    let waiting = tokio::spawn(async move { candidate.campaign(campaign(0x202, "two")).await });
    somebody_waits(caller, "chief/").await;
    caller.call(ResignRequest { leader: Some(leader.clone()) }).await;
    let won = timeout(PATIENCE, waiting).await.unwrap().unwrap();
    let successor = caller.note("the next in line", won).and_then(|won| won.leader);
    caller.note("Observe: the successor", next(&mut observed).await);

    caller.call(proclaim(Some(leader.clone()))).await;
    for leader in [Some(leader), successor] {
        caller.call(ResignRequest { leader }).await;
        caller.call(by_name()).await;
    }
}
