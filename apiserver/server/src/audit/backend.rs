//! An audit backend: a bounded queue of events, and a task that writes them in batches.

use super::flags::Mode;
use super::log_file::LogFile;
use crate::kubeconfig_webhook::{KubeconfigWebhook, WebhookError};
use parking_lot::Mutex;
use std::io::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::Instant;

/// Memory of the events in one queue. The largest event has two bodies and their escapes.
const QUEUE_BYTES_MAX: u32 = 64 << 20;
/// A batch ends with the event that takes it beyond this size.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// Longest wait of a request for a blocking backend.
const BLOCKING_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit of one attempt to deliver a batch to a webhook.
const WEBHOOK_TIMEOUT: Duration = Duration::from_secs(30);

/// Where events go.
pub(super) enum Sink {
    Stdout,
    File(Arc<Mutex<LogFile>>),
    Webhook { webhook: Box<KubeconfigWebhook>, backoff: Duration },
}

/// The bounds of a queue and its batches.
#[derive(Clone, Copy)]
pub(super) struct Batching {
    pub(super) queued_events_max: usize,
    pub(super) batch_events_max: usize,
    pub(super) wait_max: Duration,
}

struct Queued {
    /// `None` asks for a flush.
    event: Option<(Arc<str>, OwnedSemaphorePermit)>,
    /// Receives whether the batch was written. A batch with a waiter is written at once.
    written: Option<oneshot::Sender<bool>>,
}

/// The sending end of a backend. Its task ends when it is dropped.
pub(super) struct Backend {
    name: &'static str,
    mode: Mode,
    queue: mpsc::Sender<Queued>,
    queue_bytes: Arc<Semaphore>,
    dropped: AtomicU64,
}

impl Backend {
    pub(super) fn start(name: &'static str, mode: Mode, sink: Sink, batching: Batching) -> Self {
        let (queue, receiver) = mpsc::channel(batching.queued_events_max);
        tokio::spawn(write_batches(name, receiver, sink, batching));
        let queue_bytes = Arc::new(Semaphore::new(QUEUE_BYTES_MAX as usize));
        Self { name, mode, queue, queue_bytes, dropped: AtomicU64::new(0) }
    }

    /// Hands an event over. `false` if that failed and the mode is strict.
    pub(super) async fn emit(&self, event: &Arc<str>) -> bool {
        if self.mode == Mode::Batch {
            self.try_emit(event);
            return true;
        }

        let (written, result) = oneshot::channel();
        let enqueue = async {
            let permit = Arc::clone(&self.queue_bytes).acquire_many_owned(weight(event)).await.ok()?;
            self.queue.send(Queued { event: Some((Arc::clone(event), permit)), written: Some(written) }).await.ok()
        };

        let deadline = Instant::now() + BLOCKING_TIMEOUT;
        if !matches!(tokio::time::timeout_at(deadline, enqueue).await, Ok(Some(()))) {
            self.count_dropped();
        }
        matches!(tokio::time::timeout_at(deadline, result).await, Ok(Ok(true))) || self.mode != Mode::BlockingStrict
    }

    /// Queues an event without waiting, or drops it.
    pub(super) fn try_emit(&self, event: &Arc<str>) {
        let permit = Arc::clone(&self.queue_bytes).try_acquire_many_owned(weight(event));
        let queued = permit.map(|permit| Queued { event: Some((Arc::clone(event), permit)), written: None });
        if !queued.is_ok_and(|queued| self.queue.try_send(queued).is_ok()) {
            self.count_dropped();
        }
    }

    /// Waits until the events queued so far have been handled.
    pub(super) async fn flush(&self) {
        let (written, result) = oneshot::channel();
        if self.queue.send(Queued { event: None, written: Some(written) }).await.is_err() || result.await.is_err() {
            tracing::error!(backend = self.name, "failed to flush audit events");
        }
    }

