//! A cluster in use, for the judges of [diagnosis](super::diagnosis) and of [settings](super::settings): the installed masters,
//! [nodes] with containers, some [workloads], and [clients] that say whether all of it works.
//!
//! The clients do what users do, through the API and from inside [pods]. They know nothing of how the product judges its health.

mod api;
mod clients;
mod nodes;
mod observed;
mod pods;
pub(super) mod workloads;

pub(super) use api::Api;
pub(super) use nodes::Nodes;
pub(super) use observed::Testbed;
