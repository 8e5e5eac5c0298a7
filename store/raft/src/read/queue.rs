//! Linearizable reads: one read index serves everyone who was waiting when it was asked for.
//!
//! A question costs as much as several reads, and is answered in less time than clients take to come back. Left to themselves, readers
//! would soon ask one by one, and keep all cores busy with that: 512 clients once got 11,000 reads a second so, and 27,000 in rounds. So
//! where there are several, the first lets all others go first who are ready to run, and they leave together.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, oneshot},
    task::yield_now,
};

use crate::{
    error::RequestFailure,
    node::retry::{REQUEST_TIMEOUT, limited},
};

/// Readers that may wait for an index.
const READERS_WAITING_MAX: usize = 20_000;

pub(crate) type ReadReply = oneshot::Sender<Result<u64, RequestFailure>>;

#[derive(Debug, Default)]
struct State {
    /// Who leaves when the first of them does.
    collecting: Vec<ReadReply>,
    /// Who belongs to the next round.
    ready: Vec<ReadReply>,
    /// How many wait for an index, in whatever state.
    waiting: usize,
    is_closed: bool,
}

/// The readers of a member that wait for an index.
#[derive(Debug, Default)]
pub(crate) struct Readers {
    state: Mutex<State>,
    round_ready: Notify,
}

/// Whoever gathers others. They leave when this is dropped, even if its own reader has gone away.
struct BatchGuard<'r> {
    readers: &'r Readers,
    has_others: bool,
}

impl Drop for BatchGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.readers.state.lock();
        let collected = std::mem::take(&mut state.collecting);
        state.ready.extend(collected);
        self.readers.round_ready.notify_one();
    }
}

impl Readers {
    /// An index that covers every write acknowledged before the call.
    ///
    /// # Errors
    /// Nobody knew one in time, or too many wait already.
    pub async fn index(&self) -> Result<u64, RequestFailure> {
        let (reply, answer) = oneshot::channel();
        if let Some(collecting) = self.join(reply)?
            && collecting.has_others
        {
            yield_now().await;
        }
        limited(REQUEST_TIMEOUT, answer).await?.unwrap_or(Err(RequestFailure::Stopped))
    }

    /// Joins those who gather, or is the first of them.
    fn join(&self, reply: ReadReply) -> Result<Option<BatchGuard<'_>>, RequestFailure> {
        let mut state = self.state.lock();
        if state.is_closed {
            return Err(RequestFailure::Stopped);
        }
        if state.waiting >= READERS_WAITING_MAX {
            return Err(RequestFailure::TooManyRequests);
        }
        state.waiting += 1;
        state.collecting.push(reply);
        let (is_first, has_others) = (state.collecting.len() == 1, state.waiting > 1);
        drop(state);
        Ok(is_first.then(|| BatchGuard { readers: self, has_others }))
    }

    pub async fn next_round(&self) -> Vec<ReadReply> {
        loop {
            let ready = std::mem::take(&mut self.state.lock().ready);
            if !ready.is_empty() {
                return ready;
            }
            self.round_ready.notified().await;
        }
    }

    pub fn answer(&self, round: Vec<ReadReply>, index: &Result<u64, RequestFailure>) {
        self.state.lock().waiting -= round.len();
        for reader in round {
            if reader.send(index.clone()).is_err() {
                tracing::trace!("linearizable read was cancelled by the client");
            }
        }
    }
}

/// Nobody may wait for rounds that do not come any more.
pub(crate) struct CloseReaders(pub Arc<Readers>);

impl Drop for CloseReaders {
    fn drop(&mut self) {
        *self.0.state.lock() = State { is_closed: true, ..State::default() };
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, future::join_all};

    use super::*;

    #[tokio::test]
    async fn who_reads_alone_leaves_at_once_and_others_together() {
        let readers = Readers::default();
        let mut alone = Box::pin(readers.index());
        assert!((&mut alone).now_or_never().is_none());
        let round = readers.next_round().now_or_never().unwrap();
        assert_eq!(round.len(), 1);
        // The first one's round is still under way.
        let mut others = Box::pin(join_all((0..9).map(|_| readers.index())));
        assert!((&mut others).now_or_never().is_none());
        assert!(readers.next_round().now_or_never().is_none(), "they gather");
        readers.answer(round, &Ok(3));
        assert_eq!(alone.await.unwrap(), 3);
        let answering = async {
            let round = readers.next_round().await;
            assert_eq!(round.len(), 9);
            readers.answer(round, &Ok(4));
        };
        let (indexes, ()) = tokio::join!(others, answering);
        assert!(indexes.into_iter().all(|index| index.unwrap() == 4));
        assert_eq!(readers.state.lock().waiting, 0);
    }

    #[tokio::test]
    async fn readers_leave_without_the_first_of_them_and_hear_of_the_end() {
        let readers = Arc::new(Readers::default());
        let (mut first, mut second, mut third) =
            (Box::pin(readers.index()), Box::pin(readers.index()), Box::pin(readers.index()));
        assert!((&mut first).now_or_never().is_none());
        assert!((&mut second).now_or_never().is_none());
        assert!((&mut third).now_or_never().is_none());
        drop(second);
        assert_eq!(readers.next_round().now_or_never().unwrap().len(), 3);
        drop(CloseReaders(readers.clone()));
        assert!(matches!(third.await, Err(RequestFailure::Stopped)));
        assert!(matches!(readers.index().await, Err(RequestFailure::Stopped)));
    }
}