    /// Logs the first, second, fourth, ... loss, so that an outage cannot flood the log.
    fn count_dropped(&self) {
        let total = self.dropped.fetch_add(1, Ordering::Relaxed) + 1;
        if total.is_power_of_two() {
            tracing::error!(backend = self.name, total, "audit queue is full; events dropped");
        }
    }
}

fn weight(event: &str) -> u32 {
    u32::try_from(event.len()).unwrap_or(u32::MAX).min(QUEUE_BYTES_MAX)
}

async fn write_batches(name: &'static str, mut queue: mpsc::Receiver<Queued>, sink: Sink, batching: Batching) {
    while let Some(first) = queue.recv().await {
        let batch = fill_batch(first, &mut queue, batching).await;
        let events: Vec<&str> = batch.iter().filter_map(|queued| Some(&*queued.event.as_ref()?.0)).collect();
        let result = if events.is_empty() { Ok(()) } else { sink.write(&events).await };
        if let Err(error) = &result {
            tracing::error!(backend = name, events = events.len(), %error, "failed to write audit events");
        }

        for waiter in batch.into_iter().filter_map(|queued| queued.written) {
            if waiter.send(result.is_ok()).is_err() {
                tracing::trace!(backend = name, "a request ended before its audit event was written");
            }
        }
    }
}

async fn fill_batch(first: Queued, queue: &mut mpsc::Receiver<Queued>, batching: Batching) -> Vec<Queued> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    let mut next = Some(first);
    let started = Instant::now();
    let mut wait = batching.wait_max;

    while let Some(queued) = next.take() {
        bytes += queued.event.as_ref().map_or(0, |(event, _)| event.len());
        if queued.written.is_some() {
            wait = Duration::ZERO;
        }
        batch.push(queued);

        if batch.len() < batching.batch_events_max && bytes < BATCH_BYTES_MAX {
            next = match wait.saturating_sub(started.elapsed()) {
                Duration::ZERO => queue.try_recv().ok(),
                left => tokio::time::timeout(left, queue.recv()).await.ok().flatten(),
            };
        }
    }
    batch
}

#[derive(Debug, thiserror::Error)]
enum SinkError {
    #[error(transparent)]
    Webhook(WebhookError),
    #[error(transparent)]
    File(#[from] std::io::Error),
    #[error(transparent)]
    Panic(#[from] tokio::task::JoinError),
}

impl Sink {
    async fn write(&self, events: &[&str]) -> Result<(), SinkError> {
        let file = match self {
            Self::Webhook { webhook, backoff } => {
                let items = events.join(",");
                let list = format!(
                    r#"{{"kind":"EventList","apiVersion":"audit.k8s.io/v1","metadata":{{}},"items":[{items}]}}"#
                );
                webhook.post(list.into(), WEBHOOK_TIMEOUT, *backoff).await.map_err(SinkError::Webhook)?;
                return Ok(());
            }
            Self::File(file) => Some(Arc::clone(file)),
            Self::Stdout => None,
        };

        let lines = events.join("\n") + "\n";
        let write = tokio::task::spawn_blocking(move || match file {
            Some(file) => file.lock().append(lines.as_bytes(), jiff::Timestamp::now()),
            None => std::io::stdout().write_all(lines.as_bytes()),
        });
        Ok(write.await??)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::audit::retention::Retention;

    #[tokio::test]
    async fn a_full_queue_drops_events_and_a_flush_writes_the_rest() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit.log");
        let file = LogFile::open(&path, 1 << 20, Retention::default()).unwrap();
        let batching = Batching { queued_events_max: 2, batch_events_max: 10, wait_max: Duration::from_secs(3600) };
        let backend = Backend::start("log", Mode::Batch, Sink::File(Arc::new(Mutex::new(file))), batching);
        // The runtime has one thread, so the writer cannot run in between.
        for event in ["a", "b", "c"] {
            backend.try_emit(&event.into());
        }
        backend.flush().await;
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "a\nb\n");
        assert_eq!(backend.dropped.load(Ordering::Relaxed), 1);
    }
}
