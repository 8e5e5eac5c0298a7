//! The order in which pods are tried (upstream `backend/queue`). Time comes in as an argument.
//!
//! Pods are ordered by priority, and then by when they became due. So a pod that is tried again queues behind those that were
//! waiting, and no backlog starves a pod of its priority. A pod that fitted nowhere becomes due only after an
//! [event that could help it](crate::hints), and after a pause that grows with its attempts.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use crate::hints::{ClusterEvent, QueueingHint};
use crate::visits;

/// Pause after the first failed attempt (upstream `podInitialBackoffSeconds`).
pub(crate) const BACKOFF_MIN: Duration = Duration::from_secs(1);
/// Longest pause (upstream `podMaxBackoffSeconds`).
pub(crate) const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// A pod is tried again after this long even if nothing seems to have changed (upstream `podMaxInUnschedulablePodsDuration`).
const UNSCHEDULABLE_MAX: Duration = Duration::from_secs(300);
/// Pods that leave their back-off early at a time. A new pod waits for at most this many of them.
const EARLY_RETRIES_MAX: usize = 64;

/// Where a pod waits.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::exhaustive_enums, reason = "released")]
pub enum Waiting {
    /// To be tried as soon as it is its turn.
    Active,
    /// Until the given time.
    Backoff(Duration),
    /// For a change of the cluster, at most until the given time.
    Change(Duration),
}

struct Entry {
    priority: i32,
    /// The queue's round in which it last became due.
    due: u64,
    created: i64,
    /// Orders the pods that were created in the same second.
    arrival: u64,
    attempts: u32,
    waiting: Waiting,
    /// Count of changes when its last attempt began.
    seen: u64,
    /// When its last attempt began.
    tried: Duration,
    /// When its first attempt began.
    first_tried: Option<Duration>,
    /// Without one, every event may help it.
    hint: Option<QueueingHint>,
}

type Turn = (Reverse<i32>, u64, i64, u64, String);

impl Entry {
    fn turn(&self, key: &str) -> Turn {
        (Reverse(self.priority), self.due, self.created, self.arrival, key.to_owned())
    }
}

/// Pods waiting to be scheduled, by key. Bounded by the number of pending pods.
pub struct SchedulingQueue {
    entries: HashMap<String, Entry>,
    active: BTreeSet<Turn>,
    timed: BTreeMap<(Duration, String), ()>,
    /// Unschedulable pods in back-off, by the time of their last attempt. An idle scheduler retries them after
    /// `backoff_min` (KEP-5142); a pod whose attempt ended in an error waits its full time.
    early: BTreeSet<(Duration, String)>,
    /// The pods that wait for a change, with and without a hint. An event reads no others.
    hinted: BTreeMap<String, QueueingHint>,
    unhinted: BTreeSet<String>,
    /// Advances with each attempt and each event. Pods that become due in one round are tried from the oldest on.
    round: u64,
    arrivals: u64,
    changes: u64,
    backoff_min: Duration,
    backoff_max: Duration,
}

impl Default for SchedulingQueue {
    fn default() -> Self {
        Self::with_backoff(BACKOFF_MIN, BACKOFF_MAX)
    }
}

impl SchedulingQueue {
    /// An empty queue.
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty queue whose back-off after a failed attempt doubles from `backoff_min` to `backoff_max`.
    pub fn with_backoff(backoff_min: Duration, backoff_max: Duration) -> Self {
        Self {
            entries: HashMap::new(),
            active: BTreeSet::new(),
            timed: BTreeMap::new(),
            early: BTreeSet::new(),
            hinted: BTreeMap::new(),
            unhinted: BTreeSet::new(),
            round: 0,
            arrivals: 0,
            changes: 0,
            backoff_min,
            backoff_max,
        }
    }

    /// Where each pod waits.
    pub fn states(&self) -> impl Iterator<Item = &Waiting> {
        self.entries.values().map(|entry| &entry.waiting)
    }

    /// How often a pod has been tried, and when first.
    pub fn attempts(&self, key: &str) -> Option<(u32, Duration)> {
        let entry = self.entries.get(key)?;
        Some((entry.attempts, entry.first_tried?))
    }

    /// Adds a pod, or one whose spec changed: it is tried at its next turn. `created` orders pods that are added together.
    pub fn add(&mut self, key: &str, priority: i32, created: i64) {
        let (attempts, first_tried) =
            self.entries.get(key).map_or((0, None), |entry| (entry.attempts, entry.first_tried));
        self.leave(key);
        self.arrivals += 1;

        let entry = Entry {
            priority,
            due: self.round,
            created,
            arrival: self.entries.get(key).map_or(self.arrivals, |entry| entry.arrival),
            attempts,
            waiting: Waiting::Active,
            seen: self.changes,
            tried: Duration::ZERO,
            first_tried,
            hint: None,
        };
        self.active.insert(entry.turn(key));
        self.entries.insert(key.to_owned(), entry);
    }

