//! `xebec chaos --installed --settings`: no value of a setting that `xebec config apply` is given leaves clients without service
//! (`docs/testing/settings.md`).
//!
//! The [runner] applies one value of the [selection] at a time, and the [verdict] compares what happened with the setting's class.

mod runner;
mod selection;
mod verdict;

pub(super) use runner::run;
pub(super) use selection::{chosen, listing};
