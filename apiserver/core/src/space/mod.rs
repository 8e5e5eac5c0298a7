//! Which namespace fills the store, and what one API server does about it (ADR 196).
//!
//! Objects fill the store and the masters' memory, and history fills the store. Each has its own rule, so that no namespace is
//! refused for what another does:
//!
//! - When the objects alone take too much, the largest namespaces may not grow.
//! - When the store fills, history is compacted early, and a namespace may write only a part of the free space in a few seconds.
//!   A server limits only the writes that it serves, so it needs to know no other's.
//!
//! Before that, nothing is refused.

mod ledger;
mod report;
mod write;

pub use ledger::{Ledger, RECENT_PERIOD, StoreUsage};
pub use report::{NamespaceUsage, Report, Shortage};
pub use write::{Size, Write, charged_namespace};
