//! What the members' full disks mean for the cluster. The leader decides: it hears of disks whose own members apply nothing
//! any more.
//!
//! As long as the voters that have room are a majority, writes go on, the others follow as far as they can, and none of them
//! leads. (In etcd a full disk ends its member, and the cluster goes on, too.) Only without such a majority NOSPACE is raised:
//! what is written then would leave nobody the room to delete it.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;
use xebec_store_core::{Alarm, AlarmKind, Command, ReadView};
use xebec_store_raft::MemberId;

use super::space::{is_within_quota, propose};
use crate::context::Context;

/// So long a member leads before it hands over for want of space, and before it tries that again: writes wait for every change,
/// and where all disks are nearly full they would be passed on without end. Should this one be full before, the member steps
/// aside for that.
const LEADS_MIN: Duration = Duration::from_secs(10);

/// What the leader does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Order {
    /// Nothing.
    Rest,
    /// Raise NOSPACE in the name of this member.
    Raise(MemberId),
    /// Take that back.
    TakeBack(MemberId),
    /// Let this member lead.
    HandOver(MemberId),
}

/// What it knows.
#[derive(Debug, Clone, Default)]
struct ClusterSpace {
    /// Voters whose disks are nearly full.
    short: Vec<MemberId>,
    /// Whether the others are a majority.
    can_take_writes: bool,
    /// Whose NOSPACE is raised, and whether that is the leader's to take back: its member has no room, or has left, and so does
    /// not do it.
    raised: BTreeMap<MemberId, bool>,
    is_within_quota: bool,
    /// Who has room and could lead, if the leader has none.
    successor: Option<MemberId>,
}

fn decide(shortage: &ClusterSpace) -> Order {
    let ClusterSpace { short, can_take_writes, raised, is_within_quota, successor } = shortage;
    if !can_take_writes {
        return short.iter().find(|id| !raised.contains_key(id)).map_or(Order::Rest, |id| Order::Raise(*id));
    }
    match raised.iter().find(|(_, is_leaders)| **is_leaders) {
        Some((id, _)) if *is_within_quota => Order::TakeBack(*id),
        _ => successor.map_or(Order::Rest, Order::HandOver),
    }
}

fn look(context: &Context) -> ClusterSpace {
    let (member, cluster_members) = (&context.member, context.member.cluster_members());
    let alarms = member.keyspace().view().alarms();
    let raised = alarms.iter().filter(|alarm| alarm.kind == AlarmKind::NoSpace).map(|alarm| alarm.member);
    ClusterSpace {
        short: cluster_members.voters_low_on_space().collect(),
        can_take_writes: cluster_members.can_take_writes(),
        raised: raised.map(|id| (id, cluster_members.is_low_on_space(id) || cluster_members.is_removed(id))).collect(),
        is_within_quota: is_within_quota(context),
        successor: cluster_members
            .is_low_on_space(member.id())
            .then(|| member.successor_with_free_space(|_| true))
            .flatten(),
    }
}

/// Sees to it that full disks stop writes only where they must, while this member leads.
#[derive(Debug, Default)]
pub(super) struct NoSpaceMonitor {
    /// Since when it leads, or when it last tried to hand over.
    leads_since: Option<Instant>,
}

impl NoSpaceMonitor {
    /// Does what is to be done now.
    pub async fn look(&mut self, context: &Context) {
        if !context.member.leads() {
            self.leads_since = None;
            return;
        }
        let leads_since = *self.leads_since.get_or_insert_with(Instant::now);
        let alarm = |member| Alarm { member, kind: AlarmKind::NoSpace };
        match decide(&look(context)) {
            Order::Rest => {}
            Order::Raise(id) => {
                if propose(context, Command::AlarmActivate(alarm(id))).await {
                    let member = format!("{id:x}");
                    tracing::warn!(member, "NOSPACE alarm raised: no quorum has free disk space");
                }
            }
            Order::TakeBack(id) => {
                if propose(context, Command::AlarmDeactivate(alarm(id))).await {
                    tracing::info!(member = format!("{id:x}"), "NOSPACE alarm cleared: a quorum has free disk space");
                }
            }
            Order::HandOver(_) if leads_since.elapsed() < LEADS_MIN => {}
            Order::HandOver(id) => {
                self.leads_since = Some(Instant::now());
                tracing::warn!(successor = format!("{id:x}"), "disk nearly full; transferring leadership");
                if let Err(error) = context.member.move_leader(id).await {
                    tracing::warn!(%error, "failed to transfer leadership");
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn raised(alarms: &[(MemberId, bool)]) -> BTreeMap<MemberId, bool> {
        alarms.iter().copied().collect()
    }

    #[test]
    fn one_full_disk_of_three_costs_its_member_the_lead_and_nobody_writes() {
        let one =
            ClusterSpace { short: vec![1], can_take_writes: true, is_within_quota: true, ..ClusterSpace::default() };
        assert_eq!(decide(&one), Order::Rest);
        assert_eq!(decide(&ClusterSpace { successor: Some(2), ..one }), Order::HandOver(2));
    }

    #[test]
    fn nospace_is_raised_for_each_full_disk_while_no_majority_has_room() {
        let two =
            ClusterSpace { short: vec![1, 3], is_within_quota: true, successor: Some(2), ..ClusterSpace::default() };
        assert_eq!(decide(&two), Order::Raise(1));
        assert_eq!(decide(&ClusterSpace { raised: raised(&[(1, true)]), ..two.clone() }), Order::Raise(3));
        assert_eq!(decide(&ClusterSpace { raised: raised(&[(1, true), (3, true)]), ..two }), Order::Rest);
    }

    #[test]
    fn the_leader_takes_back_what_those_without_room_and_those_that_left_cannot() {
        let again = ClusterSpace {
            short: vec![3],
            can_take_writes: true,
            raised: raised(&[(1, false), (3, true)]),
            is_within_quota: true,
            successor: None,
        };
        assert_eq!(decide(&again), Order::TakeBack(3));
        assert_eq!(decide(&ClusterSpace { is_within_quota: false, ..again.clone() }), Order::Rest);
        assert_eq!(decide(&ClusterSpace { raised: raised(&[(1, false)]), ..again }), Order::Rest, "its member does");
    }
}
