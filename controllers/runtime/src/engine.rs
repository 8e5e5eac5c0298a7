//! The one engine all controllers run on: keys from the caches, a queue, observe, reconcile, act.
//!
//! A term's first reconcile waits until the controller's caches have caught up with the election. From then on events enqueue keys,
//! and a slow resync enqueues each key that nothing else will. A write that only the resync has caused shows that an event handler
//! is missing, so it is counted and logged.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::ObjectReference;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;
use xebec_client::{
    ObjectKey,
    panics::{self, Panic},
};
use xebec_controllers_core::{Action, Failure, meta};

use crate::{
    context::Context,
    execute::{Error, Executor, PendingWrite},
    key_objects,
    work_queue::WorkQueue,
    workload_metrics::JobSync,
};

/// How long one attempt waits for the caches to show this process's own writes.
const CATCH_UP_MAX: Duration = Duration::from_secs(5);
/// After this long, a cache that does not show a write is asked to catch up. The write may have been undone before a relist.
const WRITE_REMEMBERED_MAX: Duration = Duration::from_secs(30);
/// How long a leader's controller may wait for its caches, or spend on one key, before its health check fails.
const STALL_MAX: Duration = Duration::from_secs(300);
/// The time over which a resync spreads the keys of one controller.
pub(crate) const RESYNC_PERIOD: Duration = Duration::from_mins(10);
/// The first pause after a panic, which is unlikely to go away by itself.
const PANIC_RETRY_MIN: Duration = Duration::from_secs(1);

/// A reconcile that needs live reads.
pub(crate) type Observing<'a> = BoxFuture<'a, Result<Vec<Action>, kube::Error>>;
/// The same, with `None` for a decision that is put off.
pub(crate) type Deferring<'a> = BoxFuture<'a, Result<Option<Vec<Action>>, kube::Error>>;

/// What a controller decides on.
pub(crate) enum Decide {
    /// Decides from the informer caches, without a request.
    Cached(fn(&Context, &ObjectKey, Option<Failure>) -> Vec<Action>),
    /// The caches, and live reads.
    Live(for<'a> fn(&'a Context, &'a Executor, &'a ObjectKey) -> Observing<'a>),
    /// As `Live`, and why the previous attempt failed.
    LiveWithFailure(for<'a> fn(&'a Context, &'a Executor, &'a ObjectKey, Option<Failure>) -> Observing<'a>),
    /// As `LiveWithFailure`, but it may leave a slow read to a task, which must enqueue the key. That frees the worker, and
    /// counts neither as a success nor as a failure.
    Deferrable(for<'a> fn(&'a Context, &'a Executor, &'a ObjectKey, Option<Failure>) -> Deferring<'a>),
}

/// One controller: its informers, event handlers and reconcile function.
pub(crate) struct Controller {
    /// Upstream's name, as in `--controllers`.
    pub(crate) name: &'static str,
    /// Waits until every cache that `decide` reads has reached the store's revision at the election.
    pub(crate) synced: for<'a> fn(&'a Context) -> BoxFuture<'a, ()>,
    /// The event handlers, which enqueue keys.
    pub(crate) wake: fn(&Arc<Context>, &WorkQueue),
    /// Every key there is, for the start of a leadership and for the resync.
    pub(crate) keys: fn(&Context) -> Vec<ObjectKey>,
    /// Computes the actions for one key.
    pub(crate) decide: Decide,
    /// Whether keys may be worked on at the same time.
    pub(crate) concurrent: bool,
}

#[derive(Default)]
struct KeyState {
    /// Own writes per key.
    writes: HashMap<ObjectKey, (Instant, Vec<PendingWrite>)>,
    /// Why a key failed last.
    failures: HashMap<ObjectKey, Failure>,
}

/// A controller with its queue, which outlives leaderships.
pub(crate) struct ControllerLoop {
    controller: &'static Controller,
    context: Arc<Context>,
    queue: WorkQueue,
    state: Mutex<KeyState>,
    /// Since when it has been waiting for its caches in this term.
    syncing_since: Mutex<Option<Instant>>,
}

impl ControllerLoop {
    pub(crate) fn new(controller: &'static Controller, context: &Arc<Context>) -> Arc<Self> {
        let queue = WorkQueue::new(context.metrics.queue(controller.name));
        (controller.wake)(context, &queue);
        wake_by_cancelled_deletions(controller, context, &queue);
        Arc::new(Self {
            controller,
            context: Arc::clone(context),
            queue,
            state: Mutex::default(),
            syncing_since: Mutex::default(),
        })
    }

