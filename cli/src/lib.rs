//! `xebec`: every component of the cluster in one program. A library, so that `examples/mutable.rs` is the same program with a
//! bug in it.

#![forbid(unsafe_code)]

mod closed_stdout;
mod command;
mod envtest;
mod flag_reference;
mod installed;
mod log;
mod master;
mod package;
mod shared_flags;

pub use command::main;
