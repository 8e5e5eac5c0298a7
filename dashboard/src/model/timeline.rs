//! The timeline of elections and failures: the differences between successive statuses of the control plane.

use std::collections::BTreeMap;

use imbl::Vector;
use jiff::Timestamp;

use super::{
    control_plane::{ELECTIONS, Status},
    health::Health,
};

/// Entries kept; the oldest are dropped.
const ENTRIES_MAX: usize = 200;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Counts from 0, so that an entry keeps its identity in the page.
    pub number: usize,
    pub seen: Timestamp,
    pub health: Health,
    pub text: String,
}

#[derive(Clone, Debug, Default)]
pub struct Timeline {
    /// Newest first.
    pub entries: Vector<Entry>,
    /// Whether each member responded last time.
    responding: BTreeMap<String, bool>,
    /// The newest term that was seen with a leader.
    term: u64,
    leaders: BTreeMap<&'static str, String>,
}

impl Timeline {
    pub fn observe(&mut self, status: &Status, now: Timestamp) {
        let is_first = self.responding.is_empty();
        let mut changes = self.member_changes(status, is_first);

        let (health, verb) =
            if is_first { (Health::Neutral, "leads") } else { (Health::Progressing, "was elected to lead") };
        if let Some((leader, term)) = status.leader().filter(|(_, term)| *term != self.term) {
            changes.push((health, format!("{} {verb} the store in term {term}", leader.name)));
            self.term = term;
        }
        for (election, name) in ELECTIONS {
            if let Some(leader) = status.leaders.get(election)
                && self.leaders.insert(election, leader.clone()).as_ref() != Some(leader)
            {
                changes.push((health, format!("{leader} {verb} the {name}")));
            }
        }

        for (health, text) in changes {
            let number = self.entries.front().map_or(0, |newest| newest.number + 1);
            self.entries.push_front(Entry { number, seen: now, health, text });
        }
        if self.entries.len() > ENTRIES_MAX {
            self.entries.truncate(ENTRIES_MAX);
        }
    }

    fn member_changes(&mut self, status: &Status, is_first: bool) -> Vec<(Health, String)> {
        let responding = status.members.iter().map(|member| (member.name.clone(), member.raft.is_some())).collect();
        let mut before = std::mem::replace(&mut self.responding, responding);

        let mut changes = Vec::new();
        for (name, responds) in &self.responding {
            changes.extend(match (before.remove(name), responds) {
                (None, _) if !is_first => Some((Health::Progressing, format!("{name} was added"))),
                (None, false) => Some((Health::Failed, format!("{name} does not respond"))),
                (Some(true), false) => Some((Health::Failed, format!("{name} stopped responding"))),
                (Some(false), true) => Some((Health::Healthy, format!("{name} responds again"))),
                _ => None,
            });
        }
        changes.extend(before.into_keys().map(|name| (Health::Neutral, format!("{name} was removed"))));
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::control_plane::tests::status;

    #[test]
    fn a_failover_is_recorded_once_and_in_order() {
        let old = Some(("m1", 2));
        let new = Some(("m3", 3));
        let mut timeline = Timeline::default();
        for (views, scheduler) in
            [([old; 3], "m1"), ([None, old, old], "m1"), ([None, new, new], "m2"), ([new; 3], "m2"), ([new; 3], "m2")]
        {
            let leaders = [("kube-scheduler".to_owned(), scheduler.to_owned())].into();
            timeline.observe(&Status { leaders, ..status(&views) }, Timestamp::UNIX_EPOCH);
        }
        let expected = [
            "m1 leads the store in term 2",
            "m1 leads the scheduler",
            "m1 stopped responding",
            "m3 was elected to lead the store in term 3",
            "m2 was elected to lead the scheduler",
            "m1 responds again",
        ];
        assert_eq!(timeline.entries.iter().rev().map(|entry| &entry.text).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn the_timeline_is_bounded() {
        let mut timeline = Timeline::default();
        for term in 1..1000 {
            timeline.observe(&status(&[Some(("m1", term))]), Timestamp::UNIX_EPOCH);
        }
        assert_eq!(timeline.entries.len(), ENTRIES_MAX);
    }
}
