//! Bulk requests: writes that are ready at the same time share one HTTP request (ADR 0130).

mod pool;
pub mod wire;
pub mod write;

pub(crate) use pool::{Pool, ResponseBody};
pub(crate) use write::send;
pub use write::{write, write_undecoded};
