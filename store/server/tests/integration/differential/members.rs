//! Members in a sequence: one running member, and learners that never start.

use xebec_proto::etcdserverpb::{
    MemberAddRequest, MemberPromoteRequest, MemberRemoveRequest, MemberUpdateRequest, MoveLeaderRequest,
};

use crate::differential::caller::Caller;
use crate::differential::services::NOBODY;

/// Whom a step is about.
#[derive(Clone, Copy, Debug)]
pub enum Who {
    /// The member that is asked.
    Itself,
    /// The learner that was added last.
    Learner,
    /// No member.
    Nobody,
}

#[derive(Clone, Debug)]
pub enum MemberStep {
    AddLearner,
    /// Never the member itself: with a learner left, it would be free to go.
    Remove(Who),
    /// Names the URLs that the member has.
    Update(Who),
    Promote(Who),
    MoveLeader(Who),
}

/// The learners of a sequence.
pub struct Learners {
    /// The store's revision when the sequence began: no other sequence has had it.
    base: i64,
    added: usize,
    last: u64,
}

impl Learners {
    pub fn new(base: i64) -> Self {
        Self { base, added: 0, last: NOBODY }
    }

    pub async fn play(&mut self, caller: &mut Caller, step: MemberStep) -> String {
        let itself = caller.member.clone();
        let id = |who: Who| match who {
            Who::Itself => itself.id,
            Who::Learner => self.last,
            Who::Nobody => NOBODY,
        };

        match step {
            MemberStep::AddLearner => {
                let request = MemberAddRequest { peer_ur_ls: vec![self.url()], is_learner: true };
                let mut added = None;
                caller.call_but(request, |answer| added = answer.member.as_ref().map(|member| member.id)).await;
                self.last = added.unwrap_or(self.last);
            }
            MemberStep::Remove(who) => {
                caller.call(MemberRemoveRequest { id: id(who) }).await;
            }
            MemberStep::Update(who) => {
                caller.call(MemberUpdateRequest { id: id(who), peer_ur_ls: itself.peer_ur_ls.clone() }).await;
            }
            MemberStep::Promote(who) => {
                caller.call(MemberPromoteRequest { id: id(who) }).await;
            }
            MemberStep::MoveLeader(who) => {
                caller.call(MoveLeaderRequest { target_id: id(who) }).await;
            }
        }

        caller.last()
    }

    /// A URL that no learner has had. etcd derives a member ID from the URLs and the current second, and rejects a
    /// removed ID (`server/etcdserver/api/membership/member.go`).
    fn url(&mut self) -> String {
        self.added += 1;
        let [.., second, third] = self.base.to_be_bytes();
        format!("http://127.{second}.{third}.{}:9", self.added)
    }
}
