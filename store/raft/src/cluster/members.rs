//! The replicated member list: Raft's membership plus the records that members publish.
//!
//! There are four kinds of cluster records: `member/ID` (name and client URLs), `incarnation/ID` (the data directory
//! bound to the ID), `short-of-room/ID` (the member's disk is nearly full) and `removed/ID`. The last is written in the
//! batch that applies the membership without that member, so the two never disagree. etcd keeps them in separate
//! stores, where they have diverged (etcd-io/etcd issues 19557 and 20967).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xebec_store_core::{Alarm, AlarmKind, Command, ReadView, Write};
use xebec_store_disk::View;

use crate::{
    cluster::quorum::is_quorum,
    types::{Entry, MemberId, MemberNode, StoredMembership},
    wire,
};

const ATTRIBUTES: &str = "member/";
const INCARNATION: &str = "incarnation/";
const LOW_ON_SPACE: &str = "short-of-room/";
const REMOVED: &str = "removed/";
const PREFIXES: [&str; 4] = [ATTRIBUTES, INCARNATION, LOW_ON_SPACE, REMOVED];

/// A member as clients see it (etcd `Member`).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemberInfo {
    /// The member ID.
    pub id: MemberId,
    /// Its name; empty until it has started.
    pub name: String,
    /// Its peer URLs, sorted.
    pub peer_urls: Vec<String>,
    /// Its client URLs; empty until it has started.
    pub client_urls: Vec<String>,
    /// Whether it was added as a learner and not promoted yet.
    pub is_learner: bool,
}

impl MemberInfo {
    /// Whether it has ever started (etcd `Member.IsStarted`).
    #[must_use]
    pub fn is_started(&self) -> bool {
        !self.name.is_empty()
    }
}

/// The attributes that a member publishes (etcd `membership.Attributes`).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Attributes {
    name: String,
    client_urls: Vec<String>,
}

/// The current and the removed members.
#[derive(Debug, Clone, Default)]
pub struct ClusterMembers {
    pub(crate) membership: StoredMembership,
    members: Vec<MemberInfo>,
    removed: BTreeSet<MemberId>,
    low_on_space: BTreeSet<MemberId>,
    incarnations: BTreeMap<MemberId, u64>,
}

/// The stored membership cannot be decoded.
#[derive(Debug, thiserror::Error)]
#[error("failed to read the membership: {0}")]
pub(crate) struct ClusterMembersError(String);

impl ClusterMembers {
    /// Reads the members from a view.
    pub(crate) fn read(view: &View) -> Result<Self, ClusterMembersError> {
        let failed = |error: &dyn std::error::Error| ClusterMembersError(error.to_string());
        let membership: StoredMembership = match view.membership().map_err(|error| failed(&error))? {
            Some(bytes) => wire::decode(&bytes).map_err(|error| failed(&error))?,
            None => StoredMembership::default(),
        };

        let records = |prefix| view.cluster_records(prefix).map_err(|error| failed(&error));
        let id_of =
            |name: &str, prefix| name.strip_prefix(prefix).and_then(|hex| MemberId::from_str_radix(hex, 16).ok());

        let mut attributes = BTreeMap::new();
        for (name, value) in records(ATTRIBUTES)? {
            let known: Attributes = wire::decode(&value).map_err(|error| failed(&error))?;
            attributes.extend(id_of(&name, ATTRIBUTES).map(|id| (id, known)));
        }

        let incarnations = records(INCARNATION)?.into_iter().filter_map(|(name, value)| {
            let number = u64::from_be_bytes(value.as_ref().try_into().ok()?);
            Some((id_of(&name, INCARNATION)?, number))
        });

        let named = |prefix| {
            let names = records(prefix)?.into_iter().filter_map(|(name, _)| id_of(&name, prefix));
            Ok::<BTreeSet<MemberId>, ClusterMembersError>(names.collect())
        };
        Ok(Self {
            members: members(&membership, attributes),
            membership,
            removed: named(REMOVED)?,
            low_on_space: named(LOW_ON_SPACE)?,
            incarnations: incarnations.collect(),
        })
    }

    /// The members, ordered by ID.
    #[must_use]
    pub fn members(&self) -> &[MemberInfo] {
        &self.members
    }

    /// The member with this ID.
    #[must_use]
    pub fn member(&self, id: MemberId) -> Option<&MemberInfo> {
        self.members.iter().find(|member| member.id == id)
    }

