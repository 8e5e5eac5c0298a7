//! Maintenance and members at random.

use xebec_proto::{
    etcdserverpb::{
        AlarmRequest, AlarmType, DefragmentRequest, DowngradeRequest, HashRequest, MemberListRequest, StatusRequest,
        alarm_request::AlarmAction, downgrade_request::DowngradeAction,
    },
    grpc::health::v1::HealthCheckRequest,
};

use super::Generator;
use crate::differential::calls::AnyCall;
use crate::differential::members::{MemberStep, Who};
use crate::differential::services::NOBODY;
use crate::differential::step::Step;

/// None of these members exists, so only the client that raised their alarms clears them.
const ALARMED: [u64; 2] = [NOBODY, NOBODY + 1];
const EVERYBODY: [Who; 3] = [Who::Itself, Who::Learner, Who::Nobody];
/// No version, or one that is too far away for any server.
const NO_VERSIONS: [&str; 4] = ["", "x", "3", "9.0"];

impl Generator {
    pub(super) fn upkeep_step(&mut self) -> Step {
        match self.random.below(40) {
            0..10 => Step::Call(AnyCall::new(self.alarm_request())),
            10..20 => Step::HashKv(self.revision_or_none(60).max(0)),
            20 => Step::Call(AnyCall::new(HashRequest {})),
            21..24 => Step::Call(AnyCall::new(StatusRequest {})),
            24 => Step::Call(AnyCall::new(DefragmentRequest {})),
            25 => Step::Snapshot,
            26 => Step::Call(AnyCall::new(HealthCheckRequest::default())),
            27 if self.version >= (3, 5) => Step::Call(AnyCall::new(self.downgrade())),
            27..30 => Step::Call(AnyCall::new(MemberListRequest { linearizable: self.random.percent(50) })),
            _ => Step::Member(self.member_step()),
        }
    }

    fn alarm_request(&mut self) -> AlarmRequest {
        let member_id = *self.random.pick(&ALARMED);
        let (action, alarm) = match self.random.below(10) {
            0..2 => (AlarmAction::Activate, self.alarm),
            // Most of the sequence shall do something.
            2..8 => (AlarmAction::Deactivate, self.alarm),
            _ => (AlarmAction::Get, *self.random.pick(&[AlarmType::None, AlarmType::Nospace, AlarmType::Corrupt])),
        };
        AlarmRequest { action: action.into(), member_id, alarm: alarm.into() }
    }

    /// Never starts a downgrade: etcd lowers the cluster version after a delay, Xebec immediately.
    fn downgrade(&mut self) -> DowngradeRequest {
        let action = *self.random.pick(&[DowngradeAction::Validate, DowngradeAction::Enable]);
        DowngradeRequest { action: action.into(), version: (*self.random.pick(&NO_VERSIONS)).to_owned() }
    }

    fn member_step(&mut self) -> MemberStep {
        match self.random.below(10) {
            0..3 => MemberStep::AddLearner,
            3..5 => MemberStep::Remove(*self.random.pick(&[Who::Learner, Who::Nobody])),
            5..7 => MemberStep::Update(*self.random.pick(&EVERYBODY)),
            7..9 => MemberStep::Promote(*self.random.pick(&EVERYBODY)),
            _ => MemberStep::MoveLeader(*self.random.pick(&EVERYBODY)),
        }
    }
}
