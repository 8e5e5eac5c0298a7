//! The layout of a clock file: the controller writes it, and the host's processes map it.

use core::sync::atomic::{AtomicI64, AtomicU8, Ordering};

/// Parts of drift that make a whole.
const MILLION: i128 = 1_000_000;

/// A clock's offset and drift.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Hands {
    /// Nanoseconds since 1970 by the machine's clock, when this began.
    pub since: i64,
    /// Nanoseconds that the clock was ahead then.
    pub ahead: i64,
    /// Microseconds that it gains every second.
    pub drift: i64,
}

impl Hands {
    /// What the clock shows when the machine's shows `now`, in nanoseconds since 1970.
    pub fn show(self, now: i64) -> i64 {
        let gained = i128::from(now.wrapping_sub(self.since)) * i128::from(self.drift) / MILLION;
        now.wrapping_add(self.ahead).wrapping_add(gained as i64)
    }
}

/// The file, double-buffered: the inactive entry of `hands` is written first, then `turn` switches to it atomically.
#[repr(C)]
#[derive(Debug, Default)]
pub struct Face {
    /// The lowest bit selects the active entry of `hands`.
    pub turn: AtomicU8,
    /// Nonzero once a process uses this clock.
    pub followed: AtomicU8,
    /// Those before, and those now: [`Hands`]' fields in their order.
    pub hands: [[AtomicI64; 3]; 2],
}

impl Face {
    /// What the clock shows when the machine's shows `now`.
    pub fn show(&self, now: i64) -> i64 {
        loop {
            let turn = self.turn.load(Ordering::Acquire);
            let [since, ahead, drift] = &self.hands[usize::from(turn & 1)];
            let hands = Hands {
                since: since.load(Ordering::Acquire),
                ahead: ahead.load(Ordering::Acquire),
                drift: drift.load(Ordering::Acquire),
            };
            // Otherwise the entry may have been partly rewritten.
            if self.turn.load(Ordering::Relaxed) == turn {
                return hands.show(now);
            }
        }
    }
}
