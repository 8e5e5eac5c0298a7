//! Where blocking work runs.

use std::{
    thread,
    time::{Duration, Instant},
};

use tokio::{
    runtime::{Handle, RuntimeFlavor},
    task::{self, JoinError},
};

/// Runs work that may wait for the disk where it holds up nobody. A runtime of one thread, as the simulator gives each
/// member, has no such place: there it runs at once, so that a seed replays exactly.
///
/// # Errors
/// If the work panicked, or the runtime shuts down.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, JoinError> {
    if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
        return Ok(work());
    }
    task::spawn_blocking(work).await
}

/// What long work calls now and then to let other threads have its core, for `patience` from now. After that it does nothing: the work must
/// end also where no core is ever free.
///
/// A write wakes threads many times on its way, and where cores are few, each would wait for the work's end. A thread of low priority would not
/// do: it could be put aside for long while it holds one of RocksDB's locks, and under load it would never finish.
pub fn periodic_yield(patience: Duration) -> impl FnMut() {
    // The machine's time, also in a simulation: it decides who runs first, and nothing that can be observed there.
    let begun = Instant::now();
    move || {
        if begun.elapsed() < patience {
            thread::yield_now();
        }
    }
}

/// As [`blocking`], for work that nobody waits for: also where there is no runtime.
pub(crate) fn detached(work: impl FnOnce() + Send + 'static) {
    match Handle::try_current() {
        Ok(handle) if handle.runtime_flavor() != RuntimeFlavor::CurrentThread => drop(handle.spawn_blocking(work)),
        _ => work(),
    }
}
