//! The most requests that were executed at once in the last second, which a scrape of the current number would miss.

use parking_lot::Mutex;
use std::time::Instant;

/// The requests of one kind.
pub struct InFlight {
    started: Instant,
    counts: Mutex<Counts>,
}

#[derive(Default)]
struct Counts {
    current: usize,
    /// Since the start of the server.
    second: u64,
    peak: usize,
    previous_peak: usize,
}

/// Counts one request until it is dropped.
pub struct Executing<'a>(&'a InFlight);

impl Counts {
    fn advance(&mut self, second: u64) {
        if second > self.second {
            self.previous_peak = if second == self.second + 1 { self.peak } else { self.current };
            self.peak = self.current;
            self.second = second;
        }
    }

    fn change(&mut self, second: u64, by: isize) {
        self.advance(second);
        self.current = self.current.saturating_add_signed(by);
        self.peak = self.peak.max(self.current);
    }

    fn recent_peak(&mut self, second: u64) -> usize {
        self.advance(second);
        self.peak.max(self.previous_peak)
    }
}

impl InFlight {
    pub fn new() -> Self {
        Self { started: Instant::now(), counts: Mutex::default() }
    }

    pub fn enter(&self) -> Executing<'_> {
        self.counts.lock().change(self.second(), 1);
        Executing(self)
    }

    /// Of the last whole second, and of the one that has begun.
    pub fn recent_peak(&self) -> usize {
        self.counts.lock().recent_peak(self.second())
    }

    fn second(&self) -> u64 {
        self.started.elapsed().as_secs()
    }
}

impl Drop for Executing<'_> {
    fn drop(&mut self) {
        self.0.counts.lock().change(self.0.second(), -1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peak_is_shown_for_a_second_and_then_the_requests_that_remain() {
        let mut counts = Counts::default();
        for by in [1, 1, 1, -1, -1] {
            counts.change(5, by);
        }

        assert_eq!([5, 6, 7, 20].map(|second| counts.recent_peak(second)), [3, 3, 1, 1]);
    }
}
