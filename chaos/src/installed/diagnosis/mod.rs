//! `xebec chaos --installed --diagnosis`: when clients are harmed, `xebec status` names the culprit first, and its advice helps
//! (`docs/testing/diagnosis.md`).
//!
//! The [runner] [injects](injection) one of the [faults] at a time, waits for lasting harm, and has the [operator] carry out the
//! advice. The verdicts are [pure](xebec_chaos_core::diagnosis). With `--healthy`, nothing is broken and nothing may be found.

mod certificates;
mod faults;
mod healthy;
mod incidents;
mod injection;
mod objects;
mod operator;
mod runner;

pub(super) use faults::Fault;
pub(super) use healthy::run as healthy;
pub(super) use runner::{configure, run};
