//! Events about objects: recorded without waiting, written side by side in the background, repeated ones counted.

use futures::{StreamExt as _, stream::FuturesUnordered};
use k8s_openapi::api::core::v1::{Event, EventSource, ObjectReference};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use kube::api::{Patch, PatchParams, PostParams};
use kube::{Client, Resource};
use parking_lot::Mutex;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use xebec_metrics::Counter;

use crate::error_text::with_causes;
use crate::{failure, write_undecoded};

/// Events waiting to be written; beyond it the oldest is dropped and counted.
pub const PENDING_EVENTS_MAX: usize = 1_000;
/// Writes in flight. A repetition waits for the event that it repeats.
const WRITES_AT_ONCE_MAX: usize = 256;
/// The pauses before each retry of a write that met an overloaded or failing API server. They outlast a failover.
const RETRY_PAUSES: [Duration; 3] = [Duration::from_secs(1), Duration::from_secs(4), Duration::from_secs(15)];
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
    key: EventKey,
    component: Arc<str>,
    regarding: ObjectReference,
    kind: EventType,
    reason: String,
    message: String,
    at: jiff::Timestamp,
}

/// What makes two events the same (client-go `getEventKey`).
#[derive(PartialEq, Eq, Hash, Clone)]
struct EventKey(Arc<str>);

impl PendingEvent {
    fn new(component: Arc<str>, regarding: ObjectReference, kind: EventType, reason: &str, message: String) -> Self {
        let object = [&regarding.uid, &regarding.name, &regarding.namespace, &regarding.kind, &regarding.field_path];
        let object = object.map(|part| part.as_deref().unwrap_or_default()).join("\0");
        let key = EventKey([&object, reason, &message].join("\0").into());
        Self { key, component, regarding, kind, reason: reason.to_owned(), message, at: jiff::Timestamp::now() }
    }
}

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
        let [kind, namespace, name, uid] = [kind, namespace, name, uid].map(|part| part.as_deref().unwrap_or_default());
        let key = [kind, namespace, name, uid, event.kind.as_str()].join("\0");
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

        let note = PendingEvent::new(Arc::clone(&self.component), regarding, kind, reason, message);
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
    let mut in_flight = Vec::new();

    loop {
        while in_flight.len() < WRITES_AT_ONCE_MAX {
            let Some(note) = take_next(&mut shared.pending.lock(), &in_flight) else { break };
            if spam_filter.allows(&note, Instant::now()) {
                in_flight.push(note.key.clone());
                writes.push(write_or_drop(&shared, &client, note, &written));
            }
        }

        tokio::select! {
            () = shared.stop.cancelled() => return,
            () = shared.wake.notified() => {}
            Some(done) = writes.next() => in_flight.retain(|key| *key != done),
        }
    }
}

/// The oldest event that repeats none in flight.
fn take_next(pending: &mut VecDeque<PendingEvent>, in_flight: &[EventKey]) -> Option<PendingEvent> {
    let index = pending.iter().position(|note| !in_flight.contains(&note.key))?;
    pending.remove(index)
}

/// Events are best effort.
async fn write_or_drop(
    shared: &Shared,
    client: &Client,
    note: PendingEvent,
    written: &Mutex<HashMap<EventKey, Written>>,
) -> EventKey {
    if let Err(error) = write(shared, client, &note, written).await {
        DROPPED.inc(&[("cause", "write_failed")]);
        let object = note.regarding.name.as_deref().unwrap_or_default();
        tracing::debug!(
            error = with_causes(&error),
            object,
            reason = note.reason,
            message = note.message,
            "failed to write an event"
        );
    }
    note.key
}

/// Sends a write that does the same however often it is applied.
async fn send_with_retries(client: &Client, request: http::Request<Vec<u8>>) -> Result<(), kube::Error> {
    let mut pauses = RETRY_PAUSES.into_iter();
    loop {
        let error = match write_undecoded(client, request.clone()).await {
            Ok(_) => return Ok(()),
            // An earlier attempt has created it.
            Err(error) if failure::is_already_exists(&error) => return Ok(()),
            Err(error) => error,
        };

        let is_transient = matches!(failure::status(&error), None | Some((429 | 503 | 504, _)));
        match pauses.next() {
            Some(pause) if is_transient => tokio::time::sleep(pause).await,
            _ => return Err(error),
        }
    }
}

