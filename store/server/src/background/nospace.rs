//! The cluster-wide NOSPACE policy. It runs on the leader, because members with full disks no longer apply entries.
//!
//! While a quorum of voters has free disk space, writes continue; the other members follow as far as they can and do
//! not lead. (In etcd a full disk stops its member, and the cluster also continues.) NOSPACE is raised only without
//! such a quorum, because further writes would leave no space for deletions.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;
use xebec_store_core::{Alarm, AlarmKind, Command, ReadView};
use xebec_store_raft::MemberId;

use super::space::{is_within_quota, propose};
use crate::context::Context;

/// Minimum time as leader before a transfer for lack of space, and between attempts. Each transfer pauses writes, and
/// with all disks nearly full leadership would rotate endlessly. If the disk fills up sooner, the stall monitor
/// transfers leadership.
const LEADS_MIN: Duration = Duration::from_secs(10);

/// The leader's next action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Order {
    /// Nothing.
    Rest,
    /// Raise NOSPACE for this member.
    Raise(MemberId),
    /// Clear this member's NOSPACE alarm.
    TakeBack(MemberId),
    /// Transfer leadership to this member.
    HandOver(MemberId),
}

/// The leader's view of the cluster's disk space.
#[derive(Debug, Clone, Default)]
struct ClusterSpace {
    /// Voters whose disks are nearly full.
    short: Vec<MemberId>,
    /// Whether the remaining voters are a quorum.
    can_take_writes: bool,
    /// Active NOSPACE alarms, and whether the leader must clear each because its member is out of space or removed.
    raised: BTreeMap<MemberId, bool>,
    is_within_quota: bool,
    /// A transfer target with free space, if the leader has none.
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
    let member = &context.member;
    let cluster_members = context.member.cluster_members();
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

/// Raises and clears NOSPACE for the cluster while this member is the leader.
#[derive(Debug, Default)]
pub(super) struct NoSpaceMonitor {
    /// When this member became leader, or last attempted a transfer.
    leads_since: Option<Instant>,
}

impl NoSpaceMonitor {
    /// Takes the next action, if any.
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
    fn one_full_disk_of_three_transfers_leadership_and_stops_no_writes() {
        let one =
            ClusterSpace { short: vec![1], can_take_writes: true, is_within_quota: true, ..ClusterSpace::default() };
        assert_eq!(decide(&one), Order::Rest);
        assert_eq!(decide(&ClusterSpace { successor: Some(2), ..one }), Order::HandOver(2));
    }

    #[test]
    fn nospace_is_raised_for_each_full_disk_while_no_quorum_has_free_space() {
        let two =
            ClusterSpace { short: vec![1, 3], is_within_quota: true, successor: Some(2), ..ClusterSpace::default() };
        assert_eq!(decide(&two), Order::Raise(1));
        assert_eq!(decide(&ClusterSpace { raised: raised(&[(1, true)]), ..two.clone() }), Order::Raise(3));
        assert_eq!(decide(&ClusterSpace { raised: raised(&[(1, true), (3, true)]), ..two }), Order::Rest);
    }

    #[test]
    fn the_leader_clears_the_alarms_of_full_and_removed_members() {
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
