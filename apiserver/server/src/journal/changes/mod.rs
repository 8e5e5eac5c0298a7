//! Reads the history: a page of changes, and an object as it was.
//!
//! A request is computed on a reader's thread, in passes over the index. Values are decoded only for the changes that it may
//! list and for their relatives. Each pass has a limit of work, and a page that reaches its own ends with a continue token.

mod describe;
mod object;
mod page;
mod source;
mod trace;
mod viewer;

pub use object::object;
pub use page::list;
