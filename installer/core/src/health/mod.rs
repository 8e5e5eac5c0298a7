//! The one list of what must work in a cluster (ADR 195).
//!
//! Each [`Check`] is an entry of the list. [`advice`](crate::advice), [`node_health`](crate::node_health),
//! [`extensions`](crate::extensions) and the modules here turn evidence into [`Finding`]s, and [`Health`] orders those by cause.
//! `xebec status`, the dashboard and the metrics show it, and a [`Comparison`] judges a change by it.
//!
//! A finding needs evidence of a failure. A master or node of an earlier release, which publishes none, causes no finding.

pub mod aging;
mod check;
mod comparison;
mod failed_calls;
pub(crate) mod finding;
pub mod journal;
mod list;
pub mod namespaces;
pub mod network;
mod objects;
pub mod pod_starts;
mod record;
pub mod recovery_point;
pub mod scheduling;
pub mod servers;
pub mod space;
pub mod workloads;

pub use check::Check;
pub use comparison::{Comparison, Verdict, WORSE_MAX};
pub use finding::{Finding, LINES_MAX, Severity};
pub use list::{Health, State};
pub use record::Record;
