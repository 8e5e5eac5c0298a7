//! `xebec chaos --data`: databases on local and CSI volumes keep their rows while the cluster's knowledge of them is stale or missing
//! (`docs/testing/chaos-data.md`).
//!
//! The [runner] starts the reference cluster, with a [CSI driver](driver) for [disks] that are directories of the machine. Each round
//! is one [fault](faults), after which every [database](databases) must write again. The [history] is checked as it grows.

mod api;
mod attacher;
mod databases;
mod disks;
mod driver;
mod faults;
mod history;
mod hosts;
mod runner;

pub(crate) use runner::run;
