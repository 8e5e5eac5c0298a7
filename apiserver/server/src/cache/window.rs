//! The objects and the recent events.

use super::index::Index;
use super::{Entry, Event, IndexKey, Snapshot};
use foldhash::HashMap;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Events kept at least per resource; large ones only while they are recent.
const WINDOW_EVENTS_MIN: usize = 128;
/// Bytes of events kept per resource, and for how long: the store's history is no longer either.
const WINDOW_BYTES: usize = 4 * 1024 * 1024;
const WINDOW_AGE_MAX: Duration = Duration::from_secs(300);
/// Younger events are kept up to the size of the collection itself, which is what a watcher would have to list otherwise.
const RECENT: Duration = Duration::from_secs(30);
/// The bound of all events of a resource, however few or recent. They keep replaced and deleted objects in memory.
const RECENT_BYTES_MAX: usize = 128 * 1024 * 1024;
/// Bytes of events at which a batch is full. A watcher that does not read holds one batch.
const BATCH_BYTES_MAX: usize = 256 * 1024;

/// Names a [`Subscription`].
pub(super) type SubscriptionId = (IndexKey, u64);

/// The events that wait for one watcher of an [`IndexKey`].
struct Subscription {
    /// The first of them, up to a batch. A burst of another tenant's large events could push them out of the window at once.
    held: Vec<Arc<Event>>,
    held_bytes: usize,
    /// The numbers of the others. It stops growing when the first has left the window, which ends the watch.
    pending: VecDeque<u64>,
    /// Its value is not used.
    changed: watch::Sender<i64>,
}

impl Subscription {
    /// `first` is the number of the window's first event. An event comes twice if its object has the key before and after it.
    fn add(&mut self, event: &Arc<Event>, number: u64, first: u64) {
        let is_known =
            self.pending.back() == Some(&number) || self.held.last().is_some_and(|last| Arc::ptr_eq(last, event));
        if is_known || self.pending.front().is_some_and(|next| *next < first) {
            return;
        }

        if self.pending.is_empty() && self.held_bytes + event.size_bytes() <= BATCH_BYTES_MAX {
            self.held_bytes += event.size_bytes();
            self.held.push(Arc::clone(event));
        } else {
            self.pending.push_back(number);
        }
        self.changed.send_replace(0);
    }

    /// `revision` is the window's.
    fn take_held(&mut self, revision: i64) -> Option<Batch> {
        let last = self.held.last()?.revision;
        self.held_bytes = 0;

        let revision = if self.pending.is_empty() { revision } else { last };
        Some(Batch { events: std::mem::take(&mut self.held), revision })
    }
}

/// State of one cache. Invariant: `events` holds every change after `oldest` up to `revision`, in order.
#[derive(Default)]
pub(super) struct Window {
    pub(super) snapshot: Snapshot,
    pub(super) revision: i64,
    pub(super) index: Index,
    /// Wakes the cursors without a subscription, and ends with a reset. A mere progress notification does not wake them: each
    /// watcher's bookmark asks for one.
    pub(super) pushed: watch::Sender<i64>,
    objects_bytes: usize,
    events: VecDeque<(Instant, Arc<Event>)>,
    events_bytes: usize,
    /// Number of the first event in `events`, counted since the start.
    first: u64,
    /// Changes at or below this revision are not in the window any more.
    oldest: i64,
    subscriptions: HashMap<IndexKey, HashMap<u64, Subscription>>,
    last_subscription: u64,
}

impl Window {
    /// Restarts from `snapshot`. All cursors are lost, since the events in between are unknown.
    pub(super) fn reset(&mut self, snapshot: Snapshot, revision: i64) {
        let mut index = Index::default();
        for (key, entry) in &snapshot {
            index.update(key, None, Some(entry));
        }

        *self = Self {
            objects_bytes: snapshot.values().map(|entry| entry.size_bytes()).sum(),
            first: self.end() + 1,
            oldest: revision,
            last_subscription: self.last_subscription,
            snapshot,
            revision,
            index,
            ..Self::default()
        };
    }

