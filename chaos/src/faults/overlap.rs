//! Which faults may begin and be healed while another one lasts.

use super::{Fault, Requirement};

/// Faults that take one member down briefly. Not `kill-leader` or `node-lost`: their recovery times have targets.
const KILLED: [&str; 3] = ["kill-one", "kill-scheduler", "kill-controllers"];
const PAUSED: [&str; 4] = ["pause-leader", "pause-one", "pause-scheduler", "pause-controllers"];
/// The system serves on, if slowly.
const SLOWED: [&str; 3] = ["lossy", "slow", "disk-slow"];

/// Whether `inner` may occur during `outer`: at most one member is down, and the two use different mechanisms.
pub fn goes_within(inner: &Fault, outer: &Fault) -> bool {
    let is_one_of = |names: &[&str]| names.contains(&inner.name);
    match outer.needs {
        // No process may start under a wrong clock: a control plane's certificates would not be valid yet.
        Requirement::Clocks => is_one_of(&PAUSED) || is_one_of(&SLOWED),
        _ => SLOWED.contains(&outer.name) && (is_one_of(&PAUSED) || is_one_of(&KILLED)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::{ALL_FAULTS, LOST_NODE, find};

    #[test]
    fn what_overlaps_has_means_of_its_own_and_what_is_measured_is_alone() {
        assert!([&KILLED[..], &PAUSED, &SLOWED].concat().into_iter().all(|name| find(name).is_some()));
        let pairs = ALL_FAULTS.iter().flat_map(|outer| ALL_FAULTS.iter().map(move |inner| (inner, outer)));
        let pairs: Vec<_> = pairs.filter(|(inner, outer)| goes_within(inner, outer)).collect();
        assert!(pairs.iter().all(|(inner, outer)| inner.needs != outer.needs));
        let is_measured = |fault: &Fault| ["kill-leader", LOST_NODE].contains(&fault.name);
        assert!(!pairs.iter().any(|(inner, outer)| is_measured(inner) || is_measured(outer)));
    }
}