    /// Whether this ID was permanently removed.
    #[must_use]
    pub fn is_removed(&self, id: MemberId) -> bool {
        self.removed.contains(&id)
    }

    /// The IDs of removed members.
    pub fn removed(&self) -> impl Iterator<Item = MemberId> {
        self.removed.iter().copied()
    }

    /// Whether this member has published that its disk is nearly full.
    #[must_use]
    pub fn is_low_on_space(&self, id: MemberId) -> bool {
        self.low_on_space.contains(&id)
    }

    /// The voters whose disks are nearly full.
    pub fn voters_low_on_space(&self) -> impl Iterator<Item = MemberId> {
        self.low_on_space.iter().copied().filter(|id| self.is_raft_voter(*id))
    }

    /// Whether the voters with free disk space are a quorum, so that writes can continue.
    #[must_use]
    pub fn can_take_writes(&self) -> bool {
        let membership = self.membership.membership();
        let with_space = membership.voter_ids().filter(|id| !self.is_low_on_space(*id)).collect();
        is_quorum(membership.get_joint_config(), &with_space)
    }

    /// The incarnation registered for an ID.
    pub(crate) fn incarnation(&self, id: MemberId) -> Option<u64> {
        self.incarnations.get(&id).copied()
    }

    /// A member's peer addresses in the applied membership.
    pub(crate) fn node(&self, id: MemberId) -> Option<&MemberNode> {
        self.membership.membership().get_node(&id)
    }

    /// Whether Raft counts this member's vote.
    pub(crate) fn is_raft_voter(&self, id: MemberId) -> bool {
        self.membership.membership().voter_ids().any(|voter| voter == id)
    }
}

fn members(membership: &StoredMembership, mut attributes: BTreeMap<MemberId, Attributes>) -> Vec<MemberInfo> {
    let raft_learners: BTreeSet<MemberId> = membership.membership().non_write_voter_ids().collect();
    let infos = membership.membership().nodes().map(|(id, node)| {
        let Attributes { name, client_urls } = attributes.remove(id).unwrap_or_default();
        let is_learner = raft_learners.contains(id) && !node.is_voter_to_be;
        MemberInfo { id: *id, name, peer_urls: node.peer_urls.clone(), client_urls, is_learner }
    });
    infos.collect()
}

/// The command that publishes a member's name and client URLs; `None` if they are up to date.
pub(crate) fn attributes_command(
    cluster_members: &ClusterMembers,
    id: MemberId,
    name: &str,
    client_urls: &[String],
) -> Option<Command> {
    if cluster_members.member(id).is_some_and(|known| known.name == name && known.client_urls == client_urls) {
        return None;
    }
    let attributes = Attributes { name: name.to_owned(), client_urls: client_urls.to_vec() };
    let value = wire::encode(&attributes).ok()?;
    Some(Command::SetClusterRecord { name: record(ATTRIBUTES, id), value: Some(value.into()) })
}

/// The command that binds an id to a data directory.
pub(crate) fn incarnation_command(id: MemberId, incarnation: u64) -> Command {
    let value = Some(Bytes::copy_from_slice(&incarnation.to_be_bytes()));
    Command::SetClusterRecord { name: record(INCARNATION, id), value }
}

/// The command that publishes whether a member's disk is nearly full.
#[must_use]
pub fn low_disk_space_command(id: MemberId, is_short: bool) -> Command {
    Command::SetClusterRecord { name: record(LOW_ON_SPACE, id), value: is_short.then(Bytes::new) }
}

/// The writes that accompany a membership change: each member missing from `after` is recorded as removed. Its other
/// records are deleted, as is its NOSPACE alarm, which no other member would clear.
pub(crate) fn removal_writes(before: &StoredMembership, after: &StoredMembership) -> Vec<Write> {
    let stays = |id: &MemberId| after.membership().get_node(id).is_some();
    let gone = before.membership().nodes().map(|(id, _)| *id).filter(|id| !stays(id));
    gone.flat_map(|id| {
        let at = after.log_id().map_or(0, |id| id.index);
        let set = |prefix, value| Write::ClusterRecord { name: record(prefix, id), value };
        [
            set(REMOVED, Some(Bytes::copy_from_slice(&at.to_be_bytes()))),
            set(ATTRIBUTES, None),
            set(INCARNATION, None),
            set(LOW_ON_SPACE, None),
            Write::AlarmRemove(Alarm { member: id, kind: AlarmKind::NoSpace }),
        ]
    })
    .collect()
}