async fn write(
    shared: &Shared,
    client: &Client,
    note: &PendingEvent,
    written: &Mutex<HashMap<EventKey, Written>>,
) -> Result<(), kube::Error> {
    let events = |namespace: &str| kube::core::Request::new(Event::url_path(&(), Some(namespace)));

    let repeated = written.lock().get_mut(&note.key).and_then(Written::repeat);
    if let Some(earlier) = repeated {
        let patch = serde_json::json!({ "count": earlier.count, "lastTimestamp": Time(note.at) });
        let request = events(&earlier.namespace).patch(&earlier.name, &PatchParams::default(), &Patch::Merge(patch));
        match send_with_retries(client, request.map_err(kube::Error::BuildRequest)?).await {
            // It has expired on the server; below it is written again.
            Err(error) if failure::is_not_found(&error) => {}
            result => return result,
        }
    }

    let event = build(shared, note);
    let namespace = event.metadata.namespace.clone().unwrap_or_default();
    let name = event.metadata.name.clone().unwrap_or_default();
    let body = serde_json::to_vec(&event).map_err(kube::Error::SerdeError)?;
    let request = events(&namespace).create(&PostParams::default(), body);
    send_with_retries(client, request.map_err(kube::Error::BuildRequest)?).await?;

    let mut written = written.lock();
    if written.len() >= REMEMBERED_EVENTS_MAX {
        written.retain(|_, earlier| earlier.last.elapsed() < AGGREGATION_WINDOW / 10);
        if written.len() >= REMEMBERED_EVENTS_MAX {
            written.clear();
        }
    }
    written.insert(note.key.clone(), Written { namespace, name, count: 1, last: Instant::now() });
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

    fn event(object: &str, kind: EventType, reason: &str) -> PendingEvent {
        let regarding = ObjectReference { name: Some(object.into()), ..ObjectReference::default() };
        PendingEvent::new("test".into(), regarding, kind, reason, String::new())
    }

    #[test]
    fn an_event_waits_only_for_the_one_that_it_repeats() {
        let mut pending = VecDeque::from(["Pulled", "Started"].map(|reason| event("a", EventType::Normal, reason)));
        let in_flight = [pending[0].key.clone()];

        assert_eq!(take_next(&mut pending, &in_flight).unwrap().reason, "Started");
        assert!(take_next(&mut pending, &in_flight).is_none());
        assert_eq!(take_next(&mut pending, &[]).unwrap().reason, "Pulled");
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_is_retried_a_few_times_unless_it_was_refused() {
        let cases: [(&[u16], bool); 3] =
            [(&[503, 429, 201], true), (&[403, 201], false), (&[503, 503, 503, 503, 201], false)];
        for (codes, is_written) in cases {
            let mut codes = codes.iter();
            let server = tower::service_fn(move |_| {
                let response = http::Response::builder().status(*codes.next().unwrap());
                std::future::ready(response.body(kube::client::Body::from(b"{}".to_vec())))
            });

            let result = send_with_retries(&Client::new(server, "default"), http::Request::default()).await;
            assert_eq!(result.is_ok(), is_written);
        }
    }

    #[test]
    fn an_object_gets_a_burst_of_events_of_each_type_and_then_one_for_each_interval() {
        let mut filter = SpamFilter::default();
        let start = Instant::now();
        let mut allowed = |name: &str, kind, after| {
            let event = event(name, kind, "");
            (0..100).filter(|_| filter.allows(&event, start + after)).count()
        };
        assert_eq!(allowed("a", EventType::Normal, Duration::ZERO), 25);
        assert_eq!(allowed("a", EventType::Warning, Duration::ZERO), 25);
        assert_eq!(allowed("b", EventType::Normal, Duration::ZERO), 25);
        assert_eq!(allowed("a", EventType::Normal, SPAM_INTERVAL), 1);
    }
}
