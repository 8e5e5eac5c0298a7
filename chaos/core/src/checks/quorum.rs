//! When the faults of a run left a healthy, connected majority.
//!
//! A fault's `detail` names what it strikes: `m2` is a member, and `m1⇸m2` a link that loses or delays packets. A majority
//! is healthy and connected if none of its members is named, and none of the links between them. [`effect`] lists the
//! faults for which that reading is wrong.
//!
//! A member must serve if it is in every such majority that cannot be enlarged: then it reaches the leader, whichever leads.

use std::ops::Range;

use crate::history::{Fault, FaultPhase, History, settings::RunSettings};

/// Separates the sender and the receiver of a link.
const LINK: char = '\u{21f8}';
/// The `detail` of a user's own fault.
pub const COMMAND_DETAIL: &str = "by command";
/// All subsets of the members are tried, so a history that claims more is not checked.
const MEMBERS_MAX: usize = 15;

enum Effect<'fault> {
    /// A majority is as able to serve as without the fault.
    Harmless,
    /// A majority remains, and any member may be out of order.
    StrikesAny,
    /// No write can be expected.
    NoWrites,
    /// The members and links in this text are out of order.
    Strikes(&'fault str),
}

fn effect<'fault>(fault: &'fault Fault, settings: &RunSettings) -> Effect<'fault> {
    let name = fault.name.trim_end_matches('+');
    match name {
        _ if settings.faults_without_quorum.iter().any(|own| own == name) => Effect::NoWrites,
        "store-full" => Effect::NoWrites,
        // A slow member is not a failed one.
        "degraded-disks" | "degraded-links" | "degraded-cpus" => Effect::Harmless,
        // At most one member is down at a time.
        "rolling-restart" | "rolling-upgrade" => Effect::StrikesAny,
        _ if fault.detail == COMMAND_DETAIL => Effect::StrikesAny,
        "handover" | "snapshot-restore" => Effect::Harmless,
        // Its two partitions follow each other, and each isolates one member.
        "left-behind" => Effect::Strikes(fault.detail.rsplit("then").next().unwrap_or_default()),
        _ => Effect::Strikes(&fault.detail),
    }
}

/// The intervals without a healthy, connected majority, in order. One that lasts to the end of the run ends at `u64::MAX`.
pub(super) fn spans_without_quorum(history: &History, settings: &RunSettings) -> Vec<Range<u64>> {
    spans_without(history, |active| has_quorum(active, settings))
}

/// The same for the intervals in which a member, counted from 0, need not serve.
pub(super) fn spans_excused(member: usize, history: &History, settings: &RunSettings) -> Vec<Range<u64>> {
    spans_without(history, |active| must_serve(member, active, settings))
}

fn spans_without(history: &History, holds: impl Fn(&[&Fault]) -> bool) -> Vec<Range<u64>> {
    let mut spans = Vec::new();
    let mut active: Vec<&Fault> = Vec::new();
    let mut lost_at = None;

    for fault in &history.faults {
        match fault.phase {
            FaultPhase::Begin => active.push(fault),
            FaultPhase::End => active.retain(|begun| begun.id != fault.id),
        }

        if holds(&active) {
            spans.extend(lost_at.take().map(|from| from..fault.time));
        } else {
            lost_at.get_or_insert(fault.time);
        }
    }

    spans.extend(lost_at.map(|from| from..u64::MAX));
    spans
}

fn has_quorum(active: &[&Fault], settings: &RunSettings) -> bool {
    !majorities(active, settings).is_empty()
}

fn must_serve(member: usize, active: &[&Fault], settings: &RunSettings) -> bool {
    // A run on endpoints may have more of them than its settings say.
    if member >= settings.members {
        return active.is_empty();
    }
    if active.iter().any(|fault| matches!(effect(fault, settings), Effect::StrikesAny)) {
        return false;
    }

    let majorities = majorities(active, settings);
    !majorities.is_empty()
        && majorities.iter().all(|majority| majorities.binary_search(&(majority | 1 << member)).is_ok())
}

/// The healthy, connected majorities as bits, in order.
fn majorities(active: &[&Fault], settings: &RunSettings) -> Vec<u32> {
    let members = settings.members;
    if members > MEMBERS_MAX {
        return Vec::new();
    }

    // Sets of members, as bits, of which a majority must not contain all: a failed member, or both ends of a failed link.
    let mut failed: Vec<u32> = Vec::new();
    for fault in active {
        match effect(fault, settings) {
            Effect::Harmless | Effect::StrikesAny => {}
            Effect::NoWrites => return Vec::new(),
            Effect::Strikes(detail) => failed.extend(detail.split([' ', ',']).filter_map(|word| named(word, members))),
        }
    }

    let majorities = (0..1_u32 << members).filter(|set| set.count_ones() as usize > members / 2);
    majorities.filter(|majority| failed.iter().all(|set| majority & set != *set)).collect()
}

