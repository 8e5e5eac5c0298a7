//! Normalizes responses before comparison, removing server-specific values and unspecified orders.

use xebec_proto::etcdserverpb::{
    AlarmResponse, AuthRoleListResponse, AuthUserListResponse, HashKvResponse, HashResponse, Member, MemberAddResponse,
    MemberListResponse, MemberPromoteResponse, MemberRemoveResponse, MemberUpdateResponse, StatusResponse,
};

/// An etcd version: major, minor.
type Version = (u32, u32);

/// Sizes, versions and Raft's progress are each server's own.
pub fn status(status: &mut StatusResponse, _etcd: Version) {
    // Go's protobuf varies the spaces on purpose, and several alarms come in no order.
    let mut errors: Vec<String> =
        status.errors.iter().map(|error| error.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
    errors.sort();
    *status = StatusResponse {
        header: status.header,
        leader: status.leader,
        is_learner: status.is_learner,
        errors,
        ..Default::default()
    };
}

/// The whole database, which is each server's own.
pub fn hash(answer: &mut HashResponse, _etcd: Version) {
    answer.hash = answer.hash.min(1);
}

pub fn hash_kv(answer: &mut HashKvResponse, etcd: Version) {
    if etcd < (3, 6) {
        answer.hash_revision = 0;
    }
}

pub fn alarms(answer: &mut AlarmResponse, _etcd: Version) {
    answer.alarms.sort_by_key(|alarm| (alarm.member_id, alarm.alarm));
}

/// etcd's come out of order while some were written a moment ago.
pub fn users(answer: &mut AuthUserListResponse, _etcd: Version) {
    answer.users.sort();
}

/// As [`users`].
pub fn roles(answer: &mut AuthRoleListResponse, _etcd: Version) {
    answer.roles.sort();
}

/// By name, since etcd's order is that of their ids, which differ from server to server. Learners come last, and without theirs.
fn members(members: &mut [Member]) {
    for learner in members.iter_mut().filter(|member| member.is_learner) {
        learner.id = 0;
    }
    members.sort_by(|one, other| (one.is_learner, &one.name).cmp(&(other.is_learner, &other.name)));
}

pub fn added_member(answer: &mut MemberAddResponse, _etcd: Version) {
    members(answer.member.as_mut_slice());
    members(&mut answer.members);
}

pub fn removed_member(answer: &mut MemberRemoveResponse, _etcd: Version) {
    members(&mut answer.members);
}

pub fn updated_member(answer: &mut MemberUpdateResponse, _etcd: Version) {
    members(&mut answer.members);
}

pub fn listed_members(answer: &mut MemberListResponse, _etcd: Version) {
    members(&mut answer.members);
}

pub fn promoted_member(answer: &mut MemberPromoteResponse, _etcd: Version) {
    members(&mut answer.members);
}
