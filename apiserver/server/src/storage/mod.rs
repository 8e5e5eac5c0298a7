//! The write pipeline, the same for every kind: admission, validation, and one compare-and-set transaction.

pub mod commit;
mod delete;
mod quota;
mod update;

pub use delete::{Deleted, delete_object};
pub use update::{ObjectUpdater, Written, create_object, update_object};