    /// Whether the pod waits here (also while it is being tried).
    pub fn contains(&self, key: &str) -> bool {
        self.entries.contains_key(key)
    }

    /// Removes a pod: bound, deleted, or no longer ours.
    pub fn remove(&mut self, key: &str) {
        self.leave(key);
        self.entries.remove(key);
    }

    /// A cluster event that may make pods schedulable: unschedulable pods are retried once their back-off has expired.
    pub fn changed(&mut self, now: Duration) {
        self.observe(&ClusterEvent::Any, now);
    }

    /// As [`Self::changed`], for the pods that this event could help.
    #[doc(hidden)]
    pub fn observe(&mut self, event: &ClusterEvent<'_>, now: Duration) {
        self.changes += 1;
        self.round += 1;

        let mut helped = std::mem::take(&mut self.unhinted);
        if !matches!(event, ClusterEvent::NoRoom) {
            let hinted = self.hinted.iter().inspect(|_| visits::record());
            helped.extend(hinted.filter(|(_, hint)| event.may_help(hint)).map(|(key, _)| key.clone()));
        }

        for key in helped {
            self.retry_unschedulable(&key, now);
        }
    }

    /// Records what the pod waits for, before its attempt is reported as [failed](Self::failed).
    #[doc(hidden)]
    pub fn set_hint(&mut self, key: &str, hint: Option<QueueingHint>) {
        if let Some(entry) = self.entries.get_mut(key) {
            entry.hint = hint;
        }
    }

    /// The next pod to try, if any is due. It stays known until [`Self::failed`] or [`Self::remove`].
    pub fn pop(&mut self, now: Duration) -> Option<String> {
        self.round += 1;
        while let Some(((at, key), ())) = self.timed.first_key_value().filter(|((at, _), ())| *at <= now) {
            let due = (*at, key.clone());
            self.timed.remove(&due);
            self.activate(&due.1);
        }
        if self.active.is_empty() {
            let rested = self.early.iter().take_while(|(tried, _)| *tried + self.backoff_min <= now);
            let keys: Vec<String> = rested.take(EARLY_RETRIES_MAX).map(|(_, key)| key.clone()).collect();
            for key in keys {
                self.activate(&key);
            }
        }

        let (.., key) = self.active.pop_first()?;
        let changes = self.changes;
        if let Some(entry) = self.entries.get_mut(&key) {
            entry.attempts = entry.attempts.saturating_add(1);
            entry.seen = changes;
            entry.tried = now;
            entry.hint = None;
            entry.first_tried.get_or_insert(now);
        }
        Some(key)
    }

    /// When [`Self::pop`] may have something, if it has nothing now.
    pub fn next_due(&self) -> Option<Duration> {
        let timed = self.timed.keys().next().map(|(at, _)| *at);
        let early = self.early.first().map(|(tried, _)| *tried + self.backoff_min);
        timed.into_iter().chain(early).min()
    }

    /// The attempt failed. `transient` failures (a rejected write) are retried after a pause; others wait for a change,
    /// unless one came during the attempt.
    pub fn failed(&mut self, key: &str, transient: bool, now: Duration) {
        let Some(entry) = self.entries.get(key) else { return };
        // The pod itself has changed during the attempt, and was added again.
        if self.active.contains(&entry.turn(key)) {
            return;
        }

        // The pause counts from now, or an attempt that takes longer than it would be repeated without one.
        if transient {
            let attempts = entry.attempts;
            return self.back_off_after(key, attempts, now);
        }
        if entry.seen != self.changes {
            return self.retry_unschedulable(key, now);
        }

        let hint = entry.hint.clone();
        self.wait(key, Waiting::Change(now + UNSCHEDULABLE_MAX), now + UNSCHEDULABLE_MAX);
        if let Some(hint) = hint {
            self.hinted.insert(key.to_owned(), hint);
        } else {
            self.unhinted.insert(key.to_owned());
        }
    }

    /// Keeps a pod from being tried before the pause is over that follows so many failures in a row.
    #[doc(hidden)]
    pub fn back_off_after(&mut self, key: &str, failures: u32, now: Duration) {
        let until = now + self.pause_after(failures);
        self.wait(key, Waiting::Backoff(until), until);
    }

    fn pause_after(&self, failures: u32) -> Duration {
        let doublings = failures.saturating_sub(1).min(10);
        (self.backoff_min * (1 << doublings)).min(self.backoff_max)
    }

