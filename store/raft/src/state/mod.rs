//! The replicated state machine and the state that follows it: watch feed, lessor, snapshots.

pub(crate) mod feed;
pub(crate) mod lessor;
pub(crate) mod machine;
pub(crate) mod snapshot;
