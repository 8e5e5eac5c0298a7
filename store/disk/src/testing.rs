//! Shared helpers for the crate's unit tests.

use xebec_store_core::{Command, LogPosition, apply_all};

use crate::Keyspace;

/// Applies and commits commands as the next log entry.
pub(crate) fn commit(keyspace: &Keyspace, commands: &[Command]) {
    let view = keyspace.view();
    let applied = apply_all(&*view, commands).unwrap();
    let index = view.position().map_or(1, |position| position.index + 1);
    keyspace.commit(LogPosition { term: 1, node: 0, index }, None, &applied).unwrap();
}
