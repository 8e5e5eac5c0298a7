//! The reflector: keeps a cache in sync with the API server, by list and watch.
//!
//! A watch may be behind by any amount without a sign. So a reflector can be asked to [catch up](CatchUps), which proves that its
//! cache has every change up to the request, deletions included:
//!
//! 1. It drops its watch and its back-off, and reads the store's revision with a consistent list of one object.
//! 2. It opens a short watch, until an event or a bookmark has that revision. A watch gets a bookmark 2 s before its end, so
//!    Xebec's API server sends one right after the events that the cache lacks.
//! 3. If that watch brings nothing, as from a stock or an aggregated server, it lists the collection.

use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::last_failure::LastFailure;
use crate::list_watch::{Error, EventType, Format, ListWatch, Raw};

/// First pause after a list or watch that failed or made no progress.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
/// Longest pause. Short, because a cache that is behind holds up everything built on it.
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// Shortest pause after a 429, of which jitter leaves the second that `Retry-After` asks for. The nodes of a failed master bring
/// tens of thousands of watches to the next one.
const BACKOFF_THROTTLED_MIN: Duration = Duration::from_secs(2);
/// The `timeoutSeconds` of a watch that is to get its last bookmark at once.
const SHORT_WATCH_SECONDS: u32 = 2;
/// Time without an event after which a short watch counts as ended.
const SHORT_WATCH_SILENCE_MAX: Duration = Duration::from_secs(3);

