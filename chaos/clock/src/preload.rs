//! The preload library: replaces libc's time functions. The wall clock comes from the host's file, all others from the
//! kernel.
//!
//! The caller may be an allocator that is initializing, so nothing here allocates, locks or looks up symbols. Timed waits on
//! the wall clock follow the host's clock too, as they would if the kernel's clock were set.

#![cfg_attr(not(clippy), no_std)]

use core::{
    ffi::{CStr, c_char, c_int, c_long, c_void},
    ptr,
    sync::atomic::{AtomicPtr, Ordering},
};

#[path = "face.rs"]
mod face;

use face::Face;

/// As in `clock.rs`.
const VARIABLE: &CStr = c"XEBEC_CLOCK";

const SECOND: i64 = 1_000_000_000;
/// Nanoseconds after which a timed wait checks whether the clock was set.
const LOOK: i64 = SECOND / 10;
/// Nanoseconds since 1970 that no wall clock is behind, and no monotonic one beyond: the year 2000, or 30 years of uptime.
const OLDEST: i64 = 946_684_800 * SECOND;

// Linux `include/uapi/linux/time.h`.
const CLOCK_REALTIME: c_int = 0;
const CLOCK_MONOTONIC: c_int = 1;
const CLOCK_REALTIME_COARSE: c_int = 5;
const TIMER_ABSTIME: c_int = 1;
// C11: what `timespec_get` is asked for, the only one that it must know.
const TIME_UTC: c_int = 1;

// Linux `include/uapi/asm-generic/unistd.h` and `arch/x86/entry/syscalls/syscall_64.tbl`.
#[cfg(target_arch = "x86_64")]
const SYS_CLOCK_GETTIME: c_long = 228;
#[cfg(target_arch = "x86_64")]
const SYS_CLOCK_NANOSLEEP: c_long = 230;
#[cfg(not(target_arch = "x86_64"))]
const SYS_CLOCK_GETTIME: c_long = 113;
#[cfg(not(target_arch = "x86_64"))]
const SYS_CLOCK_NANOSLEEP: c_long = 115;

// glibc on Linux, 64 bits.
const O_RDWR: c_int = 2;
const O_CLOEXEC: c_int = 0o2_000_000;
const SEEK_END: c_int = 2;
const PROT_READ_WRITE: c_int = 3;
const MAP_SHARED: c_int = 1;
const ETIMEDOUT: c_int = 110;

#[link(name = "c")]
unsafe extern "C" {
    fn syscall(number: c_long, ...) -> c_long;
    fn getenv(name: *const c_char) -> *const c_char;
    fn open(path: *const c_char, flags: c_int, ...) -> c_int;
    fn lseek(file: c_int, offset: i64, whence: c_int) -> i64;
    fn mmap(at: *mut c_void, length: usize, protection: c_int, flags: c_int, file: c_int, offset: i64) -> *mut c_void;
    fn close(file: c_int) -> c_int;
    fn write(file: c_int, bytes: *const c_void, count: usize) -> isize;
    fn _exit(status: c_int) -> !;
    fn __errno_location() -> *mut c_int;
    fn pthread_cond_clockwait(
        condition: *mut c_void,
        mutex: *mut c_void,
        clock: c_int,
        until: *const Timespec,
    ) -> c_int;
}

#[repr(C)]
#[derive(Clone, Copy)]
pub struct Timespec {
    seconds: i64,
    nanos: i64,
}

#[repr(C)]
pub struct Timeval {
    seconds: i64,
    micros: i64,
}

#[repr(C)]
pub struct Timezone {
    minutes_west: c_int,
    summer_time: c_int,
}

impl Timespec {
    fn new(nanos: i64) -> Self {
        Self { seconds: nanos.div_euclid(SECOND), nanos: nanos.rem_euclid(SECOND) }
    }

    fn nanos(self) -> i64 {
        self.seconds.saturating_mul(SECOND).saturating_add(self.nanos)
    }
}

/// The host's clock; null for the machine's own, also while the process is loaded.
static FACE: AtomicPtr<Face> = AtomicPtr::new(ptr::null_mut());

/// libc calls it before anything of the program.
#[used]
#[unsafe(link_section = ".init_array")]
static BEGIN: extern "C" fn() = begin;

extern "C" fn begin() {
    // SAFETY: libc has begun before its users do; the name ends in a zero.
    let path = unsafe { getenv(VARIABLE.as_ptr()) };
    if path.is_null() {
        return;
    }

    // SAFETY: `path` is a string of the environment.
    match unsafe { map(path) } {
        Some(face) => {
            // SAFETY: it is mapped as long as the process lives.
            unsafe { &*face }.followed.store(1, Ordering::Relaxed);
            FACE.store(face, Ordering::Release);
        }
        None => give_up(),
    }
}

/// The file in memory.
///
/// # Safety
/// `path` is a string that ends in a zero.
unsafe fn map(path: *const c_char) -> Option<*mut Face> {
    // SAFETY: plain system calls; what is mapped is as long as a face, and made of integers, which all bytes are.
    unsafe {
        let file = open(path, O_RDWR | O_CLOEXEC);
        if file < 0 {
            return None;
        }
        let is_whole = lseek(file, 0, SEEK_END) >= size_of::<Face>() as i64;
        let face = mmap(ptr::null_mut(), size_of::<Face>(), PROT_READ_WRITE, MAP_SHARED, file, 0);
        close(file);
        (is_whole && face.addr() != usize::MAX).then_some(face.cast())
    }
}

