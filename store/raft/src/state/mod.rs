//! The replicated state machine and the state that follows it: watch feed, lessor, snapshots.

pub(crate) mod feed;
pub(crate) mod lessor;
pub(crate) mod machine;
mod parked_watchers;
pub(crate) mod snapshot;
