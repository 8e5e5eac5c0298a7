//! The names that other tools match on: who writes which kind, and the Events' reasons and sources.
//!
//! Which Events one scenario has depends on its races, so the names are compared over a whole run.

use std::collections::{BTreeMap, BTreeSet};

use crate::known_differences;

/// The scenarios in which one side must have used a name before its absence on the other side counts.
const SCENARIOS_MIN: usize = 3;

/// For each name, the seeds in which a side has used it.
#[derive(Default)]
pub struct Usage(BTreeMap<String, BTreeSet<u64>>);

impl Usage {
    pub fn add(&mut self, seed: u64, names: &BTreeSet<String>) {
        for name in names {
            self.0.entry(name.clone()).or_default().insert(seed);
        }
    }

    /// The names that this side uses and the `other` never does, each with one of its seeds.
    pub fn lacking_in(&self, other: &Self) -> Vec<String> {
        let usual = self.0.iter().filter(|(_, seeds)| seeds.len() >= SCENARIOS_MIN);
        let lacking = usual.filter(|(name, _)| !other.0.contains_key(*name) && !known_differences::is_known_name(name));
        lacking.filter_map(|(name, seeds)| Some(format!("{name} (--seed={})", seeds.first()?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_lacking_if_one_side_uses_it_often_and_the_other_never() {
        let (mut left, mut right) = (Usage::default(), Usage::default());
        for seed in 5..8 {
            left.add(seed, &["both".to_owned(), "left".to_owned()].into());
        }
        right.add(5, &["both".to_owned(), "rare".to_owned()].into());

        assert_eq!(left.lacking_in(&right), ["left (--seed=5)"]);
        assert!(right.lacking_in(&left).is_empty());
    }
}
