//! The journal of changes in a directory of segment files. All calls block, and a hung disk makes them hang.
//!
//! One [`Writer`] owns the directory. A [`Reader`] sees the journal as it was when the reader was made, while the writer goes on;
//! a [`Follower`] makes readers in another process. Damage is never an error: it becomes a gap that names its segment.

#![forbid(unsafe_code)]

mod catalog;
mod error;
mod follower;
mod reader;
mod retention;
mod segment;
#[cfg(test)]
mod tests;
mod writer;

pub use error::Error;
pub use follower::Follower;
pub use reader::{Direction, Reader};
pub use retention::Limits;
pub use writer::Writer;
