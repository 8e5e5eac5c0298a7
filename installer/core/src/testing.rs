//! Surveys for tests.

use std::{fmt::Debug, net::IpAddr};

use crate::{
    plan::Refusal,
    survey::{Local, Member, MemberStatus, Peer, Response, Survey},
};

pub fn address(number: u64) -> IpAddr {
    format!("192.0.2.{number}").parse().unwrap()
}

pub fn member(id: u64) -> Member {
    Member { id, name: format!("m{id}"), address: address(id), is_learner: false }
}

/// A survey by m1, from one word for each master's state.
pub fn survey(states: &str) -> Survey {
    let states: Vec<_> = states.split(' ').collect();
    let members: Vec<_> = (1..=states.len() as u64).map(member).collect();
    let status = |id: u64, state: &str| MemberStatus {
        cluster_id: if state == "restored" { 8 } else { 7 },
        member_id: id,
        has_quorum: ["serving", "leading", "restored", "serving-without-m1"].contains(&state),
        is_leader: state == "leading",
        is_removed: state == "removed",
        applied_index: if state == "ahead" { 200 } else { 100 },
        members: members[usize::from(state == "serving-without-m1")..].to_vec(),
        ..MemberStatus::default()
    };

    let local = match states[0] {
        "empty" => Local::NoData,
        "corrupt" => Local::Unknown("wrong checksum".into()),
        "down" | "removed" => Local::Stopped(status(1, states[0])),
        state => Local::Running(status(1, state)),
    };
    let peers = members.iter().zip(&states).skip(1).map(|(member, state)| Peer {
        member: member.clone(),
        response: match *state {
            "down" => Response::Unreachable("timed out".into()),
            "untrusted" => Response::Failed("unknown CA".into()),
            state => Response::Status(status(member.id, state)),
        },
    });
    Survey { address: address(1), local, peers: peers.collect() }
}

#[track_caller]
pub fn assert_refused<T: Debug>(result: Result<T, Refusal>, expected: &str) {
    let text = result.unwrap_err().to_string();
    assert!(text.contains(expected), "{text}");
}
