//! Comparisons of no bytes do not reach the C library (ADR 0025). `build.rs` has the linker send all calls here.
//!
//! With AVX-512, glibc loads from both pointers under a mask, even for a length of 0. An empty Rust string points to unmapped
//! memory, where that load takes thirty times as long. The core API group and the namespace of a Node are such strings.

use std::ffi::{c_int, c_void};

unsafe extern "C" {
    /// The linker's name for the C library's `memcmp`.
    fn __real_memcmp(left: *const c_void, right: *const c_void, length: usize) -> c_int;
}

/// What `cmp` of two byte strings calls.
///
/// # Safety
/// As for `memcmp`: both pointers are valid for `length` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_memcmp(left: *const c_void, right: *const c_void, length: usize) -> c_int {
    if length == 0 {
        return 0;
    }
    // SAFETY: the caller's promise is the one that it needs.
    unsafe { __real_memcmp(left, right, length) }
}

/// What `==` calls.
///
/// # Safety
/// As for [`__wrap_memcmp`].
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_bcmp(left: *const c_void, right: *const c_void, length: usize) -> c_int {
    // SAFETY: the caller's promise is the one that it needs.
    unsafe { __wrap_memcmp(left, right, length) }
}
