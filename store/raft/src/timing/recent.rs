//! The median of the last few measurements, which one outlier does not move.

use std::{collections::VecDeque, time::Duration};

const SAMPLES_MAX: usize = 5;

#[derive(Debug, Default)]
pub(crate) struct Recent(VecDeque<Duration>);

impl Recent {
    pub fn record(&mut self, sample: Duration) {
        if self.0.len() == SAMPLES_MAX {
            self.0.pop_front();
        }
        self.0.push_back(sample);
    }

    /// `None` before the first measurement.
    pub fn median(&self) -> Option<Duration> {
        let mut samples: Vec<_> = self.0.iter().copied().collect();
        samples.sort_unstable();
        samples.get(samples.len() / 2).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_ignores_an_outlier_and_follows_a_change() {
        let mut recent = Recent::default();
        let mut after = |millis| {
            recent.record(Duration::from_millis(millis));
            recent.median().unwrap().as_millis()
        };
        assert_eq!([1, 1, 900, 1, 1, 1, 1, 1, 500, 500, 500].map(&mut after), [1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 500]);
    }
}
