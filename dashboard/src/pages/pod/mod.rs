//! What only a pod's page has.

mod console;
mod containers;
mod pending;

pub use console::{logs, terminal};
pub use containers::summary;