/// What a cache is told. Objects are JSON, or protobuf in its envelope.
pub(crate) enum Update<'a> {
    ListBegins,
    Listed(&'a [u8]),
    ListEnds,
    Applied(&'a [u8]),
    Difference(&'a [u8]),
    Deleted(&'a [u8]),
}

pub(crate) type Sink = Box<dyn FnMut(Update<'_>) -> Result<(), Error> + Send + Sync>;

/// The requests to catch up, by their numbers. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct CatchUps {
    requested: watch::Sender<u64>,
    served: watch::Sender<u64>,
}

impl CatchUps {
    pub(crate) fn request(&self) {
        self.requested.send_modify(|latest| *latest += 1);
    }

    /// Waits until every request so far has been served.
    pub(crate) async fn served(&self) {
        let latest = self.latest();
        self.served.subscribe().wait_for(|served| *served >= latest).await.expect("the sender lives in self");
    }

    fn latest(&self) -> u64 {
        *self.requested.borrow()
    }

    /// Does `work`, unless a request after the one numbered `known` comes first.
    async fn unless_requested<T>(&self, known: u64, work: impl Future<Output = T>) -> Option<T> {
        let mut requested = self.requested.subscribe();
        tokio::select! {
            biased;
            _ = requested.wait_for(|latest| *latest > known) => None,
            done = work => Some(done),
        }
    }
}

struct Reflector {
    source: ListWatch,
    sink: Sink,
    /// What the next watch resumes from; empty if a list has to come first.
    resource_version: String,
    failure: LastFailure,
}

/// Runs a reflector until `stop`.
pub(crate) fn start(
    kind: String,
    source: ListWatch,
    sink: Sink,
    catch_ups: CatchUps,
    failure: LastFailure,
    stop: CancellationToken,
) {
    let reflector = Reflector { source, sink, resource_version: String::new(), failure };
    tokio::spawn(async move {
        tokio::select! {
            biased;
            () = stop.cancelled() => {}
            () = reflector.run(&kind, &catch_ups) => {}
        }
    });
}

impl Reflector {
    async fn run(mut self, kind: &str, catch_ups: &CatchUps) {
        let mut backoff = BACKOFF_MIN;
        loop {
            let before = self.resource_version.clone();
            // Read before the store is asked: a later request needs a later revision.
            let request = catch_ups.latest();
            let must_catch_up = before.is_empty() || request > *catch_ups.served.borrow();

            let result = if must_catch_up {
                self.catch_up().await.inspect(|()| catch_ups.served.send_modify(|served| *served = request))
            } else {
                catch_ups.unless_requested(request, self.watch()).await.unwrap_or(Ok(()))
            };

            self.failure.record(&result);

            let has_advanced = !self.resource_version.is_empty() && self.resource_version != before;
            if has_advanced || result.is_ok() {
                backoff = BACKOFF_MIN;
            }

            match result {
                Ok(()) if has_advanced || must_catch_up => continue,
                Ok(()) => {}
                Err(error) => {
                    if is_routine(self.source.format, &error) {
                        tracing::debug!(kind, %error, "failed to list or watch; retrying");
                    } else {
                        tracing::warn!(kind, %error, "failed to list or watch; retrying");
                    }
                    if error.needs_list() {
                        self.resource_version.clear();
                    }
                    if matches!(error, Error::Status { code: 429, .. }) {
                        backoff = backoff.max(BACKOFF_THROTTLED_MIN);
                    }
                }
            }

            let pause = tokio::time::sleep(crate::jitter(backoff, 0.5));
            backoff = match catch_ups.unless_requested(request, pause).await {
                Some(()) => (backoff * 2).min(BACKOFF_MAX),
                None => BACKOFF_MIN,
            };
        }
    }

    /// `None` before a list, and if the server's versions are not numbers.
    fn revision(&self) -> Option<u64> {
        self.resource_version.parse().ok()
    }

    /// Brings the cache to the store's present revision.
    async fn catch_up(&mut self) -> Result<(), Error> {
        let Some(cached) = self.revision() else { return self.list().await };

        // A store that is behind the cache has been restored, and a watch would never tell what it has lost.
        let stored = self.source.revision().await?.filter(|stored| *stored >= cached);
        match stored {
            Some(stored) if self.watch_until(stored).await? => Ok(()),
            _ => self.list().await,
        }
    }

    /// Whether short watches have reached `revision`. A backlog may take several, each of which must advance.
    async fn watch_until(&mut self, revision: u64) -> Result<bool, Error> {
        while self.revision() < Some(revision) {
            let before = self.revision();
            let mut watch = self.source.watch_for(&self.resource_version, SHORT_WATCH_SECONDS).await?;
            while self.revision() < Some(revision) {
                let next = tokio::time::timeout(SHORT_WATCH_SILENCE_MAX, watch.next()).await;
                let Some((event_type, object)) = next.unwrap_or(Ok(None))? else { break };
                self.apply(event_type, object).await?;
            }

            if self.revision() <= before {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn list(&mut self) -> Result<(), Error> {
        (self.sink)(Update::ListBegins)?;

        let mut continue_token = None;
        loop {
            let (items, metadata) = self.source.list(continue_token).await?;
            for item in items {
                (self.sink)(Update::Listed(&item.encoded))?;
                tokio::task::coop::consume_budget().await;
            }

            continue_token = metadata.continue_.filter(|token| !token.is_empty());
            if continue_token.is_none() {
                let version = metadata.resource_version.filter(|version| !version.is_empty());
                self.resource_version = version.ok_or(Error::Protocol("a list has no resourceVersion"))?;
                (self.sink)(Update::ListEnds)?;
                return Ok(());
            }
        }
    }

    /// Cancel safe: an event and its version are recorded together.
    async fn watch(&mut self) -> Result<(), Error> {
        let mut watch = self.source.watch(&self.resource_version).await?;
        self.failure.clear();
        while let Some((event_type, object)) = watch.next().await? {
            self.apply(event_type, object).await?;
        }
        Ok(())
    }

    async fn apply(&mut self, event_type: EventType, object: Raw) -> Result<(), Error> {
        match event_type {
            EventType::AddedOrModified => (self.sink)(Update::Applied(&object.encoded))?,
            EventType::Difference => (self.sink)(Update::Difference(&object.encoded))?,
            EventType::Deleted => (self.sink)(Update::Deleted(&object.encoded))?,
            EventType::Bookmark => {}
        }
        self.resource_version = object.resource_version;

        // A backlog of events must not keep other tasks from running.
        tokio::task::coop::consume_budget().await;
        Ok(())
    }
}

/// Whether a failure needs no warning. An aggregated API may be down for days, and its APIService reports that. A resourceVersion
/// expires whenever a watch has been away for long, and flow control rejects many watches after a failover.
fn is_routine(format: Format, error: &Error) -> bool {
    matches!(format, Format::Metadata) || matches!(error, Error::Status { code: 410 | 429, .. })
}

#[cfg(test)]
mod tests;
