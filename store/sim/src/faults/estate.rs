//! Tracks which machines have members across membership changes. A spare machine is started when it is listed. A
//! removed member must report its removal and refuse to restart, and its machine is spare again once wiped.

use std::{collections::BTreeSet, io};

use super::Faults;
use crate::{
    machine::Machine,
    operator::{Board, Listed},
};

/// The exit message of a removed member (etcd's text).
const REMOVED: &str = "permanently removed";
/// The errors of a joining member with a stale member list or no reachable peer. The operator restarts it.
const CANNOT_JOIN: [&str; 2] = ["error validating peerURLs", "cannot fetch cluster info"];
/// Milliseconds until a member that could not join is started again.
const JOIN_AGAIN_MILLIS: u64 = 200;

/// A machine's role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    /// Unused.
    Spare,
    /// A member with this id, if it is known yet.
    Member(Option<u64>),
    /// A member that has not joined yet.
    Joining(u64),
    /// A member that was removed.
    Leaving(Option<u64>),
}

/// All machines.
pub(super) struct Estate {
    board: Board,
    lists: u64,
    places: Vec<Place>,
    /// Members whose machines were wiped.
    gone: BTreeSet<u64>,
    /// Removed members that refused to start.
    pub(super) farewells: u64,
}

impl Estate {
    pub(super) fn new(machines: usize, members: usize, board: Board) -> Self {
        let place = |machine| if machine < members { Place::Member(None) } else { Place::Spare };
        for machine in members..machines {
            board.set_spare(machine, true);
        }
        Self { board, lists: 0, places: (0..machines).map(place).collect(), gone: BTreeSet::new(), farewells: 0 }
    }

    pub(super) fn is_spare(&self, machine: usize) -> bool {
        self.places[machine] == Place::Spare
    }

    fn is_leaving(&self, machine: usize) -> bool {
        matches!(self.places[machine], Place::Leaving(_))
    }
}

impl Faults {
    /// Whether no member belongs on this machine.
    #[must_use]
    pub fn is_spare(&self, machine: usize) -> bool {
        self.estate.is_spare(machine)
    }

    /// Whether no member is joining or leaving, as of the last list.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.estate.lists == self.estate.board.lists()
            && self.estate.places.iter().all(|place| matches!(place, Place::Spare | Place::Member(_)))
    }

    /// Removed members that refused to start.
    #[must_use]
    pub fn farewells(&self) -> u64 {
        self.estate.farewells
    }

    /// Acts on a new member list.
    pub(super) fn follow_the_list(&mut self, now: u64, machines: &mut [Machine]) {
        if self.estate.lists == self.estate.board.lists() {
            return;
        }
        let (members, lists) = self.estate.board.members();
        self.estate.lists = lists;

        for (machine, host) in machines.iter_mut().enumerate() {
            let listed =
                members.iter().find(|member| member.machine == machine && !self.estate.gone.contains(&member.id));
            let before = self.estate.places[machine];
            let after = next_place(before, listed);

            if matches!(after, Place::Joining(_)) {
                host.join(members.iter().map(|member| member.machine));
            }
            if before == Place::Spare && after != Place::Spare {
                self.estate.board.set_spare(machine, false);
                self.patients[machine].start_at = Some(now + self.rng.within(1, 1_500));
            }

            if after != before {
                self.note(now, format_args!("m{machine} was {before:?} and is {after:?}"));
            }
            self.estate.places[machine] = after;
        }
    }

    /// Whether a member that exited did so because it was removed.
    pub(super) fn ended_as_removed(&mut self, machine: usize, reason: &str) -> bool {
        if !reason.contains(REMOVED) {
            return false;
        }
        // It may learn this before the operator. If it is wrong, the end of the run finds it stuck leaving.
        if let Place::Member(id) = self.estate.places[machine] {
            self.estate.places[machine] = Place::Leaving(id);
        } else if let Place::Joining(id) = self.estate.places[machine] {
            self.estate.places[machine] = Place::Leaving(Some(id));
        }
        true
    }

    /// Whether an uncorrupted member was right to refuse to start.
    ///
    /// # Errors
    /// If the host fails.
    pub(super) fn refused_as_joiner(
        &mut self,
        now: u64,
        machine: usize,
        host: &mut Machine,
        error: &str,
    ) -> io::Result<bool> {
        let cannot_join = CANNOT_JOIN.iter().any(|words| error.contains(words));
        match self.estate.places[machine] {
            Place::Joining(_) if cannot_join => {
                self.patients[machine].start_at = Some(now + JOIN_AGAIN_MILLIS);
                Ok(true)
            }
            Place::Leaving(id) if error.contains(REMOVED) || error.contains(CANNOT_JOIN[0]) => {
                self.estate.farewells += u64::from(error.contains(REMOVED));

                self.estate.gone.extend(id);
                host.wipe(self.rng.split())?;
                self.patients[machine] = super::Patient::default();
                self.estate.places[machine] = Place::Spare;
                self.estate.board.set_spare(machine, true);

                self.note(now, format_args!("m{machine} is wiped and free"));
                Ok(true)
            }
            Place::Leaving(_) if cannot_join => {
                self.patients[machine].start_at = Some(now + JOIN_AGAIN_MILLIS);
                Ok(true)
            }
            _ => Ok(false),
        }
    }

    /// Whether a member that stops may do so because it is leaving.
    pub(super) fn is_leaving(&self, machine: usize) -> bool {
        self.estate.is_leaving(machine)
    }
}

fn next_place(before: Place, listed: Option<&Listed>) -> Place {
    match (before, listed) {
        (Place::Spare, Some(listed)) => Place::Joining(listed.id),
        (Place::Joining(id), Some(listed)) if listed.id == id && listed.is_started => Place::Member(Some(id)),
        (Place::Joining(id), Some(listed)) if listed.id == id => before,
        (Place::Joining(id), _) => Place::Leaving(Some(id)),
        (Place::Member(None), Some(listed)) => Place::Member(Some(listed.id)),
        (Place::Member(Some(id)), Some(listed)) if listed.id == id => before,
        (Place::Member(id), _) => Place::Leaving(id),
        (Place::Spare, None) | (Place::Leaving(_), _) => before,
    }
}
