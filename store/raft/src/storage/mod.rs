//! The data directory: Raft log, disk reserve, restore and offline check.

pub(crate) mod check;
pub(crate) mod delete_scheduler;
pub(crate) mod disk_space;
pub(crate) mod env;
pub(crate) mod log_dir;
pub(crate) mod log_end;
pub(crate) mod log_store;
pub(crate) mod permissions;
pub(crate) mod reserve;
pub(crate) mod restore;
