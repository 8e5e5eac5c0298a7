//! A rate limit shared by all clients.

use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Hands out evenly spaced slots, first come, first served.
#[derive(Debug)]
pub struct Pace {
    distance: Duration,
    next: Mutex<Option<Instant>>,
}

impl Pace {
    /// So many turns per second; at least one.
    pub fn per_second(rate: u32) -> Self {
        Self { distance: Duration::from_secs(1) / rate.max(1), next: Mutex::default() }
    }

    /// Waits for the next slot, or until the run ends.
    pub async fn turn(&self, stop: &CancellationToken) {
        let at = self.reserve(Instant::now());
        tokio::select! {
            () = tokio::time::sleep_until(at) => {}
            () = stop.cancelled() => {}
        }
    }

    /// Unused slots do not accumulate, so a recovering store does not get a burst.
    fn reserve(&self, now: Instant) -> Instant {
        let mut next = self.next.lock().unwrap_or_else(PoisonError::into_inner);
        let at = next.map_or(now, |next| next.max(now));
        *next = Some(at + self.distance);
        at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turns_keep_their_distance_and_are_not_saved_up() {
        let pace = Pace::per_second(100);
        let start = Instant::now();
        let after = |millis| start + Duration::from_millis(millis);
        assert_eq!([start; 3].map(|now| pace.reserve(now)), [after(0), after(10), after(20)]);
        assert_eq!([after(500); 2].map(|now| pace.reserve(now)), [after(500), after(510)]);
    }
}