/// Nothing here panics; a library without std has to say what would happen.
#[cfg(not(clippy))]
#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    give_up()
}

/// Aborts: continuing with the true time would make a clock fault pass unnoticed.
fn give_up() -> ! {
    let words = b"the host's clock, the file that XEBEC_CLOCK names, cannot be read\n";
    // SAFETY: plain system calls.
    unsafe {
        write(2, words.as_ptr().cast(), words.len());
        _exit(127)
    }
}

/// A clock of the kernel's; what the caller gets if there is no such clock.
fn kernel(clock: c_int) -> Result<Timespec, c_int> {
    let mut time = Timespec::new(0);
    // SAFETY: the kernel writes a time to where there is one.
    match unsafe { syscall(SYS_CLOCK_GETTIME, clock, &raw mut time) } {
        0 => Ok(time),
        failed => Err(failed as c_int),
    }
}

/// The host's wall clock, in nanoseconds since 1970.
fn wall() -> i64 {
    let now = kernel(CLOCK_REALTIME).map_or(0, Timespec::nanos);
    // SAFETY: null, or mapped as long as the process lives.
    unsafe { FACE.load(Ordering::Acquire).as_ref() }.map_or(now, |face| face.show(now))
}

fn monotonic() -> i64 {
    kernel(CLOCK_MONOTONIC).map_or(0, Timespec::nanos)
}

fn is_wall(clock: c_int) -> bool {
    clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE
}

/// # Safety
/// As `clock_gettime(2)`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_gettime(clock: c_int, time: *mut Timespec) -> c_int {
    let told = if is_wall(clock) { Ok(Timespec::new(wall())) } else { kernel(clock) };
    match told {
        Ok(now) => {
            // SAFETY: the caller's promise.
            unsafe { time.write(now) };
            0
        }
        Err(failed) => failed,
    }
}

/// # Safety
/// As `gettimeofday(2)`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn gettimeofday(time: *mut Timeval, zone: *mut Timezone) -> c_int {
    let now = Timespec::new(wall());
    // SAFETY: the caller's promise; either may be null.
    unsafe {
        if !time.is_null() {
            time.write(Timeval { seconds: now.seconds, micros: now.nanos / 1_000 });
        }
        if !zone.is_null() {
            zone.write(Timezone { minutes_west: 0, summer_time: 0 });
        }
    }
    0
}

/// # Safety
/// As `time(2)`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn time(place: *mut i64) -> i64 {
    let now = Timespec::new(wall()).seconds;
    if !place.is_null() {
        // SAFETY: the caller's promise.
        unsafe { place.write(now) };
    }
    now
}

/// # Safety
/// As `timespec_get(3)`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn timespec_get(time: *mut Timespec, base: c_int) -> c_int {
    if base != TIME_UTC {
        return 0;
    }
    // SAFETY: the caller's promise.
    unsafe { time.write(Timespec::new(wall())) };
    base
}

/// # Safety
/// As `clock_nanosleep(2)`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_nanosleep(
    clock: c_int,
    flags: c_int,
    request: *const Timespec,
    remaining: *mut Timespec,
) -> c_int {
    let sleep = |clock: c_int, flags: c_int, request: *const Timespec, remaining: *mut Timespec| {
        // SAFETY: the caller's promise; it gives the error back, not in `errno`.
        unsafe {
            match syscall(SYS_CLOCK_NANOSLEEP, clock, flags, request, remaining) {
                0 => 0,
                _ => *__errno_location(),
            }
        }
    };
    if !is_wall(clock) || flags & TIMER_ABSTIME == 0 {
        return sleep(clock, flags, request, remaining);
    }

    // SAFETY: the caller's promise.
    let until = unsafe { *request }.nanos();
    loop {
        let left = until.saturating_sub(wall());
        if left <= 0 {
            return 0;
        }

        let part = Timespec::new(left.min(LOOK));
        let ended = sleep(CLOCK_MONOTONIC, 0, &raw const part, ptr::null_mut());
        if ended != 0 {
            return ended;
        }
    }
}

/// # Safety
/// As `pthread_cond_timedwait(3)`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pthread_cond_timedwait(
    condition: *mut c_void,
    mutex: *mut c_void,
    until: *const Timespec,
) -> c_int {
    // SAFETY: the caller's promise, here and for what it is handed on to.
    unsafe {
        let moment = (*until).nanos();
        if moment < OLDEST {
            // The condition variable was made for the monotonic clock (`pthread_condattr_setclock`).
            return pthread_cond_clockwait(condition, mutex, CLOCK_MONOTONIC, until);
        }

        let left = moment.saturating_sub(wall()).clamp(0, LOOK);
        let part = Timespec::new(monotonic() + left);
        match pthread_cond_clockwait(condition, mutex, CLOCK_MONOTONIC, &raw const part) {
            // Reported as a spurious wakeup, which callers must handle: waiting again here could miss a signal.
            ETIMEDOUT if wall() < moment => 0,
            ended => ended,
        }
    }
}