    pub(super) fn push(&mut self, event: Event) {
        assert!(event.revision >= self.revision, "events come in order");
        let event = Arc::new(event);
        let key = Arc::clone(&event.key);
        self.index.update(&key, event.previous.as_deref(), event.current.as_deref());
        match &event.current {
            Some(entry) => self.snapshot.insert(key, Arc::clone(entry)),
            None => self.snapshot.remove(&key),
        };
        let size = |entry: &Option<Arc<Entry>>| entry.as_ref().map_or(0, |entry| entry.size_bytes());
        self.objects_bytes = (self.objects_bytes + size(&event.current)).saturating_sub(size(&event.previous));
        self.notify(&event);
        self.pushed.send_replace(event.revision);
        self.events_bytes += event.size_bytes();
        self.events.push_back((Instant::now(), event));
        self.trim();
    }

    /// Drops the events that are beyond the window's bounds.
    pub(super) fn trim(&mut self) {
        while self.events.len() > WINDOW_EVENTS_MIN || self.events_bytes > WINDOW_BYTES {
            let age_max = if self.events_bytes > WINDOW_BYTES { RECENT } else { WINDOW_AGE_MAX };
            let bytes_min = if self.events.len() > WINDOW_EVENTS_MIN { WINDOW_BYTES } else { RECENT_BYTES_MAX };
            let is_over = self.events_bytes > self.objects_bytes.clamp(bytes_min, RECENT_BYTES_MAX);
            let Some((_, event)) = self.events.pop_front_if(|(at, _)| is_over || at.elapsed() > age_max) else { break };

            self.events_bytes -= event.size_bytes();
            self.first += 1;
            self.oldest = event.revision;
        }
    }

    fn notify(&mut self, event: &Arc<Event>) {
        if self.subscriptions.is_empty() {
            return;
        }
        let number = self.end();
        for key in event.index_keys() {
            for subscription in self.subscriptions.get_mut(&key).into_iter().flat_map(HashMap::values_mut) {
                subscription.add(event, number, self.first);
            }
        }
    }

    /// Collects the events of `key` from the one numbered `next` on.
    pub(super) fn subscribe(&mut self, key: IndexKey, next: u64) -> (SubscriptionId, watch::Receiver<i64>) {
        let concerns = |number: &u64| self.event(*number).is_ok_and(|event| event.index_keys().any(|own| own == key));
        let pending = if next < self.first { [next].into() } else { (next..self.end()).filter(concerns).collect() };
        let (changed, changes) = watch::channel(0);
        self.last_subscription += 1;
        let subscription = Subscription { held: Vec::new(), held_bytes: 0, pending, changed };
        self.subscriptions.entry(key).or_default().insert(self.last_subscription, subscription);
        ((key, self.last_subscription), changes)
    }

    pub(super) fn unsubscribe(&mut self, (key, id): SubscriptionId) {
        if self.subscriptions.get_mut(&key).is_some_and(|all| all.remove(&id).is_some() && all.is_empty()) {
            self.subscriptions.remove(&key);
        }
    }

    fn subscription(&self, (key, id): SubscriptionId) -> Option<&Subscription> {
        self.subscriptions.get(&key)?.get(&id)
    }

    fn subscription_mut(&mut self, (key, id): SubscriptionId) -> Option<&mut Subscription> {
        self.subscriptions.get_mut(&key)?.get_mut(&id)
    }

    pub(super) fn is_drained(&self, id: SubscriptionId) -> bool {
        self.subscription(id).is_some_and(|own| own.held.is_empty() && own.pending.is_empty())
    }

    pub(super) fn take_subscribed(&mut self, id: SubscriptionId) -> Result<Batch, CursorLost> {
        let revision = self.revision;
        if let Some(batch) = self.subscription_mut(id).and_then(|own| own.take_held(revision)) {
            return Ok(batch);
        }

        let pending = &self.subscription(id).ok_or(CursorLost { oldest: self.oldest })?.pending;
        let batch = self.collect(pending.iter().copied())?;
        if let Some(subscription) = self.subscription_mut(id) {
            subscription.pending.drain(..batch.events.len());
        }
        Ok(batch)
    }

