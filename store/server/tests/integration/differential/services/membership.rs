//! Listing, adding and removing members on a single-member cluster.

use xebec_proto::etcdserverpb::{
    MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest, MemberUpdateRequest,
    MoveLeaderRequest,
};

use super::NOBODY;
use crate::differential::caller::Caller;

pub async fn members(caller: &mut Caller) {
    for linearizable in [false, true] {
        caller.call(MemberListRequest { linearizable }).await;
    }
    refusals(caller).await;
    learner(caller).await;
    caller.call(MemberListRequest { linearizable: true }).await;
}

async fn refusals(caller: &mut Caller) {
    let bad_urls: [&[&str]; 9] = [
        &[],
        &[""],
        &["127.0.0.1:1"],
        &["http://127.0.0.1"],
        &["http://127.0.0.1:port"],
        &["http://127.0.0.1:1/path"],
        &["http://127.0.0.1:1/"],
        &["ftp://127.0.0.1:1"],
        &["http://127.0.0.1:1", "nonsense"],
    ];
    for urls in bad_urls {
        let peer_ur_ls = urls.iter().map(|url| (*url).to_owned()).collect();
        caller.call(MemberAddRequest { peer_ur_ls, is_learner: true }).await;
    }

    let itself = caller.member.clone();
    for is_learner in [false, true] {
        caller.call(MemberAddRequest { peer_ur_ls: itself.peer_ur_ls.clone(), is_learner }).await;
    }

    for url in ["http://127.0.0.1:1", "nonsense"] {
        caller.call(MemberUpdateRequest { id: NOBODY, peer_ur_ls: vec![url.to_owned()] }).await;
    }
    for id in [NOBODY, itself.id] {
        caller.call(MemberPromoteRequest { id }).await;
        // The last member must stay.
        caller.call(MemberRemoveRequest { id }).await;
    }
}

/// A learner that never starts.
async fn learner(caller: &mut Caller) {
    let urls = |port: u16| vec![format!("http://127.0.0.1:{port}")];
    let mut id = 0;
    let add = MemberAddRequest { peer_ur_ls: urls(9), is_learner: true };
    caller.call_but(add, |added| id = added.member.as_ref().map_or(0, |member| member.id)).await;
    caller.call_it(id.to_string(), "the learner");
    caller.call(MemberAddRequest { peer_ur_ls: urls(7), is_learner: true }).await;
    caller.call(MemberPromoteRequest { id }).await;
    caller.call(MoveLeaderRequest { target_id: id }).await;
    caller.call(MemberUpdateRequest { id, peer_ur_ls: caller.member.peer_ur_ls.clone() }).await;
    // Before 3.7 the learner may be a voter afterwards.
    if caller.etcd >= (3, 7) {
        caller.call(MemberUpdateRequest { id, peer_ur_ls: urls(11) }).await;
    }
    for _ in 0..2 {
        caller.call(MemberRemoveRequest { id }).await;
    }
    caller.call(MemberPromoteRequest { id }).await;
}
