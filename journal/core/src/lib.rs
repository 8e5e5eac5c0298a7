//! The journal of changes, without input or output: what is recorded, the format of its blocks, which revisions a journal
//! covers, and the documents of its API. docs/undo.md describes the feature, and ADR 0201 the design.

#![forbid(unsafe_code)]

mod attribution;
mod authors;
mod block;
mod causes;
mod coverage;
mod difference;
pub mod documents;
mod facts;
mod folding;
mod keys;
mod payload;
mod purge;
mod record;
mod redaction;
mod selection;
#[cfg(test)]
mod testing;
pub mod text;
mod time;
pub mod undo;
mod wire;

pub use attribution::{Attribution, Author};
pub use authors::{is_control_plane, is_person};
pub use block::{Block, BlockHeader, TooLarge};
pub use causes::{Causes, EDIT_WINDOW, Root, may_cause, relatives, undo_of};
pub use coverage::{Bounds, Coverage, Gap, GapCause, Span};
pub use difference::{Scope, differences, get};
pub use facts::{Facts, may_delete};
pub use folding::{Tally, is_routine_status};
pub use keys::{ATTRIBUTION_KEY, Keys, PURGE_KEY, StoreChange};
pub use purge::Purges;
pub use record::{Action, Entry, Record, Values};
pub use redaction::{HIDDEN, redact_differences, redact_object};
pub use selection::{ObjectRef, QueryError, Selection};
pub use time::{TimeError, parse_time};
pub use wire::FormatError;
