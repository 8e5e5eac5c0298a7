//! The plan of an undo. It follows from the journal and the live objects alone, so an undo that is run again does what is left.
//!
//! 1. A [`Selector`] takes the changes in order, and finds those to undo, with the deletions that they caused.
//! 2. [`decide`] compares the [`History`] of each such object with the live one.
//! 3. [`Plan::of`] orders the writes, and drops those that lack a namespace, a CRD or an owner.
//!
//! The server decides again for each object right before its write, and commits by compare-and-set.

mod decision;
mod dependents;
mod digest;
mod history;
mod kinds;
mod merge;
mod order;
mod outline;
mod plan;
mod selector;
#[cfg(test)]
mod tests;

pub use decision::{Decision, Live, Terms, Write, decide};
pub use digest::Digest;
pub use history::{Change, Effect, History, Role};
pub use kinds::{bind_again, is_container, rename_owners};
pub use outline::{Need, Outline, Relation};
pub use plan::{Plan, PlannedStep};
pub use selector::{Selector, may_concern};
