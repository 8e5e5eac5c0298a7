//! Transactions that are sent to one endpoint in one call (ADR 0114).
//!
//! They gather behind the call in flight, and behind the [writes that wait for a CPU](crate::backlog). On an idle server each goes
//! at once.

use super::Timeouts;
use super::attempt::{Attempt, send_alone, within_timeout};
use super::client::MESSAGE_BYTES_MAX;
use crate::backlog::Backlog;
use futures::future::join_all;
use parking_lot::Mutex;
use prost::Message as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::oneshot;
use tonic::transport::Channel;
use tonic::{Code, Status};
use xebec_proto::BATCH_TXNS_MAX;
use xebec_proto::etcdserverpb::TxnRequest;
use xebec_proto::xebec::batch::v1::batch_client::BatchClient;
use xebec_proto::xebec::batch::v1::{BatchTxnRequest, TxnResult};

/// A store receives messages of 512 KiB whatever its `--max-request-bytes`, so no transaction fails for another's size.
const BATCH_BYTES_MAX: usize = 500 * 1024;
/// A call that takes longer meets a slow disk or link, or is stalled, and the next one goes beside it.
const EARLIER_CALL_WAIT_MAX: Duration = Duration::from_millis(50);

pub(super) struct BatchedCommits {
    channel: Channel,
    timeouts: Arc<Timeouts>,
    backlog: Arc<Backlog>,
    in_flight: tokio::sync::Mutex<()>,
    /// At most one for each request in flight.
    waiting: Mutex<Vec<Waiter>>,
    /// Set once the endpoint turns out to be etcd, or an earlier release.
    lacks_batches: AtomicBool,
}

struct Waiter {
    txn: TxnRequest,
    result: oneshot::Sender<Attempt>,
}

impl BatchedCommits {
    pub(super) fn new(channel: Channel, timeouts: Arc<Timeouts>, backlog: Arc<Backlog>) -> Arc<Self> {
        Arc::new(Self {
            channel,
            timeouts,
            backlog,
            in_flight: Default::default(),
            waiting: Default::default(),
            lacks_batches: AtomicBool::new(false),
        })
    }

    /// Sends the transaction with the others that are ready, unless the caller is cancelled before.
    pub(super) async fn attempt(self: &Arc<Self>, txn: TxnRequest) -> Attempt {
        let (result, received) = oneshot::channel();
        {
            let mut waiting = self.waiting.lock();
            if waiting.is_empty() {
                // A task of its own, so that the batch depends on no caller's turn or cancellation.
                tokio::spawn(Arc::clone(self).gather_and_send());
            }
            waiting.push(Waiter { txn, result });
        }

        received.await.unwrap_or_else(|_| Attempt::Lost(Status::internal("a batch ended without a result")))
    }

    async fn gather_and_send(self: Arc<Self>) {
        // Single calls would gain nothing by gathering.
        let _in_flight = if self.lacks_batches.load(Ordering::Relaxed) { None } else { self.gather().await };

        let mut waiting = std::mem::take(&mut *self.waiting.lock());
        waiting.retain(|waiter| !waiter.result.is_closed());

        let batches = split(waiting, |waiter| waiter.txn.encoded_len());
        join_all(batches.into_iter().map(|batch| self.send(batch))).await;
    }

    /// Waits for this call's turn. The next one waits behind the guard.
    async fn gather(&self) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        let in_flight = tokio::time::timeout(EARLIER_CALL_WAIT_MAX, self.in_flight.lock()).await;
        self.backlog.until_empty().await;
        in_flight.ok()
    }

    async fn send(&self, batch: Vec<Waiter>) {
        let is_batched = batch.len() > 1 && !self.lacks_batches.load(Ordering::Relaxed);
        let unsent = if is_batched { self.send_batch(batch).await } else { batch };

        let singles = unsent.into_iter().map(|Waiter { txn, result }| async move {
            drop(result.send(send_alone(&self.timeouts, self.channel.clone(), txn).await));
        });
        join_all(singles).await;
    }

    /// Returns those that the store did not run, because it takes them only in calls of their own.
    async fn send_batch(&self, batch: Vec<Waiter>) -> Vec<Waiter> {
        let mut client = BatchClient::new(self.channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let txns = batch.iter().map(|waiter| waiter.txn.clone()).collect();

        let response =
            within_timeout(self.timeouts.attempt(), BatchTxnRequest { txns }, |request| client.batch_txn(request));
        let attempts: Vec<_> = match response.await {
            Ok(response) => response.results.into_iter().map(attempt_of).collect(),
            Err(status) if status.code() == Code::Unimplemented => {
                self.lacks_batches.store(true, Ordering::Relaxed);
                return batch;
            }
            Err(status) => batch.iter().map(|_| Some(Attempt::failed(status.clone()))).collect(),
        };

        let mut unsent = Vec::new();
        for (waiter, attempt) in batch.into_iter().zip(attempts) {
            match attempt {
                Some(attempt) => drop(waiter.result.send(attempt)),
                None => unsent.push(waiter),
            }
        }
        unsent
    }
}

