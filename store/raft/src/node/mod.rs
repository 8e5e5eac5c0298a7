//! The running Raft node, on which reads, writes, leases and membership build.

pub(crate) mod leader_contact;
pub(crate) mod leader_watch;
pub(crate) mod raft_node;
pub(crate) mod retry;
pub(crate) mod timeout_cause;
