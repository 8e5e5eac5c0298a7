//! The journal of changes, without input or output: what is recorded, the format of its blocks, which revisions a journal
//! covers, and the documents of its API. docs/undo.md describes the feature, and ADR 0201 the design.

#![forbid(unsafe_code)]

mod attribution;
mod block;
mod coverage;
pub mod documents;
mod keys;
mod payload;
mod purge;
mod record;
mod selection;
mod time;
mod wire;

pub use attribution::{Attribution, Author};
pub use block::{Block, BlockHeader, TooLarge};
pub use coverage::{Bounds, Coverage, Gap, GapCause, Span};
pub use keys::{ATTRIBUTION_KEY, Keys, PURGE_KEY, StoreChange};
pub use purge::Purges;
pub use record::{Action, Entry, Record, Values};
pub use selection::{ObjectRef, QueryError, Selection};
pub use time::{TimeError, parse_time};
pub use wire::FormatError;
