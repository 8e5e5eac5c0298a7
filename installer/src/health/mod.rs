//! Gathers the [`Evidence`] for the [list of what must work](xebec_installer_core::health), and compares that list across the steps
//! of a change. The commands and a master's maintenance share it.

mod aging;
mod api_server;
mod configuration;
pub mod control_plane;
mod evidence;
mod extensions;
mod guard;
mod masters;
mod nodes;
pub mod probe_token;
mod signing;
mod smoke_test;
mod workloads;

pub use evidence::{Evidence, examine};
pub use guard::{Guard, require_no_worse, wait_for_heartbeats};
pub use smoke_test::{examine_with_smoke_test, smoke_test_denial};
