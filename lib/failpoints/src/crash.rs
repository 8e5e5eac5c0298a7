//! Crash points: a control loop that meets an object with one of these names fails in the way that the name says.

use std::{
    hint, process,
    sync::atomic::{AtomicBool, Ordering},
};

/// The environment variable that enables crash points in a program with failpoints.
pub const VARIABLE: &str = "XEBEC_CRASH_POINTS";

static ENABLED: AtomicBool = AtomicBool::new(false);

/// Enables the crash points of this process, if the build has failpoints.
pub fn enable() {
    ENABLED.store(true, Ordering::Relaxed);
}

/// Crashes if crash points are enabled, `name` asks for it, and the object `exists`.
///
/// # Panics
/// For the name `crash-by-panic`.
pub fn at_object(name: &str, exists: impl Fn() -> bool) {
    if !crate::ARE_COMPILED_IN || !ENABLED.load(Ordering::Relaxed) {
        return;
    }

    match name {
        "crash-by-panic" if exists() => panic!("injected panic"),
        "crash-by-abort" if exists() => process::abort(),
        "crash-by-allocation" if exists() => loop {
            hint::black_box(vec![1_u8; 1 << 20].leak());
        },
        _ => {}
    }
}
