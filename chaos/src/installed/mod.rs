//! `xebec chaos --installed`: operators' commands on three installed masters, between and during faults.
//!
//! Each round begins with a healthy cluster, runs one [operation](operations) under one [fault](faults), heals the fault, and then
//! [follows the advice](operator) of `xebec status` until that is content. A [client] writes Secrets throughout.
//!
//! With `--slow`, the same hosts are tested on [slow] hardware instead, and with `--matrix` under each [gray failure](matrix).
//! The [judges] add nodes and clients, and test what `status` says of a fault, and what `config apply` does with a harmful setting,
//! or let the cluster live through [years]. One more restores a [point in time](point_in_time).

mod client;
mod cluster;
mod diagnosis;
mod faults;
mod host;
mod judges;
mod ledger;
mod matrix;
mod operations;
mod operator;
mod point_in_time;
mod round;
mod runner;
mod schedule;
mod settings;
mod shared_state;
mod slow;
mod testbed;
mod years;

pub(crate) use judges::JudgeFlags;
pub(crate) use runner::run;
pub(crate) use slow::SlowFlags;
