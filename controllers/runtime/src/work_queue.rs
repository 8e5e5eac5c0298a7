//! A controller's work queue, with the timings behind its metrics and its health check.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use tokio::time::Instant;
use xebec_client::{
    ObjectKey, Queue,
    queue::{Item, RETRY_MIN},
};

use crate::metrics::QueueMetrics;

/// The queue. Clones share it.
#[derive(Clone)]
pub(crate) struct WorkQueue(Arc<Shared>);

struct Shared {
    queue: Queue<ObjectKey>,
    /// When each waiting key was added. Like the queue, it has at most one entry for a key.
    added: Mutex<HashMap<ObjectKey, Instant>>,
    /// When each reconcile in flight began.
    started: Mutex<HashMap<ObjectKey, Instant>>,
    /// The keys of the resync's period that have not been reconciled in it.
    unvisited: Mutex<BTreeSet<ObjectKey>>,
    /// The keys that the resync has added, and nothing else since.
    resynced: Mutex<HashSet<ObjectKey>>,
    metrics: QueueMetrics,
    /// The terms that hold it open. An aborted term may be dropped only after the next has begun.
    terms: AtomicUsize,
}

/// Holds a queue open until it is dropped.
pub(crate) struct OpenQueue(WorkQueue);

impl Drop for OpenQueue {
    fn drop(&mut self) {
        self.0.0.terms.fetch_sub(1, Ordering::SeqCst);
    }
}

/// A key that is being reconciled until this is dropped.
pub(crate) struct Work {
    pub(crate) key: Item<ObjectKey>,
    queue: WorkQueue,
}

impl WorkQueue {
    pub(crate) fn new(metrics: QueueMetrics) -> Self {
        Self(Arc::new(Shared {
            queue: Queue::new(),
            added: Mutex::default(),
            started: Mutex::default(),
            unvisited: Mutex::default(),
            resynced: Mutex::default(),
            metrics,
            terms: AtomicUsize::new(0),
        }))
    }

    /// Whether it takes keys. A standby's would grow with every object that ever existed, and a term begins with all keys anyway.
    pub(crate) fn is_open(&self) -> bool {
        self.0.terms.load(Ordering::SeqCst) > 0
    }

    pub(crate) fn add(&self, key: ObjectKey) {
        if !self.is_open() {
            return;
        }

        self.0.resynced.lock().remove(&key);
        self.0.added.lock().entry(key.clone()).or_insert_with(|| {
            self.0.metrics.adds.inc();
            Instant::now()
        });
        self.0.queue.add(key);
    }

    pub(crate) fn add_after(&self, key: ObjectKey, delay: Duration) {
        if self.is_open() {
            self.0.resynced.lock().remove(&key);
            self.0.queue.add_after(key, delay);
        }
    }

    /// Begins a period of the resync, and returns the number of distinct keys.
    pub(crate) fn begin_resync(&self, keys: Vec<ObjectKey>) -> usize {
        let keys = BTreeSet::from_iter(keys);
        let count = keys.len();
        *self.0.unvisited.lock() = keys;
        count
    }

    /// Adds the next key that has had no reconcile in this period, unless it will have one within `period` anyway.
    pub(crate) fn resync_next(&self, period: Duration) {
        let Some(key) = self.0.unvisited.lock().pop_first() else { return };

        let mut resynced = self.0.resynced.lock();
        if self.0.queue.is_idle_for(&key, period) {
            resynced.insert(key.clone());
            self.0.queue.add(key);
        }
    }

    /// Whether only the resync has added the key. That is forgotten by asking.
    pub(crate) fn take_resync(&self, key: &ObjectKey) -> bool {
        self.0.resynced.lock().remove(key)
    }

    /// The reconciles that wrote although only the resync had added their key.
    pub(crate) fn corrections(&self) -> &Counter {
        &self.0.metrics.corrections
    }

    /// Opens the queue, and restarts the waiting times of what an earlier term left.
    pub(crate) fn begin_term(&self) -> OpenQueue {
        let now = Instant::now();
        for added in self.0.added.lock().values_mut() {
            *added = now;
        }

        self.0.resynced.lock().clear();
        self.0.terms.fetch_add(1, Ordering::SeqCst);
        OpenQueue(self.clone())
    }

    pub(crate) async fn next(&self) -> Option<Work> {
        let key = self.0.queue.next().await?;
        if let Some(added) = self.0.added.lock().remove(&*key) {
            self.0.metrics.queue_duration.observe(added.elapsed().as_secs_f64());
        } else {
            // A delayed key is counted when it is due.
            self.0.metrics.adds.inc();
        }
        self.0.started.lock().insert((*key).clone(), Instant::now());
        Some(Work { key, queue: self.clone() })
    }

    /// Resets the key's back-off, and adds it again after `requeue_after` if that is given.
    pub(crate) fn succeeded(&self, key: ObjectKey, requeue_after: Option<Duration>) {
        self.0.unvisited.lock().remove(&key);
        self.0.queue.forget(&key);
        if let Some(after) = requeue_after {
            self.0.queue.add_after(key, after);
        }
    }

    /// Adds the key again after its back-off, which is returned.
    pub(crate) fn failed(&self, key: ObjectKey) -> Duration {
        self.failed_for_at_least(key, RETRY_MIN)
    }

    /// How often the key has failed since its last success.
    pub(crate) fn failures(&self, key: &ObjectKey) -> u32 {
        self.0.queue.failures(key)
    }

    /// As [`Self::failed`], with a back-off that begins at `first`.
    pub(crate) fn failed_for_at_least(&self, key: ObjectKey, first: Duration) -> Duration {
        self.0.metrics.retries.inc();
        self.0.resynced.lock().remove(&key);
        self.0.queue.add_rate_limited_from(key, first)
    }

    /// The reconcile in flight that began first, and how long it has run.
    pub(crate) fn longest_running(&self) -> Option<(ObjectKey, Duration)> {
        let started = self.0.started.lock();
        started.iter().min_by_key(|(_, at)| **at).map(|(key, at)| (key.clone(), at.elapsed()))
    }

    /// Brings the gauges up to date, before a scrape.
    pub(crate) fn update_gauges(&self) {
        let metrics = &self.0.metrics;
        metrics.depth.set(i64::try_from(self.0.queue.len()).unwrap_or(i64::MAX));
        metrics.longest_running.set(self.longest_running().map_or(0.0, |(_, time)| time.as_secs_f64()));
        let unfinished: Duration = self.0.started.lock().values().map(Instant::elapsed).sum();
        metrics.unfinished_work.set(unfinished.as_secs_f64());
    }
}

impl Drop for Work {
    fn drop(&mut self) {
        let shared = &self.queue.0;
        if let Some(started) = shared.started.lock().remove(&*self.key) {
            shared.metrics.work_duration.observe(started.elapsed().as_secs_f64());
        }
    }
}
