//! The journal of changes: its own page, and its cards on the pages of objects.

mod cards;
mod rows;
mod timeline;

pub use cards::{before_failure, deletion, of_object};
pub use timeline::page;
