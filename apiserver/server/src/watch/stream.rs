//! From a cursor over the cache to the body of one client's watch.
//!
//! Events are taken from the cache's window one bounded batch at a time, when the client has read the last. A watch that is not
//! read therefore holds one batch, and ends with 410 once the window has moved past it.

use super::differences;
use super::frame::{EventType, Frame, FrameEncoder};
use super::turns::Turn;
use crate::cache::{Cursor, Entry, Event};
use crate::http::{Body, Charge, coalesce, fallible_body, paced};
use crate::objects::Objects;
use crate::registry::ServedResource;
use crate::ticks::until_tick;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt as _, stream};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, Interval, MissedTickBehavior};
use xebec_api::Status;

/// Longest watch. A client's `timeoutSeconds` could otherwise overflow the clock.
const LIFETIME_MAX: Duration = Duration::from_hours(365 * 24);
/// Interval of bookmarks (upstream: about a minute).
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(55);
/// Bookmarks are sent on this tick, so that many share a wake-up and a write. It divides their interval.
const BOOKMARK_TICK: Duration = Duration::from_secs(11);
/// Time before its end at which a watch gets a last bookmark, so that the next watch begins as late as possible.
const LAST_BOOKMARK: Duration = Duration::from_secs(2);

/// The label and field selectors of a watch.
pub type Filter = Arc<dyn Fn(&str, &Entry) -> bool + Send + Sync>;

/// One client's watch.
pub struct WatchPlan {
    /// The first event after `initial`.
    pub cursor: Cursor,
    /// Objects sent as ADDED before anything else.
    pub initial: Vec<Arc<Entry>>,
    /// Revision of `initial`, if a bookmark is to mark its end (KEP-3157).
    pub initial_end: Option<i64>,
    /// Whether bookmarks are sent.
    pub bookmarks: bool,
    /// Whether it takes turns with the other nodes' watches, if it gets every event of its resource.
    pub takes_turns: bool,
    /// Whether it gets the updates of EndpointSlices as differences.
    pub takes_differences: bool,
    /// When the server ends the watch.
    pub lifetime: Duration,
    /// The keys that the request's namespace and name select.
    pub scope: Box<dyn Fn(&str) -> bool + Send + Sync>,
    /// The objects that its selectors select, in the version served.
    pub filter: Filter,
    /// Encodes events in the form that the client accepts.
    pub encoder: FrameEncoder,
    /// Ends the watch early: the server stops, or has lost the store.
    pub stop: tokio_util::sync::CancellationToken,
    /// Converts objects to the version served.
    pub objects: Arc<Objects>,
    /// The resource; the watch ends when its CRD changes.
    pub served: Arc<ServedResource>,
    /// Held as long as the watch lasts.
    pub _guard: Box<dyn Send + Sync>,
}

enum End {
    Now,
    /// Its CRD is gone. The client could not list what it has missed.
    AfterLastEvent,
}

struct Watcher {
    plan: WatchPlan,
    bookmarks: Interval,
    /// Completes when the server ends the watch. Made once: a waiter and a timer cost more to register than an event to send.
    end: BoxFuture<'static, End>,
    /// When the last bookmark is due; `None` once it is sent.
    last_bookmark: Option<Instant>,
    bookmarked: i64,
    /// Taken with its last batch, if it takes turns.
    turn: Option<Turn>,
    /// Whether it only sends the events that are left.
    is_draining: bool,
    ended: bool,
}

/// The body of the watch. Its initial events are encoded under `charge`.
pub fn body(mut plan: WatchPlan, charge: Charge) -> Body {
    let initial = std::mem::take(&mut plan.initial);
    let encoder = plan.encoder.clone();
    let initial_end = plan.initial_end;
    let has_initial = !initial.is_empty() || initial_end.is_some();
    let added = initial.into_iter().map({
        let encoder = encoder.clone();
        move |entry| encoder.event(EventType::Added, &entry)
    });
    let frames = added.chain(initial_end.into_iter().map(move |revision| encoder.bookmark(revision, true)));
    let initial = stream::iter(has_initial.then(|| paced(coalesce(frames.flatten()), charge))).flatten();

    let first_bookmark = Instant::now() + (BOOKMARK_INTERVAL - BOOKMARK_TICK) + until_tick(BOOKMARK_TICK);
    let mut bookmarks = tokio::time::interval_at(first_bookmark, BOOKMARK_INTERVAL);
    bookmarks.set_missed_tick_behavior(MissedTickBehavior::Skip);

    let stop = plan.stop.clone();
    let retired = plan.served.retired.clone();
    let lifetime = plan.lifetime.min(LIFETIME_MAX);
    let deadline = Instant::now() + lifetime;
    let cache_ended = plan.cursor.ended();
    let end = Box::pin(async move {
        tokio::select! {
            biased;
            () = stop.cancelled() => End::Now,
            () = retired.cancelled() => End::Now,
            () = tokio::time::sleep_until(deadline) => End::Now,
            () = cache_ended.cancelled() => End::AfterLastEvent,
        }
    });

    let last_bookmark = match lifetime.checked_sub(LAST_BOOKMARK) {
        Some(delay) if plan.bookmarks => Some(Instant::now() + delay),
        _ => None,
    };

    let watcher =
        Watcher { plan, bookmarks, end, last_bookmark, bookmarked: 0, turn: None, is_draining: false, ended: false };
    let changes = stream::unfold(Box::new(watcher), |mut watcher| async move {
        let frames = watcher.next_frames().await?;
        let chunks: Vec<_> = coalesce(frames.into_iter().flatten()).map(Ok).collect();
        Some((stream::iter(chunks), watcher))
    });
    fallible_body(initial.chain(changes.flatten()))
}

