//! `xebec chaos --matrix`: each gray failure of one host, on Xebec's store beside etcd (`docs/testing/gray-failures.md`).
//!
//! A [cell] is a [fault](faults) of the leader or of a follower, in a [store] of three or five members. [Clients](clients) send
//! requests on a schedule, and `xebec_chaos_core::matrix` judges them. The [runner] repeats a failing cell, and prints the [report].
//! With `--installed`, the same faults strike the holder of the virtual IP.

pub(crate) mod cell;
pub(crate) mod clients;
mod etcd_results;
pub(crate) mod faults;
mod flags;
pub(crate) mod report;
mod runner;
mod store;

pub(crate) use flags::MatrixFlags;
pub(crate) use runner::run;
pub(crate) use store::leader;
