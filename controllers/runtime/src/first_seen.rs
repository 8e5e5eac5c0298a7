//! Since when things have been seen.

use std::collections::HashMap;

use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::time::Instant;
use xebec_client::ObjectKey;

/// When each value of an object was first observed, by the monotonic clock. An object's own timestamps come from another
/// machine's clock, which may be skewed, and our wall clock may jump.
#[derive(Debug)]
pub(crate) struct FirstSeen<T>(Mutex<HashMap<ObjectKey, Vec<(T, Instant)>>>);

impl<T> Default for FirstSeen<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Clone + PartialEq> FirstSeen<T> {
    /// Sets an object's current values; none if it was deleted. Values that it had before keep their times.
    pub(crate) fn note(&self, object: &ObjectKey, shown: impl IntoIterator<Item = T>) {
        let mut all = self.0.lock();
        let before = all.remove(object).unwrap_or_default();
        let since = |thing: &T| before.iter().find(|(old, _)| old == thing).map_or_else(Instant::now, |(_, at)| *at);
        let now: Vec<_> =
            shown.into_iter().map(|thing| (since(&thing), thing)).map(|(at, thing)| (thing, at)).collect();
        if !now.is_empty() {
            all.insert(object.clone(), now);
        }
    }

    /// What an object shows, and since when, as the wall clock has it `now`.
    pub(crate) fn of(&self, object: &ObjectKey, now: Timestamp) -> Vec<(T, Timestamp)> {
        let all = self.0.lock();
        let seen = all.get(object).into_iter().flatten();
        seen.map(|(thing, since)| (thing.clone(), now.checked_sub(since.elapsed()).unwrap_or(now))).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn what_stays_keeps_its_time_and_what_returns_gets_a_new_one() {
        let (seen, pod) = (FirstSeen::default(), ObjectKey::new("a", "p"));
        let now = Timestamp::UNIX_EPOCH;
        let before = |seconds| now.checked_sub(Duration::from_secs(seconds)).unwrap();
        seen.note(&pod, ["x"]);
        tokio::time::advance(Duration::from_secs(5)).await;
        seen.note(&pod, ["y", "x"]);
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(seen.of(&pod, now), [("y", before(1)), ("x", before(6))]);
        seen.note(&pod, ["y"]);
        seen.note(&pod, ["x", "y"]);
        assert_eq!(seen.of(&pod, now), [("x", now), ("y", before(1))]);
        seen.note(&pod, []);
        assert!(seen.of(&pod, now).is_empty() && seen.0.lock().is_empty(), "nothing is kept of what is gone");
    }
}