impl Watcher {
    /// At least one frame; `None` at the end.
    async fn next_frames(&mut self) -> Option<Vec<Frame>> {
        while !self.ended {
            if self.is_draining && self.plan.cursor.seen().is_some() {
                return None;
            }

            // Before it waits for events, which would wake it for nothing meanwhile.
            if let Some(turn) = self.turn.take() {
                turn.until_due().await;
            }

            let frames = tokio::select! {
                biased;
                end = &mut self.end, if !self.is_draining => match end {
                    End::Now => return None,
                    End::AfterLastEvent => {
                        self.is_draining = true;
                        continue;
                    }
                },
                batch = self.plan.cursor.next() => match batch {
                    Ok(batch) => {
                        // A watch that has more than a batch to send would only fall further behind.
                        let cursor = &self.plan.cursor;
                        if self.plan.takes_turns && cursor.is_unrestricted() && cursor.seen().is_some() {
                            self.turn = Some(Turn::take());
                        }
                        self.frames(batch.events).await
                    }
                    Err(lost) => {
                        Err(Status::expired(format!("too old resource version: the watch fell behind ({})", lost.oldest)))
                    }
                },
                _ = self.bookmarks.tick(), if self.plan.bookmarks => Ok(self.bookmark()),
                () = at(self.last_bookmark) => {
                    self.last_bookmark = None;
                    Ok(self.bookmark())
                }
            };

            // An event that cannot be sent ends the watch: none is ever skipped.
            self.ended = frames.is_err();
            let frames = frames.unwrap_or_else(|status| vec![self.plan.encoder.error(&status)]);
            if !frames.is_empty() {
                return Some(frames);
            }
        }
        None
    }

    async fn frames(&mut self, mut events: Vec<Arc<Event>>) -> Result<Vec<Frame>, Status> {
        events.retain(|event| (self.plan.scope)(&event.key));
        if self.plan.served.conversion_webhook().is_some() {
            events = Box::pin(self.converted(&events)).await?;
        }

        Ok(events.iter().filter_map(|event| self.frame(event)).collect())
    }

    fn frame(&self, event: &Event) -> Option<Frame> {
        let (kind, entry) = seen(event, &self.plan.filter)?;
        if self.plan.takes_differences
            && kind == EventType::Modified
            && let Some(line) = differences::line(event)
        {
            return Some([line, Bytes::new(), Bytes::new(), Bytes::new()]);
        }
        Some(self.plan.encoder.event(kind, &entry))
    }

    /// The events with their objects in the version served; selectors apply to that version.
    async fn converted(&mut self, events: &[Arc<Event>]) -> Result<Vec<Arc<Event>>, Status> {
        let mut entries = Vec::new();
        for event in events {
            entries.extend(event.current.iter().chain(&event.previous).cloned());
        }
        self.plan.objects.convert_entries(&self.plan.served, &mut entries).await?;

        let mut entries = entries.into_iter();
        let mut next = |entry: &Option<Arc<Entry>>| entry.as_ref().and_then(|_| entries.next());
        let rebuild = |event: &Arc<Event>| {
            Arc::new(Event::new(event.revision, Arc::clone(&event.key), next(&event.current), next(&event.previous)))
        };
        Ok(events.iter().map(rebuild).collect())
    }

    /// A bookmark, if the watch has advanced. The cache's own progress requests keep a quiet resource's revision fresh.
    fn bookmark(&mut self) -> Vec<Frame> {
        let revision = self.plan.cursor.seen().filter(|revision| *revision > self.bookmarked);
        self.bookmarked = revision.unwrap_or(self.bookmarked);
        revision.map(|revision| self.plan.encoder.bookmark(revision, false)).into_iter().collect()
    }
}

/// Completes at that time, or never.
async fn at(time: Option<Instant>) {
    match time {
        Some(time) => tokio::time::sleep_until(time).await,
        None => std::future::pending().await,
    }
}

/// The event as a watcher with these selectors sees it (apiserver `cacher/cache_watcher.go`).
fn seen(event: &Event, filter: &Filter) -> Option<(EventType, Arc<Entry>)> {
    let passes = |entry: &Option<Arc<Entry>>| entry.as_ref().filter(|entry| filter(&event.key, entry)).cloned();
    match (passes(&event.previous), passes(&event.current)) {
        (None, None) => None,
        (None, Some(current)) => Some((EventType::Added, current)),
        (Some(_), Some(current)) => Some((EventType::Modified, current)),
        (Some(_), None) => event.gone().map(|gone| (EventType::Deleted, gone)),
    }
}
