//! Released items that have a successor.

pub mod recovery;

use std::collections::BTreeSet;

use live::{
    history::{History, settings::RunSettings},
    verdict::Verdict,
};

/// Every checker that found something to look at in the history, with the default bounds.
#[deprecated(note = "ignores the settings in a history's first line; use `xebec chaos --check`")]
pub fn check_all(history: &History) -> Vec<Verdict> {
    let observers = history.leaderships.iter().map(|leadership| leadership.observer.as_str());
    let members: BTreeSet<&str> = observers.filter(|observer| observer.starts_with('m')).collect();

    let defaults = RunSettings::default();
    live::checks::check_all(history, &RunSettings { members: members.len().max(defaults.members), ..defaults })
}

/// Draws a run. The same history and verdicts give the same page.
#[deprecated(note = "does not name the faults that were left out; use `xebec chaos --check`")]
pub fn render(history: &History, verdicts: &[Verdict]) -> String {
    live::report::render(history, &RunSettings::default(), verdicts)
}
