//! Events about objects: recorded without waiting, written side by side in the background, repeated ones counted.

use futures::{StreamExt as _, stream::FuturesUnordered};
use k8s_openapi::api::core::v1::{Event, EventSource, ObjectReference};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use kube::api::{Patch, PatchParams, PostParams};
use kube::{Api, Client, Resource};
use parking_lot::Mutex;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use xebec_metrics::Counter;

use crate::failure;

/// Events waiting to be written; beyond it the oldest is dropped and counted.
pub const PENDING_EVENTS_MAX: usize = 1_000;
/// Writes in flight. Those about one object go in order.
const WRITES_AT_ONCE_MAX: usize = 8;
/// Events remembered for counting repetitions (client-go `maxLruCacheEntries`).
const REMEMBERED_EVENTS_MAX: usize = 4_096;
/// A repetition after this long is a new event (client-go `defaultAggregateIntervalInSeconds`).
const AGGREGATION_WINDOW: Duration = Duration::from_secs(600);
/// Events of one type about one object: a burst, then one for each interval (client-go `EventSourceObjectSpamFilter`).
const SPAM_BURST: u32 = 25;
const SPAM_INTERVAL: Duration = Duration::from_secs(300);
/// Longest message, in bytes (validation limit of `events.k8s.io`).
const MESSAGE_BYTES_MAX: usize = 1_024;

static DROPPED: Counter = Counter::new(
    "xebec_events_dropped_total",
    "Events that were dropped, because too many waited or their write failed",
);

/// The kind of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventType {
    /// Nothing to worry about.
    Normal,
    /// A problem that may need attention.
    Warning,
}

impl EventType {
    fn as_str(self) -> &'static str {
        match self {
            Self::Normal => "Normal",
            Self::Warning => "Warning",
        }
    }
}

/// Records events. Clones share the queue; never blocks.
#[derive(Clone)]
pub struct Recorder {
    shared: Arc<Shared>,
    /// The Events' source.
    component: Arc<str>,
}

struct Shared {
    host: String,
    pending: Mutex<VecDeque<PendingEvent>>,
    wake: Notify,
    dropped: AtomicU64,
    stop: CancellationToken,
}

struct PendingEvent {
    component: Arc<str>,
    regarding: ObjectReference,
    kind: EventType,
    reason: String,
    message: String,
    at: jiff::Timestamp,
}

/// What makes two events the same (client-go `getEventKey`).
#[derive(PartialEq, Eq, Hash, Clone)]
struct EventKey(String, String, String, String);

#[derive(Clone)]
struct Written {
    namespace: String,
    name: String,
    count: i32,
    last: Instant,
}

impl Written {
    /// Counts a repetition; `None` if it comes too late to be one.
    fn repeat(&mut self) -> Option<Self> {
        if self.last.elapsed() >= AGGREGATION_WINDOW {
            return None;
        }
        self.count = self.count.saturating_add(1);
        self.last = Instant::now();
        Some(self.clone())
    }
}

/// A rate limit for each object and type of event. Holds the time at which each could send a whole burst again.
#[derive(Default)]
struct SpamFilter(HashMap<String, Instant>);

impl SpamFilter {
    fn allows(&mut self, event: &PendingEvent, now: Instant) -> bool {
        let ObjectReference { kind, namespace, name, uid, .. } = &event.regarding;
        let key = format!("{:?}", (kind, namespace, name, uid, event.kind));
        if self.0.len() >= REMEMBERED_EVENTS_MAX && !self.0.contains_key(&key) {
            // The objects with the most events stay, if they are few.
            self.0.retain(|_, full_at| *full_at > now + SPAM_INTERVAL * (SPAM_BURST / 2));
            if self.0.len() >= REMEMBERED_EVENTS_MAX / 2 {
                self.0.clear();
            }
        }

        let full_at = self.0.entry(key).or_insert(now);
        let after = now.max(*full_at) + SPAM_INTERVAL;
        let is_allowed = after <= now + SPAM_INTERVAL * SPAM_BURST;
        if is_allowed {
            *full_at = after;
        }
        is_allowed
    }
}

