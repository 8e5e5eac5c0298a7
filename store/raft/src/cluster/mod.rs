//! Cluster identity and membership as data, and the rules for changing it. No networking.

pub(crate) mod exit_signal;
pub(crate) mod identity;
pub(crate) mod members;
pub(crate) mod metadata_file;
pub(crate) mod quorum;
pub(crate) mod reconfiguration;
pub(crate) mod replaced_history;
