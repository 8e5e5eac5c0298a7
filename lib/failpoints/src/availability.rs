//! Bugs that cost availability and no data.

use std::sync::OnceLock;

/// An injected bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AvailabilityBug {
    /// A member drops the response to a vote or a heartbeat that takes more than a quarter of the election timeout.
    ShortPeerDeadlines,
    /// A leader without a quorum keeps the followers that it still reaches from voting.
    LeaderBlocksVotes,
    /// A leader stays for as long as its heartbeats arrive, even if it commits nothing.
    LeaderCommitsNothing,
}

static ENABLED: OnceLock<AvailabilityBug> = OnceLock::new();

impl AvailabilityBug {
    pub const ALL: [Self; 3] = [Self::ShortPeerDeadlines, Self::LeaderBlocksVotes, Self::LeaderCommitsNothing];

    /// What it is called on command lines.
    pub const fn name(self) -> &'static str {
        match self {
            Self::ShortPeerDeadlines => "short-peer-deadlines",
            Self::LeaderBlocksVotes => "leader-blocks-votes",
            Self::LeaderCommitsNothing => "leader-commits-nothing",
        }
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|bug| bug.name() == name)
    }

    /// Enables the bug, if the build has failpoints. Only the first call counts.
    pub fn enable(self) {
        ENABLED.get_or_init(|| self);
    }

    /// Constantly false in a build without failpoints.
    #[inline]
    pub fn is_enabled(self) -> bool {
        crate::ARE_COMPILED_IN && ENABLED.get() == Some(&self)
    }
}

/// Enables the failpoint or the bug of this name; `false` if there is none.
#[cfg(feature = "failpoints")]
#[must_use]
pub fn enable_named(name: &str) -> bool {
    let enabled = crate::Failpoint::named(name).map(crate::enable);
    let enabled = enabled.or_else(|| AvailabilityBug::named(name).map(AvailabilityBug::enable));
    enabled.or_else(|| (name == crate::journal::DROPS_CHANGE).then(crate::journal::enable)).is_some()
}
