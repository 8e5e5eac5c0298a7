//! Checks that a run's sequences include every call and every kind of step. Needs no servers.

use std::collections::BTreeSet;

use crate::differential::calls::REQUESTS;
use crate::differential::generate::Generator;
use crate::differential::members::MemberStep;
use crate::differential::queues::QueueStep;
use crate::differential::step::Step;
use crate::differential::users::UserStep;
use crate::differential::{FIRST_SEED, SEQUENCES_MIN, STEPS};

/// Steps that make no call of the table, or more than one.
const OTHERS: [&str; 10] = [
    "CancelWatch",
    "GrantBriefly",
    "KeepAlive",
    "Observe",
    "Progress",
    "RangeStream",
    "Settle",
    "Snapshot",
    "Watch",
    "Watch as a user",
];

/// The request that a step sends, or its name among [`OTHERS`].
fn name(step: &Step) -> String {
    let name = match step {
        Step::Range(_) => "RangeRequest",
        Step::Put(_) => "PutRequest",
        Step::Delete(_) => "DeleteRangeRequest",
        Step::Txn(_) => "TxnRequest",
        Step::Compact(_) => "CompactionRequest",
        Step::Grant(_) => "LeaseGrantRequest",
        Step::Revoke(_) => "LeaseRevokeRequest",
        Step::GrantBriefly(_) => "GrantBriefly",
        Step::TimeToLive { .. } => "LeaseTimeToLiveRequest",
        Step::KeepAlive(_) => "KeepAlive",
        Step::Leases => "LeaseLeasesRequest",
        Step::Watch { .. } => "Watch",
        Step::CancelWatch { .. } => "CancelWatch",
        Step::Progress { .. } => "Progress",
        Step::Settle => "Settle",
        Step::RangeStream(_) => "RangeStream",
        Step::HashKv(_) => "HashKvRequest",
        Step::Snapshot => "Snapshot",
        Step::Queue(QueueStep::Lock { .. }) => "LockRequest",
        Step::Queue(QueueStep::Campaign { .. }) => "CampaignRequest",
        Step::Queue(QueueStep::Proclaim { .. }) => "ProclaimRequest",
        Step::Queue(QueueStep::Resign { .. }) => "ResignRequest",
        Step::Queue(QueueStep::Observe) => "Observe",
        Step::Member(MemberStep::AddLearner) => "MemberAddRequest",
        Step::Member(MemberStep::Remove(_)) => "MemberRemoveRequest",
        Step::Member(MemberStep::Update(_)) => "MemberUpdateRequest",
        Step::Member(MemberStep::Promote(_)) => "MemberPromoteRequest",
        Step::Member(MemberStep::MoveLeader(_)) => "MoveLeaderRequest",
        Step::User(UserStep::Enable) => "AuthEnableRequest",
        Step::User(UserStep::Disable) => "AuthDisableRequest",
        Step::User(UserStep::SignIn { .. }) => "AuthenticateRequest",
        Step::User(UserStep::Watch(_)) => "Watch as a user",
        Step::Call(request) => return type_name(&format!("{request:?}")).to_owned(),
    };
    name.to_owned()
}

/// What stands before the fields of a request, or behind its module.
fn type_name(text: &str) -> &str {
    let path = text.split(" {").next().unwrap_or_default();
    path.rsplit("::").next().unwrap_or_default().trim()
}

#[test]
fn a_run_makes_every_call_and_takes_every_kind_of_step() {
    let seeds = FIRST_SEED..FIRST_SEED + SEQUENCES_MIN;
    let turns = seeds.flat_map(|seed| Generator::new(seed, (3, 7)).sequence(STEPS));
    let taken: BTreeSet<String> = turns.map(|turn| name(&turn.step)).collect();
    let known: BTreeSet<String> =
        REQUESTS.iter().map(|request| type_name(request).to_owned()).chain(OTHERS.map(str::to_owned)).collect();
    let odd: Vec<&String> = taken.symmetric_difference(&known).collect();
    assert!(odd.is_empty(), "never generated, or not known here: {odd:?}");
}
