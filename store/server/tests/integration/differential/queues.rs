//! Locks and elections in a sequence, including waiters.
//!
//! A blocked call completes in the later step that unblocks it: a revocation, a deletion or a resignation. Remaining
//! waiters are canceled when the sequence ends.

use tokio::task::JoinHandle;
use tokio::time::timeout;
use tonic::{Response, Status};
use xebec_proto::{
    etcdserverpb::{RangeRequest, kv_client::KvClient},
    mvccpb::KeyValue,
    v3electionpb::{
        CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest,
        election_client::ElectionClient,
    },
    v3lockpb::{LockRequest, LockResponse, lock_client::LockClient},
};

use crate::differential::caller::{Caller, first};
use crate::processes::{PATIENCE, get, wait_for};

/// What is locked.
pub const LOCK: &str = "jobs";
/// What candidates campaign for.
pub const ELECTION: &str = "chief";

#[derive(Clone, Debug)]
pub enum QueueStep {
    Lock {
        lease: i64,
    },
    Campaign {
        lease: i64,
        value: &'static str,
    },
    Proclaim {
        lease: i64,
        value: &'static str,
    },
    Resign {
        lease: i64,
    },
    /// Observes the leader if there is one; otherwise the call would block forever.
    Observe,
}

/// The key of a candidate, which the recipes name after its lease (etcd `client/v3/concurrency/mutex.go`).
pub fn candidate(queue: &str, lease: i64) -> String {
    let sign = if lease < 0 { "-" } else { "" };
    format!("{queue}/{sign}{:x}", lease.unsigned_abs())
}

/// The waiters.
async fn candidates(caller: &Caller, queue: &str) -> Vec<KeyValue> {
    // A slash, and what follows it.
    let range = RangeRequest { range_end: format!("{queue}0").into(), ..get(format!("{queue}/").as_bytes()) };
    KvClient::new(caller.channel.clone()).range(range).await.unwrap().into_inner().kvs
}

/// The leadership of a lease as its holder knows it, or one that never was.
async fn leadership(caller: &Caller, lease: i64) -> LeaderKey {
    let key = candidate(ELECTION, lease);
    let own = candidates(caller, ELECTION).await.into_iter().find(|kv| kv.key == key);
    LeaderKey { name: ELECTION.into(), key: key.into(), rev: own.map_or(1, |kv| kv.create_revision), lease }
}

enum Answered {
    Lock(Result<Response<LockResponse>, Status>),
    Campaign(Result<Response<CampaignResponse>, Status>),
}

impl Answered {
    fn shown(self, caller: &mut Caller) -> String {
        match self {
            Answered::Lock(answered) => {
                caller.note("Lock", answered);
            }
            Answered::Campaign(answered) => {
                caller.note("Campaign", answered);
            }
        }
        caller.last()
    }
}

/// A call that has to wait.
struct Waiting {
    queue: &'static str,
    key: String,
    /// The revision that created the key: its place in the queue.
    place: i64,
    answer: JoinHandle<Answered>,
}

/// All waiters.
#[derive(Default)]
pub struct Queues(Vec<Waiting>);

impl Queues {
    pub async fn play(&mut self, caller: &mut Caller, step: QueueStep) -> String {
        let mut locks = LockClient::new(caller.channel.clone());
        let mut elections = ElectionClient::new(caller.channel.clone());

        match step {
            QueueStep::Lock { lease } => {
                let request = LockRequest { name: LOCK.into(), lease };
                let call = async move { Answered::Lock(locks.lock(request).await) };
                return self.stand(caller, LOCK, lease, call).await;
            }
            QueueStep::Campaign { lease, value } => {
                let request = CampaignRequest { name: ELECTION.into(), lease, value: value.into() };
                let call = async move { Answered::Campaign(elections.campaign(request).await) };
                return self.stand(caller, ELECTION, lease, call).await;
            }
            QueueStep::Proclaim { lease, value } => {
                let leader = Some(leadership(caller, lease).await);
                caller.call(ProclaimRequest { leader, value: value.into() }).await;
            }
            QueueStep::Resign { lease } => {
                let leader = Some(leadership(caller, lease).await);
                caller.call(ResignRequest { leader }).await;
            }
            QueueStep::Observe if candidates(caller, ELECTION).await.is_empty() => return "nobody leads".into(),
            QueueStep::Observe => {
                let observed = elections.observe(LeaderRequest { name: ELECTION.into() }).await;
                caller.note("Observe", first(observed).await);
            }
        }

        caller.last()
    }

    /// Makes a call that may have to wait: its answer, or that it waits.
    async fn stand(
        &mut self,
        caller: &mut Caller,
        queue: &'static str,
        lease: i64,
        call: impl Future<Output = Answered> + Send + 'static,
    ) -> String {
        let key = candidate(queue, lease);
        if self.0.iter().any(|waiting| waiting.key == key) {
            // Two calls would share one place, and the first that gives up takes it from the other.
            return "stands there already".into();
        }

        let mut answer = tokio::spawn(call);
        let behind = async {
            let asked: &Caller = caller;
            wait_for("an answer, or a place behind others", || async {
                let all = candidates(asked, queue).await;
                let place = all.iter().find(|kv| kv.key == key)?.create_revision;
                all.iter().any(|kv| kv.create_revision < place).then_some(place)
            })
            .await
        };

        let place = tokio::select! {
            answered = &mut answer => Err(answered.unwrap()),
            place = behind => Ok(place),
        };
        match place {
            Err(answered) => answered.shown(caller),
            Ok(place) => {
                self.0.push(Waiting { queue, key, place, answer });
                "waits".into()
            }
        }
    }

    /// The outcomes of the calls that were unblocked, one line each.
    pub async fn served(&mut self, caller: &mut Caller) -> String {
        let mut lines = String::new();
        for waiting in std::mem::take(&mut self.0) {
            let others = candidates(caller, waiting.queue).await;
            if others.iter().any(|kv| kv.create_revision < waiting.place) {
                self.0.push(waiting);
                continue;
            }
            let answered = timeout(PATIENCE, waiting.answer).await.expect("who is first in line is answered").unwrap();
            lines.push_str(&format!("\n    then {}: {}", waiting.key, answered.shown(caller)));
        }
        lines
    }

    /// Cancels the remaining waiters in order.
    pub async fn leave(&mut self, caller: &Caller) {
        for waiting in self.0.drain(..) {
            waiting.answer.abort();
            wait_for("who gives up to leave the queue", || async {
                let others = candidates(caller, waiting.queue).await;
                others.iter().all(|kv| kv.create_revision != waiting.place).then_some(())
            })
            .await;
        }
    }
}
