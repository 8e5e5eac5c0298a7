//! Fixed scenarios for every service, with valid and invalid calls. Random sequences mix them (`generate.rs`).

use tempfile::TempDir;
use xebec_proto::etcdserverpb::{RequestOp, TxnRequest, request_op::Request as Op};

use crate::differential::Pair;
use crate::differential::caller::Caller;

pub mod authentication;
mod concurrency;
pub mod maintenance;
mod membership;
mod range_stream;

/// The id of no member.
pub const NOBODY: u64 = 404;
/// A lease that nobody was granted.
const NO_LEASE: i64 = 404;

fn txn(success: Vec<Op>, failure: Vec<Op>) -> TxnRequest {
    let ops = |ops: Vec<Op>| ops.into_iter().map(|op| RequestOp { request: Some(op) }).collect();
    TxnRequest { compare: Vec::new(), success: ops(success), failure: ops(failure) }
}

impl Pair {
    /// Runs a scenario on both servers, from empty stores at one revision, and returns the calls that differ.
    async fn differences(&self, scene: impl AsyncFn(&mut Caller)) -> Vec<String> {
        self.reset().await;
        let (mut theirs, mut ours) =
            tokio::join!(Caller::of(&self.etcd, self.version), Caller::of(&self.xebec, self.version));
        tokio::join!(scene(&mut theirs), scene(&mut ours));
        ours.differences(&theirs)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_service_matches_etcd() {
    if !crate::differential::server::has_etcd() {
        return;
    }
    let pair = Pair::start(&["--bcrypt-cost=4"]).await;
    let found = [
        pair.differences(range_stream::ranges).await,
        pair.differences(concurrency::locks).await,
        pair.differences(concurrency::elections).await,
        pair.differences(membership::members).await,
        pair.differences(maintenance::upkeep).await,
        pair.differences(maintenance::downgrades).await,
        pair.differences(maintenance::no_space).await,
        pair.differences(maintenance::corruption).await,
        pair.differences(authentication::life).await,
    ];
    let found = found.concat();
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stale_signed_tokens_are_rejected_as_in_etcd() {
    if !crate::differential::server::has_etcd() {
        return;
    }
    let dir = TempDir::new().unwrap();
    let secret = dir.path().join("secret");
    std::fs::write(&secret, "a secret that both servers share").unwrap();
    let tokens = format!("--auth-token=jwt,sign-method=HS256,priv-key={},ttl=5m", secret.display());
    let pair = Pair::start(&["--bcrypt-cost=4", &tokens]).await;
    let found = pair.differences(authentication::old_tokens).await;
    assert!(found.is_empty(), "{}", found.join("\n"));
}
