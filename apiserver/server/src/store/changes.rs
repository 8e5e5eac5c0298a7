//! The store's changes from a revision on, as they are stored and with their previous values, for the journal.
//!
//! The watch covers all keys. Every revision then has an event, so the last event says exactly how far the stream has come.
//! A progress notification would cost a round trip, and older versions of etcd send it too early.

use super::StoreError;
use super::client::{MESSAGE_BYTES_MAX, REVISION_KEY, Store};
use bytes::Bytes;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tonic::metadata::MetadataValue;
use tonic::{Request, Streaming};
use xebec_journal_core::{StoreChange, Values};
use xebec_proto::etcdserverpb::watch_client::WatchClient;
use xebec_proto::etcdserverpb::watch_request::RequestUnion;
use xebec_proto::etcdserverpb::{RangeRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use xebec_proto::mvccpb::{Event, event::EventType};

/// As both ends of a range: all keys.
const ALL_KEYS: &[u8] = &[0];

/// Which store it is, and how far it has come.
#[derive(Clone, Copy, Debug)]
pub struct Head {
    pub cluster_id: u64,
    pub revision: i64,
}

/// What a [`ChangeStream`] delivers.
#[derive(Debug)]
pub enum Changes {
    /// All changes of the next revisions, in order. It is not empty.
    Next(Vec<StoreChange>),
    /// The changes up to this revision are gone. The stream has ended.
    Compacted(i64),
}

/// A watch that ends when it is dropped. Its failures make no request fail over, since it may be slow for its own size.
pub struct ChangeStream {
    responses: Streaming<WatchResponse>,
    after: Head,
    silence_max: Duration,
}

impl Store {
    /// As [`Self::current_revision`], with the store's ID.
    pub async fn head(&self) -> Result<Head, StoreError> {
        let request = RangeRequest { key: Bytes::from_static(REVISION_KEY), count_only: true, ..Default::default() };
        let deadline = Instant::now() + self.timeouts.request();
        let response =
            self.ask(&request, deadline, |mut client, request| async move { client.range(request).await }).await?;

        let header = response.header.unwrap_or_default();
        self.saw(header.revision);
        Ok(Head { cluster_id: header.cluster_id, revision: header.revision })
    }

    /// The changes behind `after`, whose revision is at least 1.
    pub async fn changes(&self, after: Head) -> Result<ChangeStream, StoreError> {
        let create = WatchCreateRequest {
            key: Bytes::from_static(ALL_KEYS),
            range_end: Bytes::from_static(ALL_KEYS),
            // One revision early: a watch may start at the compacted revision, but gets no previous values for it.
            start_revision: after.revision,
            prev_kv: true,
            ..Default::default()
        };
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let mut request = Request::new(futures::stream::iter([create]));
        request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));

        let silence_max = self.timeouts.request();
        let mut client = WatchClient::new(self.channel().1).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let opened = timeout(silence_max, client.watch(request)).await;
        let opened = opened.map_err(|_| unavailable("timed out creating a watch"))?;
        let responses = opened.map_err(|status| unavailable(status.message()))?.into_inner();
        Ok(ChangeStream { responses, after, silence_max })
    }
}

impl ChangeStream {
    /// Call it only while the store has later revisions: silence is an error.
    pub async fn next(&mut self) -> Result<Changes, StoreError> {
        loop {
            let message = timeout(self.silence_max, self.responses.message()).await;
            let message = message.map_err(|_| unavailable("timed out reading a watch"))?;
            let response = message.map_err(|status| unavailable(status.message()))?;
            let response = response.ok_or_else(|| unavailable("the store ended the watch"))?;

            if response.header.as_ref().is_some_and(|header| header.cluster_id != self.after.cluster_id) {
                return Err(unavailable("the store was replaced by another"));
            }
            if response.compact_revision > self.after.revision {
                return Ok(Changes::Compacted(response.compact_revision));
            }
            if response.canceled {
                return Err(StoreError::Unavailable(format!("watch cancelled: {}", response.cancel_reason)));
            }

            let mut changes: Vec<_> = response.events.into_iter().filter_map(change).collect();
            changes.retain(|change| change.revision > self.after.revision);
            if let Some(last) = changes.last() {
                self.after.revision = last.revision;
                return Ok(Changes::Next(changes));
            }
        }
    }
}

fn unavailable(message: &str) -> StoreError {
    StoreError::Unavailable(message.to_owned())
}

fn change(event: Event) -> Option<StoreChange> {
    let is_put = event.r#type == i32::from(EventType::Put);
    let kv = event.kv?;
    let previous = event.prev_kv;

    Some(StoreChange {
        key: kv.key,
        revision: kv.mod_revision,
        is_creation: is_put && kv.create_revision == kv.mod_revision,
        is_leased: kv.lease != 0 || previous.as_ref().is_some_and(|previous| previous.lease != 0),
        previous_revision: previous.as_ref().map_or(0, |previous| previous.mod_revision),
        values: Values { before: previous.map(|previous| previous.value), after: is_put.then_some(kv.value) },
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Txn;
    use crate::testing::RunningStore;

    async fn put(store: &Store, key: &str, value: &'static str) -> Head {
        store.commit(&Txn { puts: vec![(key.into(), value.into())], ..Txn::default() }).await.unwrap();
        store.head().await.unwrap()
    }

    async fn first(store: &Store, after: Head) -> Result<Changes, StoreError> {
        store.changes(after).await?.next().await
    }

    #[tokio::test]
    async fn changes_have_their_previous_values_down_to_the_compacted_revision() {
        let (_running, store) = RunningStore::start().await;
        let created = put(&store, "/r/a", "1").await;
        let compacted = put(&store, "/r/a", "2").await;
        let last = put(&store, "/r/a", "3").await;
        store.compact(compacted.revision).await.unwrap();

        let Ok(Changes::Next(changes)) = first(&store, compacted).await else { panic!("no changes") };
        assert_eq!((changes.len(), changes[0].revision), (1, last.revision));
        assert_eq!(changes[0].values, Values { before: Some("2".into()), after: Some("3".into()) });
        assert_eq!((changes[0].previous_revision, changes[0].is_creation), (compacted.revision, false));

        let gone = first(&store, created).await;
        assert!(matches!(gone, Ok(Changes::Compacted(revision)) if revision == compacted.revision), "{gone:?}");
    }

    #[tokio::test]
    async fn the_changes_of_another_store_are_refused() {
        let (_running, store) = RunningStore::start().await;
        let before = put(&store, "/r/a", "1").await;
        put(&store, "/r/a", "2").await;

        let error = first(&store, Head { cluster_id: !before.cluster_id, ..before }).await.unwrap_err();
        assert!(error.to_string().contains("replaced"), "{error}");
    }
}
