//! Detects a Raft log that was truncated or replaced.

/// The end of the log, compared with the keyspace.
///
/// Entries are applied once a majority has them on disk, with or without this member, and RocksDB flushes at any time.
/// After a power loss with a slow log disk, the keyspace can therefore be ahead of the log. That is not corruption:
/// this member never acknowledged the missing entries, a majority has them, and openraft continues after the keyspace
/// as after a snapshot. But a log that lacks entries it once had on disk was truncated or replaced, and the member
/// might vote without entries it acknowledged. To distinguish the two, every keyspace commit records the log's flushed
/// index (`Keyspace::log_kept`).
///
/// Making `apply` wait for the local fsync would avoid the case, but one slow disk on the leader would then slow every
/// write.
pub(crate) struct LogEnd {
    /// The log's last entry, purged ones included.
    pub last: u64,
    /// A snapshot covers everything up to here.
    pub floor: u64,
    pub has_vote: bool,
    /// The log's flushed index at the last keyspace commit.
    pub kept: u64,
    pub applied: u64,
}

impl LogEnd {
    /// Whether the log lacks entries that it once had on disk.
    pub fn is_cut(&self) -> bool {
        let lacks = |index: u64| index > self.last && index > self.floor;
        // A member that applied anything has saved a vote, its own or a leader's.
        lacks(self.kept) || (lacks(self.applied) && !self.has_vote)
    }

    /// Whether the vote is missing, so that this member could vote twice in a term. A vote is persisted before any
    /// entry except the bootstrap entry.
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