/// Whether applying these entries may change the member list.
pub(crate) fn concerns<'a>(mut entries: impl Iterator<Item = &'a Entry>) -> bool {
    let is_read = |name: &str| PREFIXES.iter().any(|prefix| name.starts_with(prefix));
    entries.any(|entry| match &entry.payload {
        openraft::EntryPayload::Membership(_) => true,
        openraft::EntryPayload::Normal(batch) => {
            batch.0.iter().any(|command| matches!(command, Command::SetClusterRecord { name, .. } if is_read(name)))
        }
        openraft::EntryPayload::Blank => false,
    })
}

fn record(prefix: &str, id: MemberId) -> String {
    format!("{prefix}{id:016x}")
}

#[cfg(test)]
mod tests {
    use openraft::Membership;
    use xebec_store_core::LogPosition;

    use super::*;
    use crate::{cluster::reconfiguration::LeaderView, types::log_id};

    fn membership(voters: &[&[MemberId]]) -> StoredMembership {
        let configs: Vec<BTreeSet<MemberId>> = voters.iter().map(|set| set.iter().copied().collect()).collect();
        let nodes: BTreeMap<MemberId, MemberNode> =
            configs.iter().flatten().map(|id| (*id, MemberNode::default())).collect();
        let at = log_id(&LogPosition { term: 1, node: 0, index: 9 });
        StoredMembership::new(Some(at), Membership::new(configs, nodes).unwrap())
    }

    #[test]
    fn writes_continue_while_a_quorum_has_free_disk_space() {
        let check = |voters: &[&[MemberId]], short: &[MemberId], expected: bool| {
            let low_on_space = short.iter().copied().collect();
            let cluster_members =
                ClusterMembers { membership: membership(voters), low_on_space, ..ClusterMembers::default() };
            assert_eq!(cluster_members.can_take_writes(), expected, "{voters:?} {short:?}");
        };
        check(&[&[1, 2, 3]], &[], true);
        check(&[&[1, 2, 3]], &[2], true);
        check(&[&[1, 2, 3]], &[2, 3], false);
        check(&[&[1, 2, 3]], &[2, 4, 5], true);
        check(&[&[1, 2]], &[2], false);
        check(&[&[1]], &[1], false);
        check(&[&[1, 2, 3], &[3, 4, 5]], &[4, 5], false);
    }

    #[test]
    fn a_full_leader_transfers_to_a_caught_up_voter_with_free_space() {
        let membership = membership(&[&[1, 2, 3, 4]]);
        let successor = |short: &[MemberId], active: &[MemberId], matched: &[(MemberId, u64)]| {
            let low_on_space = short.iter().copied().collect();
            let cluster_members =
                ClusterMembers { membership: membership.clone(), low_on_space, ..ClusterMembers::default() };
            let leader_view = LeaderView::example(&cluster_members, active, matched);
            (leader_view.successor_with_free_space(|_| true), leader_view.stall_successor(|_| true))
        };
        let level = [(2, 990), (3, 1_000), (4, 995)];
        assert_eq!(successor(&[1], &[1, 2, 3, 4], &level), (Some(3), Some(3)));
        assert_eq!(successor(&[1, 3], &[1, 2, 3, 4], &level), (Some(4), Some(4)));
        assert_eq!(successor(&[1, 3], &[1, 2, 3], &level), (Some(2), Some(2)));
        let lagging = [(2, 100), (3, 1_000)];
        assert_eq!(successor(&[1, 3], &[1, 2, 3], &lagging), (None, Some(3)), "the other could not be elected");
    }

    #[test]
    fn removal_clears_the_members_disk_space_record_and_alarm() {
        let gone = removal_writes(&membership(&[&[1, 2, 3]]), &membership(&[&[1, 2]]));
        assert!(gone.contains(&Write::AlarmRemove(Alarm { member: 3, kind: AlarmKind::NoSpace })), "{gone:?}");
        let Command::SetClusterRecord { name, .. } = low_disk_space_command(3, true) else {
            panic!("a record was expected")
        };
        assert!(gone.contains(&Write::ClusterRecord { name, value: None }), "{gone:?}");
        assert!(removal_writes(&membership(&[&[1, 2]]), &membership(&[&[1, 2, 3]])).is_empty());
    }
}