    pub(super) fn end(&self) -> u64 {
        self.first + self.events.len() as u64
    }

    pub(super) fn position_after(&self, since: i64) -> Result<u64, CursorLost> {
        if since < self.oldest {
            return Err(CursorLost { oldest: self.oldest });
        }
        Ok(self.first + self.events.partition_point(|(_, event)| event.revision <= since) as u64)
    }

    fn event(&self, number: u64) -> Result<&Arc<Event>, CursorLost> {
        let found = number.checked_sub(self.first).and_then(|index| self.events.get(usize::try_from(index).ok()?));
        found.map(|(_, event)| event).ok_or(CursorLost { oldest: self.oldest })
    }

    pub(super) fn batch(&self, next: u64) -> Result<Batch, CursorLost> {
        self.collect(next..self.end())
    }

    /// The first of these events, up to a batch's size.
    fn collect(&self, numbers: impl Iterator<Item = u64>) -> Result<Batch, CursorLost> {
        let mut events = Vec::<Arc<Event>>::new();
        let mut bytes = 0;
        for number in numbers {
            if bytes >= BATCH_BYTES_MAX
                && let Some(last) = events.last()
            {
                return Ok(Batch { revision: last.revision, events });
            }
            let event = self.event(number)?;
            bytes += event.size_bytes();
            events.push(Arc::clone(event));
        }
        Ok(Batch { events, revision: self.revision })
    }
}

/// The window does not reach back to where a watcher is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("events up to revision {oldest} are not available any more")]
pub struct CursorLost {
    /// Changes after this revision are available.
    pub oldest: i64,
}

/// Some events.
pub struct Batch {
    /// In order; may be empty.
    pub events: Vec<Arc<Event>>,
    /// The watcher has seen everything up to this revision.
    pub revision: i64,
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use std::collections::BTreeMap;

    fn put(window: &mut Window, key: &str, revision: i64) {
        put_on(window, key, "", revision);
    }

    /// An object of a KiB on a node.
    fn put_on(window: &mut Window, key: &str, node: &str, revision: i64) {
        let fields = BTreeMap::from([(crate::cache::NODE_NAME.to_owned(), node.to_owned())]);
        let entry = Arc::new(Entry::new(revision, serde_json::Map::new(), fields, Bytes::from_static(&[b' '; 1024])));
        let previous = window.snapshot.get(key).cloned();
        window.push(Event::new(revision, key.into(), Some(entry), previous));
        window.revision = revision;
    }

    fn revisions(batch: Result<Batch, CursorLost>) -> Vec<i64> {
        batch.expect("in the window").events.iter().map(|event| event.revision).collect()
    }

    #[test]
    fn a_subscription_gets_the_events_of_objects_that_have_its_key_before_or_after() {
        let mut window = Window::default();
        let node = IndexKey::node("n1");
        put_on(&mut window, "a/x", "n1", 1);
        put_on(&mut window, "a/y", "n2", 2);
        let (id, changes) = window.subscribe(node, 0);
        put_on(&mut window, "a/y", "n2", 3);
        assert!(!changes.has_changed().unwrap());
        put_on(&mut window, "a/x", "n1", 4);
        put_on(&mut window, "a/x", "n2", 5);
        put_on(&mut window, "a/y", "n1", 6);
        assert!(changes.has_changed().unwrap() && !window.is_drained(id));
        assert_eq!(revisions(window.take_subscribed(id)), [1, 4, 5, 6]);
        assert!(window.is_drained(id));
        assert_eq!(window.index.narrowest(&[node]).unwrap().1, &["a/y".into()].into());
        window.unsubscribe(id);
        assert!(window.subscriptions.is_empty());
    }

