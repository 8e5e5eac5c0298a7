//! Undo checker: the journal has each acknowledged write with its author, or reports a gap; and after an undo the objects are as
//! if the wrong writes had never been made.

mod model;
mod round;

pub use model::mismatches;
pub use round::{Edits, Effect, Listed, Listing, Round, Undo, Undone, Write};

use std::collections::BTreeMap;

use crate::{
    history::{History, settings::RunSettings},
    verdict::{Judgement, Timeline, Verdict, Violation},
};

/// The name of the workload, and of its checker.
pub const WORKLOAD: &str = "undo";
/// The file of the rounds, beside the history: one JSON object a line.
pub const ROUNDS_FILE: &str = "undo.jsonl";

/// Judged undos without which a run is undecided.
const UNDOS_MIN: u64 = 5;
/// A longer run needs one for each so many nanoseconds.
const UNDO_INTERVAL_MAX: u64 = 20_000_000_000;

/// Whether the journal had every write of these rounds, and every undo gave the model's objects.
pub fn check(rounds: &[Round], history: &History, settings: &RunSettings) -> Verdict {
    let mut violations = Vec::new();
    let mut writes = 0;
    let mut judged: BTreeMap<&str, u64> = BTreeMap::new();
    let mut resumed = 0;
    let mut conflicts = 0;
    let mut taken = 0;

    for round in rounds {
        if let Some(listing) = &round.listing {
            writes += round.writes.len();
            violations.extend(unlisted(&round.writes, listing).into_iter().map(|write| not_in_journal(round, write)));
        }

        match &round.undo {
            None => {}
            Some(Undo::Failed(error)) => violations.push(violation("undo-failed", round, error)),
            Some(Undo::Done(undone)) => {
                *judged.entry(&round.mistake).or_default() += 1;
                resumed += usize::from(undone.is_resumed);
                conflicts += undone.conflicts.len();
                taken += undone.taken.len();
                violations.extend(check_undo(round, undone));
            }
        }
    }

    let undos: u64 = judged.values().sum();
    let kinds: Vec<String> = judged.iter().map(|(mistake, count)| format!("{count} {mistake}")).collect();
    let summary = format!(
        "{writes} writes looked up; {undos} undos in {} rounds ({}), {resumed} resumed; {conflicts} conflicts, {taken} taken addresses",
        rounds.len(),
        kinds.join(", ")
    );
    let mut verdict = Verdict::new(WORKLOAD, rounds.len(), summary, violations);

    let required = UNDOS_MIN.max(history.end() / UNDO_INTERVAL_MAX);
    if verdict.passes() && undos < required && settings.workloads.iter().any(|workload| workload == WORKLOAD) {
        verdict.outcome = Judgement::Undecided;
        verdict.summary += &format!("; the run needs {required} undos");
    }
    verdict
}

/// The writes that are neither listed with their author nor in a gap.
pub fn unlisted<'round>(writes: &'round [Write], listing: &Listing) -> Vec<&'round Write> {
    let mut found = Vec::new();
    // A deletion's revision is only known to be above those before it.
    let mut last_known = 0;

    for write in writes {
        let possible = write.revision.map_or(last_known + 1..=u64::MAX, |revision| revision..=revision);
        last_known = write.revision.unwrap_or(last_known);

        let is_listed = listing.changes.iter().any(|change| {
            possible.contains(&change.revision)
                && change.object == write.object
                && change.user == write.user
                && change.action == action(&write.effect)
        });
        let is_in_gap = listing.gaps.iter().any(|gap| gap.start() <= possible.end() && possible.start() <= gap.end());
        if !is_listed && !is_in_gap {
            found.push(write);
        }
    }
    found
}

fn action(effect: &Effect) -> &'static str {
    match effect {
        Effect::Create(_) => "create",
        Effect::Update(_) => "update",
        Effect::Delete => "delete",
    }
}

fn not_in_journal(round: &Round, write: &Write) -> Violation {
    let Write { user, object, effect, revision, .. } = write;
    let at = revision.map_or_else(String::new, |revision| format!(" at {revision}"));
    let text = format!("the journal lacks the {} of {object} by {user}{at}, and reports no gap", action(effect));
    violation("change-lost", round, &text)
}

fn check_undo(round: &Round, undone: &Undone) -> Vec<Violation> {
    let mut found = Vec::new();

    let mismatches = mismatches(&round.writes, undone);
    if !mismatches.is_empty() {
        found.push(violation("undo-differs", round, &mismatches.join("; ")));
    }
    for object in model::conflicts(&round.writes) {
        if !undone.conflicts.contains(object) {
            found.push(violation("conflict-hidden", round, &format!("no plan names the later edit of {object}")));
        }
    }
    found
}

fn violation(anomaly: &str, round: &Round, text: &str) -> Violation {
    let explanation = format!("in the round {} ({}), {text}", round.name, round.mistake);
    Violation { anomaly: anomaly.to_owned(), explanation, timeline: Timeline::default() }
}

#[cfg(test)]
mod tests;