/// The member or the two ends of the link that a word names, as bits.
fn named(word: &str, members: usize) -> Option<u32> {
    let mut set = 0;
    for name in word.split(LINK) {
        let number: usize = name.strip_prefix('m')?.parse().ok()?;
        if !(1..=members).contains(&number) {
            return None;
        }
        set |= 1 << (number - 1);
    }
    Some(set)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn remains(members: usize, faults: &[(&str, &str)]) -> bool {
        under(members, faults, has_quorum)
    }

    /// The members that must serve, counted from 1.
    fn serving(members: usize, faults: &[(&str, &str)]) -> Vec<usize> {
        let must = |number: &usize| under(members, faults, |active, settings| must_serve(number - 1, active, settings));
        (1..=members).filter(must).collect()
    }

    fn under(members: usize, faults: &[(&str, &str)], holds: impl Fn(&[&Fault], &RunSettings) -> bool) -> bool {
        let begun = |(name, detail): &(&str, &str)| Fault {
            time: 0,
            id: 1,
            name: (*name).into(),
            phase: FaultPhase::Begin,
            detail: (*detail).into(),
        };
        let faults: Vec<Fault> = faults.iter().map(begun).collect();
        let settings = RunSettings { members, faults_without_quorum: vec!["own".into()], ..RunSettings::default() };
        holds(&faults.iter().collect::<Vec<_>>(), &settings)
    }

    #[test]
    fn a_majority_outlasts_the_loss_of_a_minority() {
        assert!(remains(3, &[("kill-one", "m2")]));
        assert!(!remains(3, &[("kill-majority", "m1 m2")]));
        assert!(remains(5, &[("kill-minority", "m1 m2")]));
        assert!(remains(3, &[("node-lost", "n1 host"), ("member-guest", "m4")]));
    }

    #[test]
    fn overlapping_faults_count_together() {
        let lossy = ("lossy+", "20 % of m1⇸m2 m2⇸m1 m1⇸m3 m3⇸m1");
        assert!(remains(3, &[lossy, ("kill-one+", "m1")]));
        assert!(!remains(3, &[lossy, ("kill-one+", "m2")]));
    }

    #[test]
    fn the_members_of_a_majority_all_reach_each_other() {
        assert!(remains(5, &[("partial-leader", "m2 down, m1⇸m4 m4⇸m1 m1⇸m5 m5⇸m1")]));
        assert!(!remains(5, &[("partial-ring", "m1⇸m3 m1⇸m4 m2⇸m4 m2⇸m5 m3⇸m5")]));
        assert!(remains(3, &[("left-behind", "m1⇸m2 m1⇸m3, then m2⇸m1 m2⇸m3")]));
    }

    #[test]
    fn a_member_must_serve_if_it_reaches_whichever_member_leads() {
        assert_eq!(serving(3, &[]), [1, 2, 3]);
        assert_eq!(serving(3, &[("gray-port", "m2")]), [1, 3]);
        assert_eq!(serving(3, &[("one-way", "m1⇸m2 m3⇸m2")]), [1, 3]);
        assert_eq!(serving(3, &[("bridge", "m1⇸m2 m2⇸m1")]), [3]);
        assert_eq!(serving(5, &[("partial-leader", "m2 down, m1⇸m4 m4⇸m1 m1⇸m5 m5⇸m1")]), [3, 4, 5]);
        assert_eq!(serving(3, &[("degraded-disks", "m1 m2 m3, syncs of 200 ms")]), [1, 2, 3]);

        for fault in [("kill-majority", "m1 m2"), ("rolling-restart", "m1 m2 m3"), ("reboot", COMMAND_DETAIL)] {
            assert!(serving(3, &[fault]).is_empty(), "{fault:?}");
        }
    }

    #[test]
    fn slow_members_must_serve_and_a_full_store_need_not() {
        assert!(remains(3, &[("degraded-disks", "m1 m2 m3, syncs of 200 ms")]));
        assert!(remains(3, &[("rolling-upgrade", "m1 m2 m3")]));
        assert!(!remains(3, &[("store-full", "")]));
        assert!(!remains(3, &[("own", "")]));
    }
}
