//! Quorum arithmetic.

use std::collections::BTreeSet;

use crate::types::MemberId;

/// Whether `votes` are a majority of every voter set. A joint configuration has two.
pub(crate) fn is_quorum(configs: &[BTreeSet<MemberId>], votes: &BTreeSet<MemberId>) -> bool {
    !configs.is_empty() && configs.iter().all(|voters| voters.intersection(votes).count() > voters.len() / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quorum_is_a_majority_before_and_after_a_change() {
        let sets = |sets: &[&[u64]]| sets.iter().map(|set| set.iter().copied().collect()).collect::<Vec<_>>();
        for (configs, votes, expected) in [
            (sets(&[&[1, 2, 3]]), [2, 3], true),
            (sets(&[&[1, 2, 3]]), [3, 4], false),
            (sets(&[&[1, 2, 3], &[2, 3, 4]]), [2, 3], true),
            (sets(&[&[1, 2, 3], &[3, 4, 5]]), [2, 3], false),
            (sets(&[&[1, 2, 3, 4]]), [2, 3], false),
            (sets(&[]), [2, 3], false),
        ] {
            assert_eq!(is_quorum(&configs, &votes.into()), expected, "{configs:?} {votes:?}");
        }
    }
}
