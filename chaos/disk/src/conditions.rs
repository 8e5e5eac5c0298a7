//! How the disk behaves at the moment.

use std::{
    sync::{
        Condvar, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

/// What is wrong with a disk; nothing by default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Conditions {
    /// Every sync takes between so long and twice as long.
    pub sync_delay: Duration,
    /// Every write takes so long.
    pub write_delay: Duration,
    /// No space is left: what takes new space fails with `ENOSPC`.
    pub full: bool,
    /// Every sync fails with `EIO`, and what it should have saved is never saved.
    pub sync_fails: bool,
}

/// The current conditions, and a way to wait for their change.
#[derive(Debug, Default)]
pub(crate) struct Present {
    now: Mutex<(Conditions, u64)>,
    changed: Condvar,
    failures: AtomicU64,
    /// Whether syncs take exactly their delay. Written under the lock.
    is_constant: AtomicBool,
}

impl Present {
    fn lock(&self) -> MutexGuard<'_, (Conditions, u64)> {
        self.now.lock().expect("the lock is not poisoned")
    }

    pub(crate) fn get(&self) -> Conditions {
        self.lock().0
    }

    /// Sets the conditions and wakes all delayed operations.
    pub(crate) fn set(&self, conditions: Conditions) {
        self.replace(conditions, false);
    }

    pub(crate) fn set_constant_sync_delay(&self, sync_delay: Duration) {
        self.replace(Conditions { sync_delay, ..self.get() }, true);
    }

    /// How long the next sync takes.
    pub(crate) fn next_sync_delay(&self) -> Duration {
        let now = self.lock();
        let delay = now.0.sync_delay;
        if self.is_constant.load(Ordering::Relaxed) { delay } else { delay + delay.mul_f64(rand::random::<f64>()) }
    }

    fn replace(&self, conditions: Conditions, is_constant: bool) {
        let mut now = self.lock();
        self.is_constant.store(is_constant, Ordering::Relaxed);
        *now = (conditions, now.1 + 1);
        self.changed.notify_all();
    }

    /// Waits so long, or until the conditions change.
    pub(crate) fn endure(&self, delay: Duration) {
        let now = self.lock();
        let since = now.1;
        drop(self.changed.wait_timeout_while(now, delay, |now| now.1 == since));
    }

    pub(crate) fn count_failure(&self) {
        self.failures.fetch_add(1, Ordering::Relaxed);
    }

    /// How often anything has failed on purpose since this was asked last.
    pub(crate) fn take_failures(&self) -> u64 {
        self.failures.swap(0, Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sync_delay_varies_unless_it_is_constant() {
        let sync_delay = Duration::from_secs(1);
        let present = Present::default();

        present.set_constant_sync_delay(sync_delay);
        assert_eq!(present.next_sync_delay(), sync_delay);

        present.set(Conditions { sync_delay, ..Conditions::default() });
        assert!((0..100).any(|_| present.next_sync_delay() > sync_delay));
    }
}
