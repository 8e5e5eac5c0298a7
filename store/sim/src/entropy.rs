//! The process's only source of randomness, so that a seed replays exactly.
//!
//! std's hash maps, tokio's `select!` and openraft's election timeouts all ultimately use libc's `getrandom`. A symbol
//! of that name in the executable overrides libc's (std links it weakly for this purpose), so simulation threads get
//! numbers from the seed and all other threads from the kernel.

use std::{cell::RefCell, ffi::c_void, hash::BuildHasher};

use xebec_store_rng::SeededRng;

thread_local! {
    static SEEDED: RefCell<Option<SeededRng>> = const { RefCell::new(None) };
}

/// Makes this thread's randomness follow from `seed`. Call it before anything on the thread has drawn any.
///
/// # Panics
/// If the linker let libc's `getrandom` win: nothing would be reproducible.
pub fn seed_this_thread(seed: u64) {
    SEEDED.with(|seeded| *seeded.borrow_mut() = Some(SeededRng::new(seed)));
    let mut expected = SeededRng::new(seed);
    let mut bytes = [0u8; 8];
    // SAFETY: the buffer is ours and as long as said.
    let filled = unsafe { getrandom(bytes.as_mut_ptr().cast(), bytes.len(), 0) };
    assert!(filled == 8 && bytes == expected.next().to_le_bytes(), "getrandom is not the simulator's");
    let before = SEEDED.with(|seeded| seeded.borrow().clone().map(|mut rng| rng.next()));
    std::hint::black_box(std::collections::hash_map::RandomState::new().hash_one(0));
    let after = SEEDED.with(|seeded| seeded.borrow().clone().map(|mut rng| rng.next()));
    assert!(before != after, "std does not draw from the simulator's getrandom, or had drawn before");
}

/// As getrandom(2).
///
/// # Safety
/// `buffer` must have room for `length` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn getrandom(buffer: *mut c_void, length: usize, flags: u32) -> isize {
    let seeded = SEEDED.try_with(|seeded| {
        let mut seeded = seeded.borrow_mut();
        let rng = seeded.as_mut()?;
        // SAFETY: the caller guarantees that the buffer is valid.
        let bytes = unsafe { std::slice::from_raw_parts_mut(buffer.cast::<u8>(), length) };
        for chunk in bytes.chunks_mut(8) {
            chunk.copy_from_slice(&rng.next().to_le_bytes()[..chunk.len()]);
        }
        Some(length as isize)
    });
    match seeded {
        Ok(Some(filled)) => filled,
        // SAFETY: the caller's guarantee is passed on to the kernel.
        _ => unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) as isize },
    }
}
