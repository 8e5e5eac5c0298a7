//! The reflector: keeps a cache in sync with the API server, by list and watch.

use std::time::Duration;
use tokio_util::sync::CancellationToken;

use crate::list_watch::{Error, EventType, ListWatch};

/// First pause after a list or watch that failed or made no progress.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
/// Longest pause. Short, because a cache that is behind holds up everything built on it.
const BACKOFF_MAX: Duration = Duration::from_secs(5);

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

struct Reflector {
    source: ListWatch,
    sink: Sink,
    /// What the next watch resumes from; empty if a list has to come first.
    resource_version: String,
}

/// Runs a reflector until `stop`.
pub(crate) fn start(kind: String, source: ListWatch, sink: Sink, stop: CancellationToken) {
    let reflector = Reflector { source, sink, resource_version: String::new() };
    tokio::spawn(async move {
        tokio::select! {
            biased;
            () = stop.cancelled() => {}
            () = reflector.run(&kind) => {}
        }
    });
}

impl Reflector {
    async fn run(mut self, kind: &str) {
        let mut backoff = BACKOFF_MIN;
        loop {
            let before = self.resource_version.clone();
            let result = if before.is_empty() { self.list().await } else { self.watch().await };

            let has_advanced = !self.resource_version.is_empty() && self.resource_version != before;
            if has_advanced || result.is_ok() {
                backoff = BACKOFF_MIN;
            }

            match result {
                Ok(()) if has_advanced => continue,
                Ok(()) => {}
                Err(error) => {
                    tracing::warn!(kind, %error, "failed to list or watch; retrying");
                    if error.needs_list() {
                        self.resource_version.clear();
                    }
                }
            }
            tokio::time::sleep(crate::jitter(backoff, 0.5)).await;
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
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

    async fn watch(&mut self) -> Result<(), Error> {
        let mut watch = self.source.watch(&self.resource_version).await?;
        while let Some((event_type, object)) = watch.next().await? {
            match event_type {
                EventType::AddedOrModified => (self.sink)(Update::Applied(&object.encoded))?,
                EventType::Difference => (self.sink)(Update::Difference(&object.encoded))?,
                EventType::Deleted => (self.sink)(Update::Deleted(&object.encoded))?,
                EventType::Bookmark => {}
            }
            self.resource_version = object.resource_version;

            // A backlog of events must not keep other tasks from running.
            tokio::task::coop::consume_budget().await;
        }
        Ok(())
    }
}
