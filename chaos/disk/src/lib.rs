//! A simulated disk: a FUSE file system for a member's data directory. Reads see every write, but only synced data survives
//! [`Disk::power_loss`]. It can also be slow, full, or fail to sync.
//!
//! [`Names::Strict`] is the strictest reading of POSIX: `fsync` of a file persists its bytes and length only; a directory
//! entry is persisted by `fsync` of its directory; a rename across directories is persisted atomically with the first of
//! them. Permissions and times always persist. Real file systems guarantee more, so a program that survives here survives
//! there.

#![forbid(unsafe_code)]

mod conditions;
mod content;
mod disk;
mod filesystem;
mod state;
mod tree;

pub use conditions::Conditions;
pub use disk::{Disk, Loss, Names, sweep};