impl Recorder {
    /// A recorder that writes through `client` as `component` (for example `default-scheduler`) on `host` until `stop`.
    pub fn start(client: Client, component: &str, host: &str, stop: CancellationToken) -> Self {
        let shared = Arc::new(Shared {
            host: host.to_owned(),
            pending: Mutex::default(),
            wake: Notify::new(),
            dropped: AtomicU64::new(0),
            stop,
        });
        tokio::spawn(write_all(shared.clone(), client));
        Self { shared, component: component.into() }
    }

    /// A recorder with the same queue, whose Events have another source.
    #[doc(hidden)]
    #[must_use]
    pub fn for_component(&self, component: &str) -> Self {
        Self { shared: Arc::clone(&self.shared), component: component.into() }
    }

    /// Records an event about an object of a static kind.
    pub fn event<K>(&self, object: &K, kind: EventType, reason: &str, message: impl Into<String>)
    where
        K: Resource<DynamicType = ()>,
    {
        self.event_on(object.object_ref(&()), kind, reason, message);
    }

    /// Records an event about whatever `regarding` names.
    pub fn event_on(&self, regarding: ObjectReference, kind: EventType, reason: &str, message: impl Into<String>) {
        let mut message = message.into();
        if message.len() > MESSAGE_BYTES_MAX {
            message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        }

        let component = Arc::clone(&self.component);
        let note =
            PendingEvent { component, regarding, kind, reason: reason.to_owned(), message, at: jiff::Timestamp::now() };
        {
            let mut pending = self.shared.pending.lock();
            if pending.len() >= PENDING_EVENTS_MAX {
                pending.pop_front();
                self.shared.dropped.fetch_add(1, Ordering::Relaxed);
                DROPPED.inc(&[("cause", "queue_full")]);
            }
            pending.push_back(note);
        }
        self.shared.wake.notify_one();
    }

    /// How many events were dropped because too many waited.
    pub fn dropped(&self) -> u64 {
        self.shared.dropped.load(Ordering::Relaxed)
    }
}

async fn write_all(shared: Arc<Shared>, client: Client) {
    let written = Mutex::new(HashMap::new());
    let mut spam_filter = SpamFilter::default();
    let mut writes = FuturesUnordered::new();
    let mut in_flight: Vec<ObjectReference> = Vec::new();

    loop {
        while in_flight.len() < WRITES_AT_ONCE_MAX {
            let Some(note) = take_next(&mut shared.pending.lock(), &in_flight) else { break };
            if spam_filter.allows(&note, Instant::now()) {
                in_flight.push(note.regarding.clone());
                writes.push(write_or_drop(&shared, &client, note, &written));
            }
        }

        tokio::select! {
            () = shared.stop.cancelled() => return,
            () = shared.wake.notified() => {}
            Some(regarding) = writes.next() => in_flight.retain(|other| *other != regarding),
        }
    }
}

/// The oldest event about an object that has none in flight.
fn take_next(pending: &mut VecDeque<PendingEvent>, in_flight: &[ObjectReference]) -> Option<PendingEvent> {
    let is_same = |a: &ObjectReference, b: &ObjectReference| (&a.uid, &a.name) == (&b.uid, &b.name);
    let index = pending.iter().position(|note| !in_flight.iter().any(|other| is_same(other, &note.regarding)))?;
    pending.remove(index)
}

/// Events are best effort. Returns the object that the event was about.
async fn write_or_drop(
    shared: &Shared,
    client: &Client,
    note: PendingEvent,
    written: &Mutex<HashMap<EventKey, Written>>,
) -> ObjectReference {
    if let Err(error) = write(shared, client, &note, written).await {
        DROPPED.inc(&[("cause", "write_failed")]);
        let object = note.regarding.name.as_deref().unwrap_or_default();
        tracing::debug!(%error, object, reason = note.reason, message = note.message, "failed to write an event");
    }
    note.regarding
}

