//! Detects that the cluster has committed other entries than this member has applied.
//!
//! Raft rules that out, unless a majority loses entries that it had synced, as when a member returns from an older disk image and
//! helps to elect a leader. openraft then takes every index up to the local commit index for a match, and the member would apply
//! the new log on top of the old one's effects. So the leader's messages are compared with the applied position before openraft
//! sees them.

use xebec_store_core::LogPosition;

/// Why the member must exit, if a leader of `leader_term` has one of `entries` in its log.
///
/// A leader of a later term has every committed entry (Raft thesis, 3.6.1), and the terms in a log never fall. So up to the
/// applied index it has no later term than the applied one, and at that index the same.
pub(crate) fn contradiction(
    applied: LogPosition,
    leader_term: u64,
    entries: impl IntoIterator<Item = LogPosition>,
) -> Option<String> {
    if leader_term <= applied.term {
        return None;
    }

    let contradicts = |entry: &LogPosition| match entry.index.cmp(&applied.index) {
        std::cmp::Ordering::Less => entry.term > applied.term,
        std::cmp::Ordering::Equal => entry.term != applied.term,
        std::cmp::Ordering::Greater => false,
    };
    let entry = entries.into_iter().find(contradicts)?;

    Some(format!(
        "the cluster has replaced log entries that this member applied: the leader has entry {} of term {}, and this member \
         applied entry {} of term {}. Another member returned from an older disk image or lost synced data, and acknowledged \
         writes are lost. Keep a copy of this data directory, which may be the only one with them; then remove this member, \
         empty its data directory and add it again",
        entry.index, entry.term, applied.index, applied.term
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(term: u64, index: u64) -> LogPosition {
        LogPosition { term, node: 0, index }
    }

    const APPLIED: LogPosition = at(3, 20);

    #[test]
    fn another_term_at_the_applied_index_or_a_later_one_before_it_is_found() {
        for entry in [at(4, 20), at(2, 20), at(4, 7)] {
            assert!(contradiction(APPLIED, 4, [at(1, 1), entry]).is_some(), "{entry:?}");
        }
    }

    #[test]
    fn a_log_that_continues_the_applied_one_passes() {
        assert_eq!(contradiction(APPLIED, 5, [at(1, 1), at(3, 19), APPLIED, at(5, 21)]), None);
    }

    #[test]
    fn a_deposed_leader_proves_nothing() {
        assert_eq!(contradiction(APPLIED, 2, [at(2, 20)]), None);
    }
}