/// `None` if the store did not run the transaction.
fn attempt_of(result: TxnResult) -> Option<Attempt> {
    match (result.response, Code::from(result.code)) {
        (Some(response), _) => Some(Attempt::Answered(response)),
        (None, Code::Unimplemented) => None,
        (None, code) => Some(Attempt::Lost(Status::new(code, result.message))),
    }
}

/// Batches within both limits. An item above the size limit is alone in its batch.
fn split<T>(items: Vec<T>, size_of: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    let mut batches: Vec<Vec<T>> = Vec::new();
    let mut bytes = 0;

    for item in items {
        let size = size_of(&item);
        bytes += size;
        match batches.last_mut() {
            Some(batch) if batch.len() < BATCH_TXNS_MAX && bytes <= BATCH_BYTES_MAX => batch.push(item),
            _ => {
                batches.push(vec![item]);
                bytes = size;
            }
        }
    }
    batches
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{Compare, Outcome, Store, StoreError, Timing, Txn};
    use crate::testing::{Held, RunningStore, client};
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use std::collections::BTreeSet;
    use tower::ServiceExt as _;

    fn absent(key: &str) -> Compare {
        Compare::Unchanged { key: key.into(), mod_revision: 0 }
    }

    fn create(key: &str) -> Txn {
        Txn { checks: vec![absent(key)], puts: vec![(key.into(), "1".into())], ..Txn::default() }
    }

    /// Commits in one call: once the epoch is known, a commit joins the batch at its first poll.
    async fn commit_together(store: &Store, txns: &[Txn]) -> Vec<Result<Outcome, StoreError>> {
        store.epoch.current(store).await.unwrap();
        join_all(txns.iter().map(|txn| store.commit_at(txn, Timing::WithConcurrent))).await
    }

    fn revisions(outcomes: &[Result<Outcome, StoreError>]) -> BTreeSet<i64> {
        let revision = |outcome: &_| match outcome {
            Ok(Outcome::Committed(revision)) => *revision,
            other => panic!("{other:?}"),
        };
        outcomes.iter().map(revision).collect()
    }

    #[test]
    fn batches_keep_both_limits() {
        let lengths = |sizes: Vec<usize>| split(sizes, |size| *size).iter().map(Vec::len).collect::<Vec<_>>();
        assert_eq!(lengths(vec![1; BATCH_TXNS_MAX + 1]), [BATCH_TXNS_MAX, 1]);
        assert_eq!(lengths(vec![1, BATCH_BYTES_MAX + 1, 1, BATCH_BYTES_MAX - 1, 1]), [1, 1, 2, 1]);
    }

    #[tokio::test]
    async fn each_transaction_has_its_own_outcome_and_revision() {
        let (_running, store) = RunningStore::start().await;
        store.commit(&create("/r/taken")).await.unwrap();

        let mut wide = create("/r/wide");
        wide.checks.extend((0..20).map(|number| absent(&format!("/r/absent/{number}"))));
        let mut large = create("/r/large");
        large.puts[0].1 = vec![0; 1_600_000].into();
        let mut txns = vec![large, create("/r/taken"), Txn { lease: 7, ..create("/r/leased") }, wide];
        txns.extend((0..BATCH_TXNS_MAX).map(|number| create(&format!("/r/{number}"))));

        let outcomes = commit_together(&store, &txns).await;
        assert!(matches!(outcomes[0], Err(StoreError::TooLarge(_))), "{:?}", outcomes[0]);
        assert!(matches!(&outcomes[1], Ok(Outcome::Failed(current)) if current[0].is_some()));
        assert!(matches!(&outcomes[2], Err(StoreError::Refused(message)) if message.contains("lease not found")));
        assert_eq!(revisions(&outcomes[3..]).len(), BATCH_TXNS_MAX + 1);
        assert!(!store.batches[0].lacks_batches.load(Ordering::Relaxed));
    }

    #[tokio::test]
    async fn the_store_runs_no_batch_whose_responses_would_exceed_its_budget() {
        let (_running, store) = RunningStore::start().await;
        let mut large = create("/r/large");
        large.puts[0].1 = vec![0; 1_400_000].into();
        store.commit(&large).await.unwrap();

        let codes = async |key: &str| {
            let conflict = Txn { checks: vec![absent(key); 16], ..create("/r/new") };
            let txns = vec![crate::store::txn::encode(&conflict, None); 16];
            let response = BatchClient::new(store.channel().1).batch_txn(BatchTxnRequest { txns }).await.unwrap();
            response.into_inner().results.iter().map(|result| result.code).collect::<BTreeSet<_>>()
        };

        assert_eq!(codes("/r/large").await, [Code::Unimplemented.into()].into());
        assert_eq!(codes("/r/absent").await, [Code::Ok.into()].into());
    }

    #[tokio::test]
    async fn the_store_rejects_a_batch_above_the_limit() {
        let (_running, store) = RunningStore::start().await;
        let txns = vec![TxnRequest::default(); BATCH_TXNS_MAX + 1];
        let status = BatchClient::new(store.channel().1).batch_txn(BatchTxnRequest { txns }).await.unwrap_err();
        assert_eq!(status.code(), Code::InvalidArgument);
    }

    #[tokio::test]
    async fn a_lost_batch_is_repeated_elsewhere_and_has_no_effect_when_it_arrives() {
        let (running, _) = RunningStore::start().await;
        let (mut held, proxy) = Held::before(running.url.strip_prefix("http://").unwrap()).await;
        let store = client(vec![proxy, running.url.clone()]);

        let outcomes = commit_together(&store, &[create("/r/a"), create(&held.marker())]).await;
        assert_eq!(revisions(&outcomes).len(), 2);

        store.commit(&Txn { deletes: vec!["/r/a".into()], ..Txn::default() }).await.unwrap();
        held.let_go().await;
        assert_eq!(store.get("/r/a").await.unwrap().0, None);
    }

    #[tokio::test]
    async fn a_store_without_the_service_gets_single_transactions() {
        let (_running, direct) = RunningStore::start().await;
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let store = client(vec![listener.local_addr().unwrap().to_string()]);

        let proxy = hyper::service::service_fn(move |mut request: hyper::Request<hyper::body::Incoming>| {
            *request.uri_mut() = request.uri().path().replace("xebec.batch", "unknown").parse().unwrap();
            direct.channel().1.oneshot(request.map(tonic::body::Body::new))
        });
        let serve = async {
            let connection = TokioIo::new(listener.accept().await.unwrap().0);
            hyper::server::conn::http2::Builder::new(TokioExecutor::new()).serve_connection(connection, proxy).await
        };

        let txns = [create("/r/a"), create("/r/b")];
        tokio::select! {
            outcomes = commit_together(&store, &txns) => assert_eq!(revisions(&outcomes).len(), 2),
            ended = serve => panic!("{ended:?}"),
        }
        assert!(store.batches[0].lacks_batches.load(Ordering::Relaxed));
    }

    #[tokio::test]
    async fn a_commit_that_is_cancelled_before_its_call_is_not_sent() {
        let (_running, store) = RunningStore::start().await;
        store.epoch.current(&store).await.unwrap();
        assert!(futures::FutureExt::now_or_never(store.commit_at(&create("/r/a"), Timing::WithConcurrent)).is_none());
        assert_eq!(store.batches[0].waiting.lock().len(), 1);

        assert_eq!(revisions(&[store.commit_at(&create("/r/a"), Timing::WithConcurrent).await]).len(), 1);
    }

    #[tokio::test]
    async fn a_commit_passes_a_stalled_call() {
        let (_running, store) = RunningStore::start().await;
        let _stalled = store.batches[0].gather().await.unwrap();
        assert_eq!(revisions(&commit_together(&store, &[create("/r/a")]).await).len(), 1);
    }
}