    pub(crate) fn name(&self) -> &'static str {
        self.controller.name
    }

    pub(crate) fn queue(&self) -> &WorkQueue {
        &self.queue
    }

    /// Why the controller makes no progress, if it is stalled. Meaningful only while this process leads.
    pub(crate) fn stall(&self) -> Option<String> {
        if self.syncing_since.lock().is_some_and(|since| since.elapsed() > STALL_MAX) {
            return Some(format!("its caches have not synced for more than {STALL_MAX:?}"));
        }
        let (key, _) = self.queue.longest_running().filter(|(_, time)| *time > STALL_MAX)?;
        Some(format!("reconciling {key} has taken more than {STALL_MAX:?}"))
    }

    /// Reconciles until `stop`. Work in flight is then dropped; the fence already rejects its writes.
    pub(crate) async fn lead(self: Arc<Self>, executor: Executor, workers: usize, stop: CancellationToken) {
        let work = async {
            *self.syncing_since.lock() = Some(Instant::now());
            (self.controller.synced)(&self.context).await;
            *self.syncing_since.lock() = None;

            let _open = self.queue.begin_term();
            // An earlier leadership of this process may have ended in the middle of a key. What it wrote is still
            // waited for.
            self.state.lock().failures.clear();
            for key in (self.controller.keys)(&self.context) {
                self.queue.add(key);
            }

            let workers = if self.controller.concurrent { workers.max(1) } else { 1 };
            tokio::join!(futures::future::join_all((0..workers).map(|_| self.work(&executor))), self.resync());
        };

        tokio::select! {
            () = stop.cancelled() => {}
            () = work => {}
        }
    }

    /// Enqueues the keys one after the other, once in each period, for ever. One that is reconciled meanwhile is left out.
    async fn resync(&self) {
        loop {
            let started = Instant::now();
            let count = self.queue.begin_resync((self.controller.keys)(&self.context));

            for number in 1..=count {
                sleep_until(started + RESYNC_PERIOD.mul_f64(number as f64 / count as f64)).await;
                self.queue.resync_next(RESYNC_PERIOD);
            }
            sleep_until(started + RESYNC_PERIOD).await;
        }
    }

    fn report_correction(&self, key: &ObjectKey, written: &[PendingWrite]) {
        let Some(first) = written.first() else { return };
        self.queue.corrections().inc();
        tracing::warn!(
            controller = self.controller.name, %key, resource = %first.resource, object = %first.key, writes = written.len(),
            "resync corrected a missed change"
        );
    }

    async fn work(&self, executor: &Executor) {
        while let Some(work) = self.queue.next().await {
            let key = (*work.key).clone();
            let span = tracing::info_span!("reconcile", controller = self.controller.name, %key);
            let mut sync = JobSync::begin(self.controller.name, &self.context, &key);
            let attempt = self.attempt(executor, &key, sync.as_mut());
            let outcome = panics::catch(self.controller.name, attempt).instrument(span).await;
            if let (Some(mut sync), Ok(Ok(_) | Err(Error::Behind))) = (sync, &outcome) {
                sync.succeeded();
            }

            match outcome {
                Ok(Ok(wake)) => self.queue.succeeded(key, wake),
                Ok(Err(Error::Deferred)) => {}
                Err(panic) => {
                    let object = self.object(&key);
                    self.queue.failed_for_at_least(key, PANIC_RETRY_MIN);
                    executor.run(panic_events(self.controller.name, object, &panic)).await;
                }
                Ok(Err(error)) => {
                    let pause = self.queue.failed(key.clone());
                    if error.is_expected() {
                        tracing::debug!(controller = self.controller.name, %key, %error, ?pause, "cache is stale; retrying");
                    } else {
                        tracing::warn!(controller = self.controller.name, %key, %error, ?pause, "failed to reconcile; retrying");
                    }
                }
            }

            drop(work);
            // A reconcile that writes nothing never waits: a long queue would starve the leader election's heartbeats.
            tokio::task::yield_now().await;
        }
    }

    fn object(&self, key: &ObjectKey) -> Option<ObjectReference> {
        key_objects::lookup_of(self.controller.name)?(&self.context.informers, key)
    }

    /// Whether the caches show these writes of this process, or what came after them.
    async fn caches_have(&self, writes: &[PendingWrite], written_at: Instant) -> bool {
        let informers = &self.context.informers;
        if timeout(CATCH_UP_MAX, informers.until_shown(writes)).await.is_ok() {
            return true;
        }
        written_at.elapsed() >= WRITE_REMEMBERED_MAX
            && timeout(CATCH_UP_MAX, informers.catch_up_past(writes)).await.is_ok()
    }

    async fn decide(&self, executor: &Executor, key: &ObjectKey) -> Result<Vec<Action>, Error> {
        let failure = self.state.lock().failures.remove(key);
        let decided = match self.controller.decide {
            Decide::Cached(decide) => Ok(decide(&self.context, key, failure)),
            Decide::Live(decide) => decide(&self.context, executor, key).await,
            Decide::LiveWithFailure(decide) => decide(&self.context, executor, key, failure).await,
            Decide::Deferrable(decide) => {
                let Some(decided) = decide(&self.context, executor, key, failure.clone()).await.transpose() else {
                    self.state.lock().failures.extend(failure.map(|failure| (key.clone(), failure)));
                    return Err(Error::Deferred);
                };
                decided
            }
        };

        decided.map_err(|source| Error::Request {
            action: "observe".to_owned(),
            failure: None,
            source: Box::new(source),
        })
    }

    async fn attempt(
        &self,
        executor: &Executor,
        key: &ObjectKey,
        sync: Option<&mut JobSync>,
    ) -> Result<Option<Duration>, Error> {
        xebec_failpoints::crash::at_object(&key.name, || self.object(key).is_some());

        let before = self.state.lock().writes.remove(key);
        if let Some((at, writes)) = before
            && !self.caches_have(&writes, at).await
        {
            self.state.lock().writes.insert(key.clone(), (at, writes));
            return Err(Error::Behind);
        }

        let mut actions = self.decide(executor, key).await?;
        if let Some(sync) = sync {
            sync.decided(&actions);
        }

        // After the decision, so that an event which came meanwhile counts, and before the writes cause events themselves.
        let is_resync = self.queue.take_resync(key);
        if actions.is_empty() {
            return Ok(None);
        }

        tracing::debug!(?actions, "reconciling");
        for action in &mut actions {
            self.context.informers.keep_unknown_fields(action);
        }

        let done = executor.run_after(self.queue.failures(key), actions).await;
        if is_resync {
            self.report_correction(key, &done.written);
        }

        // A deadline holds even if an action failed. A batch's request to go on at once does not: it would defeat the back-off.
        if let (Err(_), Some(after)) = (&done.result, done.wake)
            && !after.is_zero()
        {
            self.queue.add_after(key.clone(), after);
        }

        let mut state = self.state.lock();
        if !done.written.is_empty() {
            // Before the map grows: a key whose object is gone may never be reconciled again.
            if state.writes.len() == state.writes.capacity() {
                state.writes.retain(|_, (at, _)| at.elapsed() < WRITE_REMEMBERED_MAX);
            }
            state.writes.insert(key.clone(), (Instant::now(), done.written));
        }
        if let Err(Error::Request { failure: Some(failure), .. }) = &done.result {
            state.failures.insert(key.clone(), (**failure).clone());
        }
        done.result.map(|()| done.wake)
    }
}

/// Enqueues a namespace's keys when an undo cancels its deletion. A creation that was refused meanwhile is not tried again.
fn wake_by_cancelled_deletions(controller: &'static Controller, context: &Arc<Context>, queue: &WorkQueue) {
    let weak = Arc::downgrade(context);
    let queue = queue.clone();
    context.informers.namespaces.on_change(move |change| {
        let (Some(old), Some(new), Some(context)) = (&change.old, &change.new, weak.upgrade()) else { return };
        if meta::is_deleting(&**old) && !meta::is_deleting(&**new) && queue.is_open() {
            for key in (controller.keys)(&context).into_iter().filter(|key| key.namespace == change.key.name) {
                queue.add(key);
            }
        }
    });
}

/// The Event that reports a panic on its object, if the key stands for one.
pub(crate) fn panic_events(controller: &str, object: Option<ObjectReference>, panic: &Panic) -> Vec<Action> {
    let Some(object) = object else { return Vec::new() };
    let message = format!("{controller}: {panic}");
    vec![Action::Event { involved: Box::new(object), warning: true, reason: Panic::REASON, message }]
}