    #[test]
    fn a_subscription_is_lost_only_when_an_event_of_its_own_leaves_the_window() {
        let mut window = Window::default();
        let [quiet, unread] = ["n1", "n2"].map(|node| window.subscribe(IndexKey::node(node), 0).0);
        for revision in 1..10_000 {
            put_on(&mut window, "a/x", "n2", revision);
        }
        assert_eq!(revisions(window.take_subscribed(quiet)), [0; 0]);
        assert_eq!(revisions(window.take_subscribed(unread))[..3], [1, 2, 3]);
        assert!(window.take_subscribed(unread).is_err());
        assert!(window.subscription(unread).unwrap().pending.len() <= window.events.len() + 1);
        let late = window.subscribe(IndexKey::node("n1"), 0).0;
        assert!(window.take_subscribed(late).is_err());
        window.reset(Snapshot::default(), 10_000);
        assert!(window.take_subscribed(quiet).is_err() && !window.is_drained(quiet));
    }

    #[test]
    fn a_burst_of_other_events_takes_none_from_a_subscription() {
        let mut window = Window::default();
        let (id, _changes) = window.subscribe(IndexKey::node("n1"), 0);
        put_on(&mut window, "a/x", "n1", 1);
        put_on(&mut window, "a/x", "n1", 2);
        for revision in 3..10_000 {
            put_on(&mut window, "b/x", "n2", revision);
        }

        assert!(window.position_after(2).is_err() && !window.is_drained(id));
        assert_eq!(revisions(window.take_subscribed(id)), [1, 2]);
        assert!(window.is_drained(id));
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_collection_keeps_more_events_while_they_are_recent() {
        let mut window = Window::default();
        for revision in 1..10_000 {
            put(&mut window, &format!("a/{revision}"), revision);
        }
        assert!(window.position_after(4000).is_ok());
        tokio::time::advance(RECENT * 2).await;
        window.trim();
        assert!(window.position_after(4000).is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn a_few_large_events_are_bounded_in_bytes_and_go_when_they_are_old() {
        let mut window = Window::default();
        let json = Bytes::from(vec![b' '; 1_500_000]);
        for revision in 1..=200 {
            let entry = Arc::new(Entry::new(revision, serde_json::Map::new(), BTreeMap::new(), json.clone()));
            let previous = window.snapshot.get("a").cloned();
            window.push(Event::new(revision, "a".into(), Some(entry), previous));
        }
        assert!((RECENT_BYTES_MAX / 2..=RECENT_BYTES_MAX).contains(&window.events_bytes));

        tokio::time::advance(RECENT * 2).await;
        window.trim();
        assert!(window.events_bytes <= WINDOW_BYTES);
        assert!(window.position_after(200).is_ok());
    }

    #[test]
    fn a_cursor_continues_behind_its_revision_and_is_lost_once_the_window_moved_on() {
        let mut window = Window::default();
        window.reset(Snapshot::default(), 10);
        for revision in 11..=20 {
            put(&mut window, "a/b", revision);
        }
        assert!(window.position_after(9).is_err());
        let position = window.position_after(15).expect("in the window");
        let batch = window.batch(position).expect("in the window");
        assert_eq!(batch.events.iter().map(|e| e.revision).collect::<Vec<_>>(), vec![16, 17, 18, 19, 20]);
        for revision in 21..10_000 {
            put(&mut window, "a/b", revision);
        }
        assert!(window.batch(position).is_err());
        assert!(window.events_bytes <= WINDOW_BYTES);
    }

    #[test]
    fn a_batch_is_bounded_by_bytes_and_has_at_least_one_event() {
        let mut window = Window::default();
        for revision in 1..=20 {
            let json = Bytes::from(vec![b' '; if revision == 1 { 2 * BATCH_BYTES_MAX } else { BATCH_BYTES_MAX / 8 }]);
            let entry = Arc::new(Entry::new(revision, serde_json::Map::new(), BTreeMap::new(), json));
            window.push(Event::new(revision, "a".into(), Some(entry), None));
        }
        let batch = |next| window.batch(next).map(|batch| (batch.events.len(), batch.revision));
        assert_eq!((batch(0), batch(1)), (Ok((1, 1)), Ok((4, 5))));
    }

    #[test]
    fn a_reset_ends_every_cursor() {
        let mut window = Window::default();
        window.reset(Snapshot::default(), 1);
        put(&mut window, "x", 2);
        let end = window.end();
        window.reset(Snapshot::default(), 50);
        assert!(window.batch(end).is_err());
        assert!(window.position_after(50).is_ok());
    }
}
