//! The Watch service: one task per stream, one cursor per watcher.
//!
//! A slow client fills its own response queue and blocks only its own task. Events stay in the shared event log, and
//! those evicted from it are read from disk later.

use std::{
    collections::{BTreeMap, BTreeSet},
    pin::pin,
};

use bytes::Bytes;
use tokio::{
    sync::{mpsc, watch},
    task::yield_now,
    time::{Instant, sleep_until},
};
use tonic::{Code, Request, Status, Streaming};
use xebec_failpoints::{Failpoint, is_enabled};
use xebec_proto::etcdserverpb::{
    WatchCreateRequest, WatchRequest, WatchResponse, watch_create_request::FilterType, watch_request::RequestUnion,
};
use xebec_store_core::{Delivery, KeyRange, ReadView, Revision, WatchCursor, WatchSpec, WatchStep};
use xebec_store_disk::CatchUp;

use crate::{
    auth::{Credentials, Demand, watch_refusal},
    context::{Context, blocking},
    convert, encode, fragments,
    status::{self, IntoStatus},
    watch_queue,
    watch_wire::WatchAnswer,
};

/// Steps of one watcher before the stream's other watchers and requests are served. A step sends, or reads from disk,
/// at most the maximum request size.
const TURN_STEPS_MAX: usize = 16;
/// Watchers polled before yielding to other tasks. Most have nothing to send, and would never yield.
const WATCHERS_AT_ONCE: usize = 256;
/// Responses queued for a slow client.
const RESPONSES_AHEAD_MAX: usize = 16;
/// Bytes that a fragment may have beyond the largest request (etcd `config.MaxRequestBytesWithOverhead`).
const FRAGMENT_OVERHEAD_BYTES: usize = 512 * 1024;
/// Maximum watchers per stream.
const WATCHERS_MAX: usize = 100_000;
/// The id of responses that belong to no watcher (etcd `clientv3.InvalidWatchID`).
const NO_WATCH_ID: i64 = -1;

#[derive(Clone)]
pub(crate) struct WatchService(pub Context);

struct Watcher {
    cursor: WatchCursor,
    progress_notify: bool,
    /// Whether the client accepts fragmented responses.
    fragment: bool,
    /// Whether anything was sent since the last periodic progress.
    is_fresh: bool,
}

/// Why a stream ends: the client disconnected, or must get a status.
enum End {
    Gone,
    Failed(Status),
}

impl From<Status> for End {
    fn from(status: Status) -> Self {
        Self::Failed(status)
    }
}

struct WatchStream {
    context: Context,
    responses: mpsc::Sender<Result<WatchAnswer, Status>>,
    watchers: BTreeMap<i64, Watcher>,
    /// Watchers cancelled by compaction. As in etcd, their IDs stay in use until the client cancels them.
    compacted: BTreeSet<i64>,
    next_id: i64,
    revisions: watch::Receiver<Revision>,
    /// Whether a watcher's turn ended before it caught up.
    is_behind: bool,
    /// Whether a progress request is waiting for such a watcher.
    owes_progress: bool,
    credentials: Credentials,
}

impl WatchService {
    /// Serves a watch stream and returns its responses in order.
    ///
    /// # Errors
    /// If the client requires a leader and there is none.
    pub fn watch(
        &self,
        request: Request<Streaming<WatchRequest>>,
    ) -> Result<mpsc::Receiver<Result<WatchAnswer, Status>>, Status> {
        self.0.check_leader(request.metadata())?;

        let (tx, rx) = mpsc::channel(RESPONSES_AHEAD_MAX);
        let stream = WatchStream {
            context: self.0.clone(),
            responses: tx,
            watchers: BTreeMap::new(),
            compacted: BTreeSet::new(),
            next_id: 0,
            revisions: self.0.member.feed().revisions(),
            is_behind: false,
            owes_progress: false,
            credentials: Credentials::of(&request),
        };

        tokio::spawn(stream.run(request.into_inner()));
        Ok(rx)
    }
}

impl WatchStream {
    async fn run(mut self, mut requests: Streaming<WatchRequest>) {
        self.context.metrics.watch_streams.inc();
        let end = self.serve(&mut requests).await;
        self.context.metrics.watch_streams.dec();
        self.context.metrics.watchers.dec_by(self.watchers.len() as i64);
        if let Err(End::Failed(status)) = end
            && self.responses.send(Err(status)).await.is_err()
        {
            tracing::debug!("watch client already disconnected");
        }
    }

