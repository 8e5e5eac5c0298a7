//! Makes one thread's wall clock and randomness a function of a seed.
//!
//! The standard library reads both through the C library. This program defines those two functions itself, so the controllers
//! run unchanged, and the order of every `HashMap` and `select!` replays too. Tokio also mixes a counter of the process into its
//! seeds, so each run has a process of its own.

#![allow(unsafe_code)]

use std::cell::{Cell, RefCell};

use anyhow::{Result, anyhow};
use jiff::Timestamp;
use nix::libc;
use tokio::time::Instant;
use xebec_store_rng::SeededRng;

/// Unoptimised futures are large.
const STACK_BYTES: usize = 16 << 20;

thread_local! {
    /// A reading of tokio's paused clock, and the wall time that it stands for.
    static ORIGIN: Cell<Option<(Instant, Timestamp)>> = const { Cell::new(None) };
    static RANDOM: RefCell<Option<SeededRng>> = const { RefCell::new(None) };
}

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> libc::c_int {
    let (libc::CLOCK_REALTIME, Some((instant, wall))) = (clock, ORIGIN.get()) else {
        // SAFETY: the system call has the contract of the function.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) } as libc::c_int;
    };

    let now = wall + instant.elapsed();
    // SAFETY: the caller passes a writable timespec.
    unsafe { time.write(libc::timespec { tv_sec: now.as_second(), tv_nsec: now.subsec_nanosecond().into() }) };
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, flags: libc::c_uint) -> isize {
    RANDOM.with_borrow_mut(|random| {
        let Some(random) = random else {
            // SAFETY: the system call has the contract of the function.
            return unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) } as isize;
        };

        for offset in 0..length {
            // SAFETY: the caller passes `length` writable bytes.
            unsafe { buffer.add(offset).write(random.next() as u8) };
        }
        length.cast_signed()
    })
}

/// Runs `work` in a new thread, whose clock starts at `start` and jumps ahead whenever every task waits.
pub fn run<T: Send>(seed: u64, start: Timestamp, work: impl AsyncFnOnce() -> Result<T> + Send) -> Result<T> {
    let simulate = move || {
        RANDOM.set(Some(SeededRng::new(seed)));
        fastrand::seed(seed);

        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build()?;
        runtime.block_on(async {
            ORIGIN.set(Some((Instant::now(), start)));
            work().await
        })
    };

    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, simulate)?;
        thread.join().map_err(|_| anyhow!("the simulation panicked"))?
    })
}
