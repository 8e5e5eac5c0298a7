//! Shows the log's writer the simulated duration of its syncs, and none of the host's time.
//!
//! The writer times its syncs with `std::time::Instant`, and members derive timeouts from the result. A simulator that was
//! descheduled during a sync would therefore not replay. As in [`crate::entropy`], a symbol in the executable overrides libc's.
//! The clock runs at all other times, since RocksDB waits for real threads.

use std::{cell::Cell, time::Duration};

use libc::{CLOCK_MONOTONIC, c_int, clockid_t, timespec};

thread_local! {
    static FROZEN_AT: Cell<Option<timespec>> = const { Cell::new(None) };
}

/// Runs `work` with this thread's monotonic clock stopped.
pub(crate) fn frozen<T>(work: impl FnOnce() -> T) -> T {
    let mut now = timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `now` is writable.
    let status = unsafe { clock_gettime(CLOCK_MONOTONIC, &raw mut now) };
    assert_eq!(status, 0, "the host has no monotonic clock");

    let before = FROZEN_AT.replace(Some(now));
    let result = work();
    FROZEN_AT.set(before);
    result
}

/// Moves the stopped clock on. Does nothing outside of [`frozen`].
pub(crate) fn skip(time: Duration) {
    let Some(at) = FROZEN_AT.get() else { return };
    let later = Duration::new(at.tv_sec as u64, at.tv_nsec as u32) + time;
    FROZEN_AT.set(Some(timespec { tv_sec: later.as_secs() as i64, tv_nsec: i64::from(later.subsec_nanos()) }));
}

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
    let (CLOCK_MONOTONIC, Some(frozen_at)) = (clock, FROZEN_AT.get()) else {
        // SAFETY: the system call has the contract of the function.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) } as c_int;
    };

    // SAFETY: the caller passes a writable timespec.
    unsafe { time.write(frozen_at) };
    0
}
