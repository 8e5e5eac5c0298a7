//! Detects a Raft log that was truncated or replaced.

/// Where the log ends, compared with the keyspace.
///
/// Entries are applied when a majority has them on disk, this member or not, and RocksDB makes tables of what was applied
/// whenever it likes. So a member that loses its power while its own log disk is slow may find its keyspace ahead of its
/// log. That is no damage: what the log lacks, this member never acknowledged, a majority of others has it, and the
/// keyspace holds what it did; openraft goes on behind the keyspace, as after a snapshot. But a log that lacks what was
/// once on its disk was cut or replaced, and the member may have acknowledged what is gone, and votes with it. To
/// tell the two apart every commit of the keyspace carries how far the log was on disk by then (`Keyspace::log_kept`).
///
/// Making `apply` wait for the own fsync instead would rule the case out, but then one slow disk in a leader would slow
/// down every write, which is what a majority is for.
pub(crate) struct LogEnd {
    /// The log's last entry, purged ones included.
    pub last: u64,
    /// A snapshot covers everything up to here.
    pub floor: u64,
    pub has_vote: bool,
    /// The log was on disk up to here.
    pub kept: u64,
    pub applied: u64,
}

impl LogEnd {
    /// Whether the log lacks what was once on its disk.
    pub fn is_cut(&self) -> bool {
        let lacks = |index: u64| index > self.last && index > self.floor;
        // Whoever has applied anything has voted, or at least saved a leader's vote.
        lacks(self.kept) || (lacks(self.applied) && !self.has_vote)
    }

    /// Whether the vote is gone, so that this member could vote a second time in the same term. A vote is on disk before any entry
    /// but the first, in which a cluster begins.
    pub fn lacks_vote(&self) -> bool {
        !self.has_vote && self.last > self.floor
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOTHING_WRONG: LogEnd = LogEnd { last: 100, floor: 0, has_vote: true, kept: 90, applied: 95 };

    #[test]
    fn a_log_may_end_before_what_was_applied_but_not_before_what_it_had_on_disk() {
        assert!(!NOTHING_WRONG.is_cut());
        // Power was lost before entries 91 to 95 were on this disk.
        assert!(!LogEnd { last: 90, ..NOTHING_WRONG }.is_cut());
        assert!(LogEnd { last: 89, ..NOTHING_WRONG }.is_cut());
        assert!(LogEnd { last: 0, ..NOTHING_WRONG }.is_cut());
        assert!(LogEnd { last: 90, has_vote: false, ..NOTHING_WRONG }.is_cut());
        assert!(LogEnd { has_vote: false, ..NOTHING_WRONG }.lacks_vote());
        assert!(!LogEnd { has_vote: false, last: 0, kept: 0, applied: 0, floor: 0 }.lacks_vote());
        // A snapshot was installed, and the log not yet purged up to it.
        assert!(!LogEnd { last: 10, floor: 95, ..NOTHING_WRONG }.is_cut());
        let restored = LogEnd { last: 10, floor: 95, has_vote: false, ..NOTHING_WRONG };
        assert!(!restored.is_cut() && !restored.lacks_vote());
    }
}
