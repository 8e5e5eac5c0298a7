//! An API server in memory.
//!
//! Defaults, validation, admission and deletion are the real ones of `xebec-apiserver-core`. Generated names and UIDs count up,
//! so that two sides that decide alike store equal objects.

mod discovery;
pub mod http;
mod metrics;
mod refusals;
mod store;
pub mod watch;
mod writes;

pub use refusals::{Refusal, Refusals, RefusedWrites};
pub use store::{Clock, EPOCH, Kind, Store, Write, kind};
pub use writes::Writer;

/// The server. Clones share it.
pub type Api = std::sync::Arc<parking_lot::Mutex<Store>>;