    async fn serve(&mut self, requests: &mut Streaming<WatchRequest>) -> Result<(), End> {
        let interval = self.context.limits.progress_interval;
        let mut progress_at = Instant::now() + interval;
        let mut requests_open = true;
        // Create this future once, not per event: all streams register with it under one lock.
        let mut stopped = pin!(self.context.member.stopped().clone().cancelled_owned());
        loop {
            let reports_progress = self.watchers.values().any(|watcher| watcher.progress_notify);
            // A stream of many watchers has events at most revisions, and parking them all would cost more than polling them.
            let may_park = self.watchers.len() == 1 && !self.owes_progress;
            let news = async {
                match self.watchers.values_mut().next() {
                    Some(watcher) if may_park => self.context.member.feed().wait_for_events(&mut watcher.cursor).await,
                    _ => self.revisions.changed().await.map_err(|_| status::stopped())?,
                }
                Ok::<_, Status>(())
            };

            tokio::select! {
                // A lagging watcher keeps the last branch ready, which must not starve the others.
                biased;
                () = &mut stopped => return Err(status::stopped().into()),
                () = self.responses.closed() => return Err(End::Gone),
                request = requests.message(), if requests_open => match request {
                    Ok(Some(request)) => self.request(request).await?,
                    // etcd keeps sending to a client that closed its side.
                    Ok(None) => requests_open = false,
                    // Usually the client disconnected. Otherwise it sent an invalid message and gets the error.
                    Err(status) => return Err(status.into()),
                },
                () = sleep_until(progress_at), if reports_progress => {
                    progress_at = Instant::now() + interval;
                    self.periodic_progress().await?;
                }
                news = news => {
                    news?;
                    self.pump().await?;
                }
            }
        }
    }

    async fn request(&mut self, request: WatchRequest) -> Result<(), End> {
        match request.request_union {
            Some(RequestUnion::CreateRequest(request)) => self.create(request).await,
            Some(RequestUnion::CancelRequest(request)) => self.cancel(request.watch_id).await,
            Some(RequestUnion::ProgressRequest(_)) => self.progress().await,
            None => Ok(()),
        }
    }

    fn current(&self) -> Revision {
        self.context.member.feed().with_events(|events| events.current_revision())
    }

    fn response(&self, watch_id: i64, revision: Revision) -> WatchResponse {
        WatchResponse { header: Some(self.context.header(revision)), watch_id, ..WatchResponse::default() }
    }

    async fn send(&self, response: WatchResponse) -> Result<(), End> {
        self.answer(response.into()).await
    }

    async fn answer(&self, answer: WatchAnswer) -> Result<(), End> {
        watch_queue::send(&self.context.watch_responses, &self.responses, answer).await.map_err(|_| End::Gone)
    }

    async fn create(&mut self, request: WatchCreateRequest) -> Result<(), End> {
        // An empty key means the smallest possible key (etcd `v3rpc/watch.go`).
        let key = if request.key.is_empty() { Bytes::from_static(b"\0") } else { request.key.clone() };
        let range = KeyRange::from_wire(key.clone(), request.range_end.clone());
        let is_empty = matches!(&range, KeyRange::Span { start, end } if start >= end);

        // etcd checks the revision first, and checks permissions only when the watch is created.
        if request.start_revision < 0 {
            return self.refuse(status::COMPACTED).await;
        }

        // Catch up before checking permissions: the last write acknowledged here may have revoked them.
        self.context.catch_up().await;
        let permitted = match self.context.check_health() {
            Ok(()) => self.context.authorize(&self.credentials, Demand::Read(&range)).await.map(drop),
            corrupt => corrupt,
        };
        if let Err(status) = permitted {
            // For a transient failure, end the stream so that the client resumes its watches. Rejecting the watch would
            // cancel it permanently.
            if status.code() == Code::Unavailable {
                return Err(status.into());
            }
            return self.refuse(&watch_refusal(&status)).await;
        }

        let refusal = if is_empty {
            Some(status::EMPTY_WATCH_RANGE)
        } else if request.watch_id != 0 && self.is_taken(request.watch_id) {
            Some(status::DUPLICATE_WATCH_ID)
        } else if self.watchers.len() + self.compacted.len() >= WATCHERS_MAX {
            Some("etcdserver: too many requests")
        } else {
            None
        };
        // Start after any revision that a client may have read, even if the event log lags the keyspace.
        let current = self.current().max(self.context.member.keyspace().view().current_revision());
        if let Some(reason) = refusal {
            return self.refuse(reason).await;
        }

        let watch_id = if request.watch_id == 0 { self.free_id() } else { request.watch_id };
        let spec = WatchSpec {
            range,
            start_revision: Revision(request.start_revision),
            no_put: request.filters().any(|filter| filter == FilterType::Noput),
            no_delete: request.filters().any(|filter| filter == FilterType::Nodelete),
            prev_kv: request.prev_kv,
        };
        let watcher = Watcher {
            cursor: WatchCursor::new(spec, current),
            progress_notify: request.progress_notify,
            fragment: request.fragment,
            is_fresh: false,
        };
        self.watchers.insert(watch_id, watcher);
        self.context.metrics.watchers.inc();

        let mut response = self.response(watch_id, current);
        response.created = true;
        self.send(response).await?;

        self.pump_one(watch_id, None).await.map(|_| ())
    }