    /// How many pods wait.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether none waits.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    fn retry_unschedulable(&mut self, key: &str, now: Duration) {
        let Some(entry) = self.entries.get(key) else { return };
        let tried = entry.tried;
        let until = tried + self.pause_after(entry.attempts);
        if until <= now {
            self.activate(key);
        } else {
            self.wait(key, Waiting::Backoff(until), until);
            self.early.insert((tried, key.to_owned()));
        }
    }

    fn wait(&mut self, key: &str, waiting: Waiting, until: Duration) {
        self.leave(key);
        if let Some(entry) = self.entries.get_mut(key) {
            entry.waiting = waiting;
            self.timed.insert((until, key.to_owned()), ());
        }
    }

    fn activate(&mut self, key: &str) {
        self.leave(key);
        if let Some(entry) = self.entries.get_mut(key) {
            entry.waiting = Waiting::Active;
            entry.due = self.round;
            self.active.insert(entry.turn(key));
        }
    }

    fn leave(&mut self, key: &str) {
        let Some(entry) = self.entries.get(key) else { return };
        match entry.waiting {
            Waiting::Active => {
                self.active.remove(&entry.turn(key));
            }
            Waiting::Backoff(at) | Waiting::Change(at) => {
                self.timed.remove(&(at, key.to_owned()));
                self.early.remove(&(entry.tried, key.to_owned()));
                self.hinted.remove(key);
                self.unhinted.remove(key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn a_pod_that_changes_during_its_attempt_is_tried_again() {
        let mut queue = SchedulingQueue::new();
        queue.add("p", 0, 0);
        queue.pop(Duration::ZERO);
        queue.add("p", 0, 0);
        queue.failed("p", false, Duration::ZERO);
        assert_eq!(queue.pop(Duration::ZERO).as_deref(), Some("p"));
    }

    #[test]
    fn the_most_important_and_then_the_oldest_comes_first() {
        let mut queue = SchedulingQueue::new();
        queue.add("young", 0, 20);
        queue.add("same-second", 0, 20);
        queue.add("old", 0, 10);
        queue.add("important", 5, 30);
        let order: Vec<_> = std::iter::from_fn(|| queue.pop(s(0))).collect();
        assert_eq!(order, ["important", "old", "young", "same-second"]);
    }

    #[test]
    fn a_pod_that_fits_nowhere_waits_for_a_change_and_then_for_its_pause() {
        let mut queue = SchedulingQueue::new();
        queue.add("a", 0, 0);
        assert_eq!(queue.pop(s(0)).as_deref(), Some("a"));
        queue.failed("a", false, s(0));
        assert_eq!(queue.pop(s(100)), None, "nothing changed");
        queue.changed(s(100));
        assert_eq!(queue.pop(s(100)).as_deref(), Some("a"), "the pause is long over");
        queue.changed(s(100));
        queue.failed("a", false, s(100));
        assert_eq!(queue.pop(s(100)), None, "a change during the attempt counts, after the shortest pause");
        assert_eq!(queue.next_due(), Some(s(101)));

        queue.add("new", 0, 1);
        assert_eq!(queue.pop(s(101)).as_deref(), Some("new"), "only an idle scheduler shortens the pause");
        assert_eq!(queue.pop(s(101)).as_deref(), Some("a"));
        queue.failed("a", true, s(101));
        assert_eq!(queue.next_due(), Some(s(105)), "an error's pause is never shortened");
    }

    #[test]
    fn a_new_pod_waits_for_at_most_one_round_over_a_backlog_that_is_always_due() {
        const BACKLOG: u64 = 30;
        let mut queue = SchedulingQueue::new();
        (0..BACKLOG).for_each(|index| queue.add(&format!("old-{index}"), 0, 0));

        // Each attempt takes a second and meets a change, so a round outlasts the longest back-off.
        let attempt = |queue: &mut SchedulingQueue, second| {
            let key = queue.pop(s(second)).unwrap();
            queue.changed(s(second));
            queue.failed(&key, false, s(second));
            key
        };
        (0..BACKLOG * 2).for_each(|second| drop(attempt(&mut queue, second)));

        queue.add("new", 0, 1);
        let next_round: Vec<_> = (BACKLOG * 2..=BACKLOG * 3).map(|second| attempt(&mut queue, second)).collect();
        assert!(next_round.contains(&"new".to_owned()), "{next_round:?}");
    }

    #[test]
    fn nothing_waits_for_ever() {
        let mut queue = SchedulingQueue::new();
        queue.add("a", 0, 0);
        assert!(queue.pop(s(0)).is_some());
        queue.failed("a", false, s(0));
        assert_eq!(queue.pop(s(300)).as_deref(), Some("a"));
    }

    #[test]
    fn a_slow_attempt_is_not_repeated_before_it_ends_and_an_error_then_has_its_pause() {
        let mut queue = SchedulingQueue::new();
        queue.add("a", 0, 0);
        assert!(queue.pop(s(0)).is_some());

        queue.changed(s(20));
        assert_eq!(queue.pop(s(30)), None);

        queue.failed("a", true, s(30));
        assert_eq!(queue.next_due(), Some(s(31)));
    }
}
