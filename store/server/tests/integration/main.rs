//! Members as processes, seen by etcd's clients.

#![allow(clippy::unwrap_used, reason = "a test: clippy exempts only functions marked as such")]

mod auth;
mod beginnings;
mod catching_up;
mod checklist;
mod cluster;
mod differential;
mod front;
mod membership;
mod operate;
mod processes;
mod replaced_history;
mod watch_guarantees;
