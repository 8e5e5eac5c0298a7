//! Backups (`docs/backup-restore.md`): the [`archive`], the [`directory`] and the [`bucket`] that hold it, taking one, and the
//! [`journal`] that continues it.

pub mod archive;
pub mod bucket;
pub mod destinations;
pub mod directory;
mod doomed_claims;
#[cfg(test)]
pub mod fake_s3;
pub mod journal;
pub mod missing_keys;
pub mod retention;
pub mod revocations;
mod snapshot;
mod space;
mod take;
pub mod volumes;

pub use take::{Kind, take, take_now, take_unless_test_copy};
