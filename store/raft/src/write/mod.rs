//! Proposal batching and submission.

pub(crate) mod proposer;
pub(crate) mod queue;
