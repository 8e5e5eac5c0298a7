//! Random spread of pauses, so that clients that began together do not keep acting together.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

/// `pause`, shortened at random by up to `fraction` of itself.
pub fn jitter(pause: Duration, fraction: f64) -> Duration {
    let random = RandomState::new().hash_one(()) as f64 / u64::MAX as f64;
    pause.mul_f64(1.0 - fraction.clamp(0.0, 1.0) * random)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_differ_within_their_bounds() {
        let pauses: std::collections::BTreeSet<_> = (0..100).map(|_| jitter(Duration::from_secs(4), 0.25)).collect();
        assert!(pauses.len() > 90);
        assert!(pauses.iter().all(|pause| (3.0..=4.0).contains(&pause.as_secs_f64())));
    }
}
