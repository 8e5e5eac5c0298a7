//! `xebec chaos --installed --slow`: three installed masters with default settings must start and serve on slow hardware
//! (`docs/testing/slow-hardware.md`).
//!
//! The [runner] installs the masters and applies the [conditions]. [Clients](clients) write through the virtual IP and roll a
//! Deployment, while [observers] follow the leaders and read the [statuses].
//! The [verdict] is a pure function of what they have [recorded](record).

mod clients;
mod conditions;
mod flags;
mod observers;
mod record;
mod runner;
mod statuses;
mod verdict;

pub(crate) use flags::SlowFlags;
pub(super) use runner::run;
