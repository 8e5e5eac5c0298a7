//! Linearizable reads.

pub(crate) mod queue;
pub(crate) mod read_index;
