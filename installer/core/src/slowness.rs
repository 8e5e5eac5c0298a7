//! When a disk or a link counts as slow, and what the operator is told. The cluster works far beyond these limits, but every
//! write then takes a sync and a round trip.

use std::time::Duration;

const SLOW_SYNC: Duration = Duration::from_millis(100);
const SLOW_ROUND_TRIP: Duration = Duration::from_millis(150);
const REMEDY: &str = "see \"Slow hardware\" on the requirements page";

/// The warning for a master whose syncs take so long.
pub fn of_sync(master: &str, sync: Duration) -> Option<String> {
    (sync >= SLOW_SYNC)
        .then(|| format!("{master} has a slow disk, where a sync takes {} ms: {REMEDY}.", sync.as_millis()))
}

/// The warning for two masters whose round trip takes so long.
pub fn of_round_trip(from: &str, to: &str, round_trip: Duration) -> Option<String> {
    (round_trip >= SLOW_ROUND_TRIP).then(|| {
        let millis = round_trip.as_millis();
        format!("{from} and {to} have a slow link or busy CPUs, and a round trip takes {millis} ms: {REMEDY}.")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_names_the_masters_and_the_time() {
        let millis = Duration::from_millis;
        assert_eq!((of_sync("m1", millis(20)), of_round_trip("m1", "m2", millis(20))), (None, None));
        assert!(of_sync("m1", millis(500)).unwrap().starts_with("m1 has a slow disk, where a sync takes 500 ms"));
        assert!(of_round_trip("m1", "m2", millis(300)).unwrap().starts_with("m1 and m2 have a slow link"));
    }
}