async fn write(
    shared: &Shared,
    client: &Client,
    note: &PendingEvent,
    written: &Mutex<HashMap<EventKey, Written>>,
) -> Result<(), kube::Error> {
    let regarding = &note.regarding;
    let event_key = EventKey(
        format!("{:?}/{:?}/{:?}", regarding.kind, regarding.uid, regarding.field_path),
        format!("{:?}/{:?}", regarding.namespace, regarding.name),
        note.reason.clone(),
        note.message.clone(),
    );

    let repeated = written.lock().get_mut(&event_key).and_then(Written::repeat);
    if let Some(earlier) = repeated {
        let events: Api<Event> = Api::namespaced(client.clone(), &earlier.namespace);
        let patch = serde_json::json!({ "count": earlier.count, "lastTimestamp": Time(note.at) });
        match events.patch(&earlier.name, &PatchParams::default(), &Patch::Merge(patch)).await {
            Ok(_) => return Ok(()),
            // It has expired on the server; below it is written again.
            Err(error) if failure::is_not_found(&error) => {}
            Err(error) => return Err(error),
        }
    }

    let event = build(shared, note);
    let namespace = event.metadata.namespace.clone().unwrap_or_default();
    let name = event.metadata.name.clone().unwrap_or_default();
    let events: Api<Event> = Api::namespaced(client.clone(), &namespace);
    events.create(&PostParams::default(), &event).await?;

    let mut written = written.lock();
    if written.len() >= REMEMBERED_EVENTS_MAX {
        written.retain(|_, earlier| earlier.last.elapsed() < AGGREGATION_WINDOW / 10);
        if written.len() >= REMEMBERED_EVENTS_MAX {
            written.clear();
        }
    }
    written.insert(event_key, Written { namespace, name, count: 1, last: Instant::now() });
    Ok(())
}

fn build(shared: &Shared, note: &PendingEvent) -> Event {
    // Events about objects of the cluster's scope live in "default", as upstream's recorder puts them.
    let namespace = note.regarding.namespace.clone().filter(|namespace| !namespace.is_empty());
    let namespace = namespace.unwrap_or_else(|| "default".to_owned());
    let object = note.regarding.name.clone().unwrap_or_default();

    Event {
        metadata: ObjectMeta {
            name: Some(format!("{object}.{:x}", note.at.as_nanosecond())),
            namespace: Some(namespace),
            ..ObjectMeta::default()
        },
        involved_object: note.regarding.clone(),
        type_: Some(note.kind.as_str().to_owned()),
        reason: Some(note.reason.clone()),
        message: Some(note.message.clone()),
        count: Some(1),
        first_timestamp: Some(Time(note.at)),
        last_timestamp: Some(Time(note.at)),
        source: Some(EventSource {
            component: Some(note.component.to_string()),
            host: Some(shared.host.clone()).filter(|host| !host.is_empty()),
        }),
        reporting_component: Some(note.component.to_string()),
        reporting_instance: Some(shared.host.clone()),
        ..Event::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_waits_only_for_those_about_its_own_object() {
        let about = |name: &str| ObjectReference { name: Some(name.into()), ..ObjectReference::default() };
        let event = |name| PendingEvent {
            component: "test".into(),
            regarding: about(name),
            kind: EventType::Normal,
            reason: String::new(),
            message: String::new(),
            at: jiff::Timestamp::MIN,
        };
        let mut pending = VecDeque::from(["a", "b"].map(event));

        assert_eq!(take_next(&mut pending, &[about("a")]).unwrap().regarding, about("b"));
        assert!(take_next(&mut pending, &[about("a")]).is_none());
        assert_eq!(take_next(&mut pending, &[]).unwrap().regarding, about("a"));
    }

    #[test]
    fn an_object_gets_a_burst_of_events_of_each_type_and_then_one_for_each_interval() {
        let mut filter = SpamFilter::default();
        let start = Instant::now();
        let mut allowed = |name: &str, kind, after| {
            let regarding = ObjectReference { name: Some(name.into()), ..ObjectReference::default() };
            let event = PendingEvent {
                component: "test".into(),
                regarding,
                kind,
                reason: String::new(),
                message: String::new(),
                at: jiff::Timestamp::MIN,
            };
            (0..100).filter(|_| filter.allows(&event, start + after)).count()
        };
        assert_eq!(allowed("a", EventType::Normal, Duration::ZERO), 25);
        assert_eq!(allowed("a", EventType::Warning, Duration::ZERO), 25);
        assert_eq!(allowed("b", EventType::Normal, Duration::ZERO), 25);
        assert_eq!(allowed("a", EventType::Normal, SPAM_INTERVAL), 1);
    }
}