    async fn refuse(&self, reason: &str) -> Result<(), End> {
        let mut response = self.response(NO_WATCH_ID, self.current());
        (response.created, response.canceled, response.cancel_reason) = (true, true, reason.to_owned());
        self.send(response).await
    }

    fn is_taken(&self, watch_id: i64) -> bool {
        self.watchers.contains_key(&watch_id) || self.compacted.contains(&watch_id)
    }

    fn free_id(&mut self) -> i64 {
        while self.is_taken(self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    async fn cancel(&mut self, watch_id: i64) -> Result<(), End> {
        if self.remove(watch_id) || self.compacted.remove(&watch_id) {
            let mut response = self.response(watch_id, self.current());
            response.canceled = true;
            self.send(response).await?;
        }
        Ok(())
    }

    fn remove(&mut self, watch_id: i64) -> bool {
        let removed = self.watchers.remove(&watch_id).is_some();
        if removed {
            self.context.metrics.watchers.dec();
        }
        removed
    }

    /// Brings every watcher up to date.
    async fn pump(&mut self) -> Result<(), End> {
        let ids: Vec<i64> = self.watchers.keys().copied().collect();
        for (number, id) in ids.into_iter().enumerate() {
            if number % WATCHERS_AT_ONCE == WATCHERS_AT_ONCE - 1 {
                yield_now().await;
            }
            self.pump_one(id, None).await?;
        }
        if std::mem::take(&mut self.owes_progress) { self.progress().await } else { Ok(()) }
    }

    /// Sends a watcher its pending events, for at most one turn and up to `end`. Returns its revision if it has started
    /// and caught up.
    async fn pump_one(&mut self, watch_id: i64, end: Option<Revision>) -> Result<Option<Revision>, End> {
        let bytes_max = self.context.limits.request_bytes_max;
        let mut slow = None;
        // Concurrent writes, and whatever does not fit, wait for the next turn.
        let target = end.unwrap_or_else(|| self.current());

        for step in 0..TURN_STEPS_MAX {
            if self.responses.capacity() == 0 {
                slow.get_or_insert_with(|| self.context.metrics.slow_watchers.hold());
            }

            let keyspace = self.context.member.keyspace();
            let compacted = keyspace.view().compacted_revision();
            let Some(watcher) = self.watchers.get_mut(&watch_id) else {
                return Ok(None);
            };
            let from = watcher.cursor.next_revision();
            if step > 0 && from > target {
                return Ok(Some(from.previous()));
            }

            if !watcher.fragment
                && let Some((through, events, event_count)) = self.context.deliveries.find(&watcher.cursor)
                && end.is_none_or(|end| through <= end)
            {
                watcher.cursor.pass(through);
                watcher.is_fresh = true;
                self.context.metrics.answers.watch_events.inc_by(event_count);
                self.answer(WatchAnswer { events, ..self.response(watch_id, through).into() }).await?;
                continue;
            }

            let feed = self.context.member.feed();
            match feed.with_events(|events| watcher.cursor.poll_through(target, events, compacted, bytes_max)) {
                WatchStep::Deliver(delivery) => self.deliver(watch_id, delivery, Some(from)).await?,
                WatchStep::CatchUp { from, to } => {
                    slow.get_or_insert_with(|| self.context.metrics.slow_watchers.hold());
                    self.catch_up(watch_id, from, to).await?;
                }
                WatchStep::Compacted { compact_revision } => {
                    self.cancel_compacted(watch_id, compact_revision).await?;
                    return Ok(None);
                }
                WatchStep::Synced { revision } => return Ok(Some(revision)),
                WatchStep::Future => return Ok(None),
            }
        }

        // The turn's steps are used up: wake the stream again without waiting for a write.
        self.is_behind = true;
        self.revisions.mark_changed();
        Ok(None)
    }

    /// Sends a delivery. One from memory, starting at `from`, is cached for other watchers.
    async fn deliver(&mut self, watch_id: i64, delivery: Delivery, from: Option<Revision>) -> Result<(), End> {
        let mut response = self.response(watch_id, delivery.revision);
        let mut events = delivery.events;
        if is_enabled(Failpoint::DropWatchEvent) {
            events.retain(|event| event.kv.mod_revision.0 % 50 != 7);
        }

        let Some(watcher) = self.watchers.get_mut(&watch_id) else {
            return Ok(());
        };
        watcher.is_fresh = true;
        let event_count = events.len() as u64;
        self.context.metrics.answers.watch_events.inc_by(event_count);

        if !watcher.fragment {
            let events = encode::events(&events);
            if let Some(from) = from {
                let spec = watcher.cursor.spec();
                self.context.deliveries.remember(spec, from, delivery.revision, (&events, event_count));
            }
            return self.answer(WatchAnswer { events, ..response.into() }).await;
        }

        response.events = events.into_iter().map(convert::event).collect();
        for part in fragments::split(response, self.context.limits.request_bytes_max + FRAGMENT_OVERHEAD_BYTES) {
            self.send(part).await?;
        }
        Ok(())
    }

    async fn catch_up(&mut self, watch_id: i64, from: Revision, to: Revision) -> Result<(), End> {
        let Some(watcher) = self.watchers.get(&watch_id) else {
            return Ok(());
        };

        let bytes_max = self.context.limits.request_bytes_max;
        let range = watcher.cursor.spec().range.clone();
        let keyspace = self.context.member.keyspace().clone();
        let read = blocking(move || keyspace.events(from, to, &range, bytes_max).map_err(IntoStatus::into_status));

        match read.await? {
            CatchUp::Compacted { compact_revision } => self.cancel_compacted(watch_id, compact_revision).await,
            CatchUp::Events { events, through } => {
                let watcher = self.watchers.get_mut(&watch_id);
                let delivery = watcher.and_then(|watcher| watcher.cursor.catch_up(&events, through));
                match delivery {
                    Some(delivery) => self.deliver(watch_id, delivery, None).await,
                    None => Ok(()),
                }
            }
        }
    }

    async fn cancel_compacted(&mut self, watch_id: i64, compact_revision: Revision) -> Result<(), End> {
        if self.remove(watch_id) {
            self.compacted.insert(watch_id);
        }
        // etcd sends no reason and revision 0 here, only `compact_revision` (`watcherGroup.chooseAll`).
        let mut response = self.response(watch_id, Revision(0));
        response.canceled = true;
        response.compact_revision = compact_revision.0;
        self.send(response).await
    }

    /// Responds to a progress request: once, after all events, and only if there are watchers and all have caught up.
    async fn progress(&mut self) -> Result<(), End> {
        self.context.catch_up().await;
        if self.current() < self.context.member.keyspace().view().current_revision() {
            // Events are pending, and a watch from "now" may start after them.
            self.owes_progress = true;
            return Ok(());
        }
        // All watchers stop at one revision. etcd's client resumes every watch of the stream after the reported
        // revision (`client/v3/watch.go`, `serveSubstream`), and would get later events twice.
        let revision = self.current();
        self.is_behind = false;
        for id in self.watchers.keys().copied().collect::<Vec<_>>() {
            if self.pump_one(id, Some(revision)).await?.is_none() {
                self.owes_progress = self.is_behind;
                return Ok(());
            }
        }
        if self.watchers.is_empty() { Ok(()) } else { self.send(self.response(NO_WATCH_ID, revision)).await }
    }

    /// Sends progress notifications to watchers that enabled them and were idle for an interval.
    async fn periodic_progress(&mut self) -> Result<(), End> {
        for id in self.watchers.keys().copied().collect::<Vec<_>>() {
            let Some(watcher) = self.watchers.get_mut(&id) else {
                continue;
            };
            if watcher.progress_notify
                && !std::mem::take(&mut watcher.is_fresh)
                && let Some(revision) = self.pump_one(id, None).await?
            {
                self.send(self.response(id, revision)).await?;
            }
        }
        Ok(())
    }
}
