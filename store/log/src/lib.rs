//! The on-disk Raft log: sequential segment files.
//!
//! A log is a directory. `state` holds the vote and the purge point, and is replaced atomically; each `*.seg` file
//! holds consecutive entries. One thread writes, with group commit: entries appended during an fsync share the next
//! write and fsync. [`Log::append`] returns as soon as the entries are readable and reports the flush later.
//!
//! A general-purpose engine (RocksDB, bbolt) would write every entry twice and compact data that is deleted in order
//! anyway.
//!
//! Invariant: an entry whose callback reported success is found by every later [`Log::open`], or the open fails and
//! names the file and the offset.

#![forbid(unsafe_code)]

mod commit_hint;
mod direct;
mod durations;
mod entry;
mod error;
mod files;
mod log;
mod queue;
mod record;
mod segment;
mod state_file;
mod writer;

pub use durations::{DurationCounts, Durations};
pub use entry::LogEntry;
pub use error::LogError;
pub use files::{
    File, Files, LocalFiles, Lock, PRIVATE_DIR_MODE, Work, create_private, create_private_dirs, make_dirs,
};
pub use log::{Log, LogOptions};
