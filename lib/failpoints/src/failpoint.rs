//! The list of failpoints.

/// A bug that can be injected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failpoint {
    /// The log reports entries as flushed without an fsync.
    SkipFsync,
    /// The leader acknowledges a proposal before a majority has it.
    AcknowledgeBeforeQuorum,
    /// A leader serves linearizable reads without asking whether it still leads, as if it had a lease on leading.
    StaleRead,
    /// A watcher misses an event now and then.
    DropWatchEvent,
    /// A new leader overlooks a lease.
    ForgetLease,
    /// The store's transactions take the condition that a key was created at a revision, which is what a fence is, for true.
    IgnoreFence,
    /// A member that starts again gives its last revision away once more.
    ReuseRevision,
    /// A member grants every vote, whatever the candidate's log and the current leader.
    VoteForStaleLogs,
    /// The API server binds a pod without the condition that nobody changed it since it was found unbound.
    ForgetBindingPrecondition,
    /// The API server leaves the fence of a leader's write out of the store transaction.
    IgnoreFencingToken,
    /// The API server's watch cache misses an event now and then.
    DropCacheEvent,
    /// The API server charges a quota without the condition that nobody has charged it since it was read.
    ShareQuota,
    /// Evictions take nothing from the disruption budget that allowed them.
    ForgetDisruption,
    /// The API server answers consistent reads out of its cache without bringing it up to the store first.
    StaleCacheRead,
    /// A new leader of the controllers counts a node's grace period from its last heartbeat, not from the start of the term.
    SkipNodeGraceReset,
    /// The node lifecycle controller taints all unreachable nodes at once, whatever `--node-eviction-rate` says.
    IgnoreEvictionRate,
}

impl Failpoint {
    /// The failpoints of release 0.1.0.
    #[deprecated(note = "lacks newer failpoints; use `LIST`")]
    pub const ALL: [Self; 14] = *Self::LIST.first_chunk().expect("failpoints are only added");

    /// Every failpoint. New ones go last.
    pub const LIST: &[Self] = &[
        Self::SkipFsync,
        Self::AcknowledgeBeforeQuorum,
        Self::StaleRead,
        Self::DropWatchEvent,
        Self::ForgetLease,
        Self::IgnoreFence,
        Self::ReuseRevision,
        Self::VoteForStaleLogs,
        Self::ForgetBindingPrecondition,
        Self::IgnoreFencingToken,
        Self::DropCacheEvent,
        Self::ShareQuota,
        Self::ForgetDisruption,
        Self::StaleCacheRead,
        Self::SkipNodeGraceReset,
        Self::IgnoreEvictionRate,
    ];

    /// What it is called on command lines.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::SkipFsync => "skip-fsync",
            Self::AcknowledgeBeforeQuorum => "acknowledge-before-quorum",
            Self::StaleRead => "stale-read",
            Self::DropWatchEvent => "drop-watch-event",
            Self::ForgetLease => "forget-lease",
            Self::IgnoreFence => "ignore-fence",
            Self::ReuseRevision => "reuse-revision",
            Self::VoteForStaleLogs => "vote-for-stale-logs",
            Self::ForgetBindingPrecondition => "forget-binding-precondition",
            Self::IgnoreFencingToken => "ignore-fencing-token",
            Self::DropCacheEvent => "drop-cache-event",
            Self::ShareQuota => "share-quota",
            Self::ForgetDisruption => "forget-disruption",
            Self::StaleCacheRead => "stale-cache-read",
            Self::SkipNodeGraceReset => "skip-node-grace-reset",
            Self::IgnoreEvictionRate => "ignore-eviction-rate",
        }
    }

    /// The failpoint of that name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::LIST.iter().copied().find(|bug| bug.name() == name)
    }
}

#[cfg(test)]
mod tests {
    use super::Failpoint;

    #[test]
    fn names_are_unique() {
        for &bug in Failpoint::LIST {
            assert_eq!(Failpoint::named(bug.name()), Some(bug));
        }
    }
}
