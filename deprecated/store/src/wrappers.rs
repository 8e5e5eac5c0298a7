//! Former names of this crate's exported items.

use std::io;

use live::{BackgroundTaskFlags, EtcdCompatFlags};

/// Former name of [`EtcdCompatFlags`].
#[deprecated(note = "renamed to `EtcdCompatFlags`")]
pub type Elsewhere = EtcdCompatFlags;

/// Former name of [`BackgroundTaskFlags`].
#[deprecated(note = "renamed to `BackgroundTaskFlags`")]
pub type UpkeepFlags = BackgroundTaskFlags;

/// Former name of [`reexec`](live::reexec).
#[deprecated(note = "renamed to `reexec`")]
pub fn start_anew() -> io::Error {
    live::reexec()
}
