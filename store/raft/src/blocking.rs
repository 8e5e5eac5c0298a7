//! Runs blocking work, deterministically in the simulator.

use std::{
    thread,
    time::{Duration, Instant},
};

use tokio::{
    runtime::{Handle, RuntimeFlavor},
    task::{self, JoinError},
};

/// Runs work that may block on the disk on a blocking thread. On a current-thread runtime, as in the simulator, it runs
/// inline so that a seed replays exactly.
///
/// # Errors
/// If the work panicked or the runtime is shutting down.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, JoinError> {
    if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
        return Ok(work());
    }
    task::spawn_blocking(work).await
}

/// Returns a callback that long-running work calls periodically to yield its core. After `patience` it stops yielding,
/// so that the work also finishes on a saturated machine.
///
/// A write wakes several threads in turn, and with few cores each would wait for the long work. A low-priority thread
/// is no alternative: it could be descheduled while holding a RocksDB lock, and would starve under load.
pub fn periodic_yield(patience: Duration) -> impl FnMut() {
    // Real time, even in the simulator: it affects only thread scheduling, which is not observable there.
    let begun = Instant::now();
    move || {
        if begun.elapsed() < patience {
            thread::yield_now();
        }
    }
}

/// Like [`blocking`], without waiting for the result. Also works outside a runtime.
pub(crate) fn detached(work: impl FnOnce() + Send + 'static) {
    match Handle::try_current() {
        Ok(handle) if handle.runtime_flavor() != RuntimeFlavor::CurrentThread => drop(handle.spawn_blocking(work)),
        _ => work(),
    }
}
