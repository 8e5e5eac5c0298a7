//! Feeds: background tasks that each keep one value current while pages read it.

use std::{any::Any, collections::HashMap, sync::Arc};

use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Duration, Instant, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use super::ApiError;

/// Feeds of one user; beyond it, the one that was read longest ago is stopped.
const FEEDS_MAX: usize = 96;
/// Time for a feed's first value.
const FIRST_VALUE_TIMEOUT: Duration = Duration::from_secs(60);

/// A value, and the error that has kept it from being updated, if any.
#[derive(Clone, Debug)]
pub struct Reading<T> {
    pub value: T,
    pub stale: Option<ApiError>,
}

type State<T> = Option<Result<Reading<T>, ApiError>>;

/// A task's end of its feed.
pub struct Publisher<T> {
    state: watch::Sender<State<T>>,
    changed: watch::Sender<()>,
    last_read: Arc<Mutex<Instant>>,
}

impl<T> Publisher<T> {
    pub fn publish(&self, value: T) {
        self.state.send_replace(Some(Ok(Reading { value, stale: None })));
        self.changed.send_replace(());
    }

    /// Keeps the last value through a transient error, and drops it otherwise.
    pub fn fail(&self, error: ApiError) {
        self.state.send_modify(|state| match state {
            Some(Ok(reading)) if error.is_transient() => reading.stale = Some(error),
            _ => *state = Some(Err(error)),
        });
        self.changed.send_replace(());
    }

    /// Time since a page read the feed.
    pub fn idle(&self) -> Duration {
        self.last_read.lock().elapsed()
    }
}

struct Entry {
    /// A `watch::Receiver<State<T>>`.
    state: Box<dyn Any + Send>,
    last_read: Arc<Mutex<Instant>>,
    idle_max: Duration,
    _task: AbortOnDropHandle<()>,
}

/// The running feeds, by the type of their value and a key.
#[derive(Default)]
pub struct Feeds {
    entries: Mutex<HashMap<(std::any::TypeId, String), Entry>>,
    changed: watch::Sender<()>,
}

impl Feeds {
    /// Reads a feed, which `task` is started for unless it runs. It stops when it has not been read for `idle_max`.
    pub async fn read<T, Task>(
        &self,
        key: &str,
        idle_max: Duration,
        task: impl FnOnce(Publisher<T>) -> Task,
    ) -> Result<Reading<T>, ApiError>
    where
        T: Clone + Send + Sync + 'static,
        Task: Future<Output = ()> + Send + 'static,
    {
        let mut state = self.subscribe(key, idle_max, task);
        let first = timeout(FIRST_VALUE_TIMEOUT, state.wait_for(Option::is_some)).await;
        let reading = first.ok().and_then(Result::ok).and_then(|state| state.clone());
        reading.unwrap_or_else(|| Err(ApiError::Unreachable(format!("no response within {FIRST_VALUE_TIMEOUT:?}"))))
    }

    /// As [`Self::read`], but `None` in place of waiting for the first value, which [`Self::changes`] announces.
    pub fn peek<T, Task>(&self, key: &str, idle_max: Duration, task: impl FnOnce(Publisher<T>) -> Task) -> State<T>
    where
        T: Clone + Send + Sync + 'static,
        Task: Future<Output = ()> + Send + 'static,
    {
        self.subscribe(key, idle_max, task).borrow().clone()
    }

    fn subscribe<T: Send + Sync + 'static, Task: Future<Output = ()> + Send + 'static>(
        &self,
        key: &str,
        idle_max: Duration,
        task: impl FnOnce(Publisher<T>) -> Task,
    ) -> watch::Receiver<State<T>> {
        let mut entries = self.entries.lock();
        let key = (std::any::TypeId::of::<T>(), key.to_owned());
        if entries.len() >= FEEDS_MAX && !entries.contains_key(&key) {
            let oldest = entries.iter().min_by_key(|(_, entry)| (entry.idle_max, *entry.last_read.lock()));
            if let Some(oldest) = oldest.map(|(key, _)| key.clone()) {
                entries.remove(&oldest);
            }
        }

        let entry = entries.entry(key).or_insert_with(|| {
            let (sender, receiver) = watch::channel(None);
            let last_read = Arc::new(Mutex::new(Instant::now()));
            let publisher = Publisher { state: sender, changed: self.changed.clone(), last_read: last_read.clone() };
            let task = AbortOnDropHandle::new(tokio::spawn(task(publisher)));
            Entry { state: Box::new(receiver), last_read, idle_max, _task: task }
        });

        *entry.last_read.lock() = Instant::now();
        entry.state.downcast_ref::<watch::Receiver<State<T>>>().expect("the key includes the type").clone()
    }

    /// Notified when any feed has a new value.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    pub fn stop_idle(&self) {
        self.entries.lock().retain(|_, entry| entry.last_read.lock().elapsed() < entry.idle_max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    async fn after(error: ApiError) -> Result<Reading<u8>, ApiError> {
        let task = async |publisher: Publisher<u8>| {
            publisher.publish(1);
            publisher.fail(error);
        };
        Feeds::default().read("a", MINUTE, task).await
    }

    #[tokio::test]
    async fn a_value_outlasts_a_lost_connection_but_not_a_lost_permission() {
        let kept = after(ApiError::Unreachable("reset".into())).await.unwrap();
        assert_eq!((kept.value, kept.stale.is_some()), (1, true));
        assert_eq!(after(ApiError::rejected(403, "forbidden")).await.unwrap_err().code(), 403);
    }

    #[tokio::test]
    async fn a_peek_does_not_wait_and_its_value_is_announced() {
        let feeds = Feeds::default();
        let mut changes = feeds.changes();
        let peek = || feeds.peek("a", MINUTE, |feed: Publisher<u8>| async move { feed.publish(1) });
        assert!(peek().is_none());

        changes.changed().await.unwrap();
        assert_eq!(peek().unwrap().unwrap().value, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_feed_is_shared_until_it_is_idle() {
        let feeds = Feeds::default();
        let read =
            async |value: u8| feeds.read("a", MINUTE, async move |feed| feed.publish(value)).await.unwrap().value;
        assert_eq!((read(1).await, read(2).await), (1, 1));
        tokio::time::advance(MINUTE).await;
        feeds.stop_idle();
        assert_eq!(read(3).await, 3);
    }
}
