//! A bug in the journal of changes.

use std::sync::atomic::{AtomicBool, Ordering};

/// The recorder leaves out some changes, and reports no gap.
pub const DROPS_CHANGE: &str = "journal-drops-change";

/// One revision in this many is dropped. All servers drop the same ones.
const DROPPED_ONE_IN: i64 = 7;

static IS_ENABLED: AtomicBool = AtomicBool::new(false);

/// Enables [`DROPS_CHANGE`], if the build has failpoints.
pub fn enable() {
    IS_ENABLED.store(true, Ordering::Relaxed);
}

/// Whether the recorder drops the changes of this revision; constantly false in a build without failpoints.
#[inline]
pub fn drops_change(revision: i64) -> bool {
    crate::ARE_COMPILED_IN && IS_ENABLED.load(Ordering::Relaxed) && revision % DROPPED_ONE_IN == 0
}
