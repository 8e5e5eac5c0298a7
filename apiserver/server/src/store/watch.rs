//! Watches of the store.
//!
//! A watch is one stream to one member. It delivers events in revision order, and progress notifications between them,
//! until its revision is compacted or the stream fails. It never reconnects: its owner lists again after a compaction,
//! and opens a new watch after a failure. As upstream's, it requires a leader, so that a partitioned member closes the
//! stream and does not leave it idle.
//!
//! [`StoreWatch::next`] is either receiving a response or decrypting one. Cancelling it in either state must lose no
//! event.

use super::StoreError;
use super::client::{Kv, MESSAGE_BYTES_MAX, Store, prefix_end};
use crate::encryption::Encryption;
use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Streaming};
use xebec_proto::etcdserverpb::watch_client::WatchClient;
use xebec_proto::etcdserverpb::watch_request::RequestUnion;
use xebec_proto::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use xebec_proto::mvccpb::event::EventType;

/// Requests waiting to be sent on one watch stream; progress requests beyond it are pointless.
const REQUESTS_QUEUED_MAX: usize = 8;

/// One change in the store.
#[derive(Clone, Debug)]
pub struct StoreEvent {
    /// The value after the change; of a deletion: key and revision only.
    pub kv: Kv,
    /// Whether the key was deleted.
    pub deleted: bool,
}

/// What a watch delivers.
#[derive(Debug)]
pub enum WatchItem {
    /// Changes in order; all up to `revision` inclusive have been delivered.
    Events(Vec<StoreEvent>),
    /// All changes up to this revision have been delivered.
    Progress(i64),
    /// Changes that the watch still needs have been compacted: list again.
    Compacted,
}

/// A watch of one prefix.
pub struct StoreWatch {
    requests: mpsc::Sender<WatchRequest>,
    responses: Streaming<WatchResponse>,
    endpoint: usize,
    encryption: Arc<Encryption>,
    /// Received events that wait for a KMS plugin. They are kept here, because callers cancel [`StoreWatch::next`].
    /// The mutex only makes the watch `Sync`.
    decrypting: Mutex<Option<BoxFuture<'static, Result<WatchItem, StoreError>>>>,
}

impl Store {
    /// Watches `prefix` from `start_revision` on.
    pub async fn watch(&self, prefix: &str, start_revision: i64) -> Result<StoreWatch, StoreError> {
        let (endpoint, channel) = self.channel();
        let (requests, receiver) = mpsc::channel(REQUESTS_QUEUED_MAX);
        let create = WatchCreateRequest {
            key: Bytes::copy_from_slice(prefix.as_bytes()),
            range_end: Bytes::from(prefix_end(prefix.as_bytes())),
            start_revision,
            progress_notify: true,
            ..Default::default()
        };
        let unavailable = |message: &str| StoreError::Unavailable(message.to_owned());
        requests
            .send(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })
            .await
            .map_err(|_| unavailable("watch stream closed"))?;

        let mut client = WatchClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let mut request = Request::new(ReceiverStream::new(receiver));
        // With this metadata etcd ends the watch when its member has no leader, instead of leaving it idle.
        request.metadata_mut().insert("hasleader", tonic::metadata::MetadataValue::from_static("true"));

        let opened = tokio::time::timeout(self.timeouts.attempt(), client.watch(request)).await;
        let responses = match opened {
            Ok(Ok(response)) => response.into_inner(),
            Ok(Err(status)) => {
                self.turn_from(endpoint);
                return Err(unavailable(status.message()));
            }
            Err(_) => {
                self.turn_from(endpoint);
                return Err(unavailable("timed out creating a watch"));
            }
        };

        Ok(StoreWatch {
            requests,
            responses,
            endpoint,
            encryption: Arc::clone(&self.encryption),
            decrypting: Mutex::default(),
        })
    }

    /// Whether requests now go to another member than this watch's.
    pub fn has_failed_over_from(&self, watch: &StoreWatch) -> bool {
        self.channel().0 != watch.endpoint
    }

    /// Fails over from the endpoint of a watch that stalled or failed.
    pub fn watch_failed(&self, watch: &StoreWatch) {
        self.turn_from(watch.endpoint);
    }
}

impl StoreWatch {
    /// Sends a progress request, unless enough are queued.
    pub fn request_progress(&self) {
        let request = WatchRequest { request_union: Some(RequestUnion::ProgressRequest(WatchProgressRequest {})) };
        if self.requests.try_send(request).is_err() {
            tracing::trace!("watch progress requests are already queued");
        }
    }

    /// The next item; an error ends the watch.
    pub async fn next(&mut self) -> Result<WatchItem, StoreError> {
        loop {
            if let Some(decrypting) = self.decrypting.get_mut() {
                let item = decrypting.await;
                *self.decrypting.get_mut() = None;
                return item;
            }
            let message = self.responses.message().await;
            let response = match message {
                Ok(Some(response)) => response,
                Ok(None) => return Err(StoreError::Unavailable("the store ended the watch".into())),
                Err(status) => return Err(StoreError::Unavailable(status.message().to_owned())),
            };
            if response.compact_revision > 0 {
                return Ok(WatchItem::Compacted);
            }
            if response.canceled {
                return Err(StoreError::Unavailable(format!("watch cancelled: {}", response.cancel_reason)));
            }
            if response.created {
                continue;
            }
            let revision = response.header.as_ref().map_or(0, |header| header.revision);
            if response.events.is_empty() {
                return Ok(WatchItem::Progress(revision));
            }
            let events = response.events.into_iter().filter_map(event).collect();
            *self.decrypting.get_mut() = Some(Box::pin(decrypt(Arc::clone(&self.encryption), events)));
        }
    }
}

async fn decrypt(encryption: Arc<Encryption>, mut events: Vec<StoreEvent>) -> Result<WatchItem, StoreError> {
    for event in events.iter_mut().filter(|event| !event.deleted) {
        event.kv.decrypt(&encryption).await?;
    }
    Ok(WatchItem::Events(events))
}

fn event(event: xebec_proto::mvccpb::Event) -> Option<StoreEvent> {
    let deleted = event.r#type == i32::from(EventType::Delete);
    let kv = Kv::from(event.kv?);
    Some(StoreEvent { kv, deleted })
}
