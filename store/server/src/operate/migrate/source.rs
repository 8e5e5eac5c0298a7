//! Detects writes to the source during a migration, which would be lost.

use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use tokio::time::{Instant, sleep_until, timeout};
use xebec_proto::{
    etcdserverpb::{
        RangeRequest, WatchCreateRequest, WatchRequest, kv_client::KvClient, watch_client::WatchClient,
        watch_request::RequestUnion,
    },
    mvccpb::{Event, event::EventType},
};

use crate::operate::{ClientFlags, Connection, OperateError, client::refused};

/// Timeout for reading the source's changes.
const PATIENCE: Duration = Duration::from_secs(30);
/// Minimum observation time, because a small source can be copied between two writes.
const WATCHED_MIN: Duration = Duration::from_secs(1);
/// Message size limit. etcd does not bound the size of a watch response.
const MESSAGE_BYTES_MAX: usize = 256 * 1024 * 1024;
/// As `key` and `range_end`, selects all keys.
const EVERYTHING: &[u8] = b"\0";

/// A source that must not change.
pub(super) struct Source {
    /// Pinned to one member, because another may lag.
    pub client: ClientFlags,
    /// No write was seen up to this revision.
    unchanged_until: i64,
    began: Instant,
}

impl Source {
    pub async fn reach(client: ClientFlags) -> Result<Source, OperateError> {
        let (endpoint, connection) = client.connect().await?;
        let unchanged_until = revision(&endpoint, &connection).await?;
        let began = Instant::now();
        Ok(Source { client: ClientFlags { endpoints: vec![endpoint], ..client }, unchanged_until, began })
    }

    /// Waits until the minimum observation time has passed.
    pub async fn wait_minimum(&self) {
        sleep_until(self.began + WATCHED_MIN).await;
    }

    /// Describes the first client write since the start, if there was one.
    pub async fn first_write(&mut self) -> Result<Option<String>, OperateError> {
        // Reconnect: the token may have expired during a large snapshot.
        let (endpoint, connection) = self.client.connect().await?;
        let now = revision(&endpoint, &connection).await?;
        if now <= self.unchanged_until {
            return Ok(None);
        }

        let untold = |reason: &str| {
            let since = self.unchanged_until;
            OperateError::Plain(format!("failed to read the changes of {endpoint} since revision {since}: {reason}"))
        };

        let create = WatchCreateRequest {
            key: Bytes::from_static(EVERYTHING),
            range_end: Bytes::from_static(EVERYTHING),
            start_revision: self.unchanged_until + 1,
            prev_kv: true,
            ..WatchCreateRequest::default()
        };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        // Keep the request stream open, or the response stream ends.
        let requests = stream::iter([request]).chain(stream::pending());

        let mut client = WatchClient::new(connection).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let answers = client.watch(requests).await;
        let mut answers = answers.map_err(|status| refused(&endpoint, status))?.into_inner();

        let mut seen = self.unchanged_until;
        while seen < now {
            let answer = timeout(PATIENCE, answers.message()).await.map_err(|_| untold("timed out"))?;
            let answer =
                answer.map_err(|status| refused(&endpoint, status))?.ok_or_else(|| untold("the watch was closed"))?;
            if answer.canceled {
                let is_compacted = answer.compact_revision > 0;
                return Err(untold(if is_compacted { "the revision was compacted" } else { &answer.cancel_reason }));
            }

            if let Some(write) = answer.events.iter().find_map(write) {
                return Ok(Some(write));
            }
            let last = answer.events.last().and_then(|event| event.kv.as_ref());
            seen = last.map_or(seen, |kv| kv.mod_revision);
        }

        self.unchanged_until = seen;
        Ok(None)
    }
}

/// The current revision, read linearizably.
async fn revision(endpoint: &str, connection: &Connection) -> Result<i64, OperateError> {
    let request = RangeRequest { key: Bytes::from_static(EVERYTHING), keys_only: true, ..RangeRequest::default() };
    let answer = KvClient::new(connection.clone()).range(request).await;
    let answer = answer.map_err(|status| refused(endpoint, status))?.into_inner();
    Ok(answer.header.unwrap_or_default().revision)
}

/// Describes a client's write. Deletions of leased keys, such as expiring Kubernetes events, are ignored: they expire
/// on the new member too.
fn write(event: &Event) -> Option<String> {
    let is_deletion = event.r#type == i32::from(EventType::Delete);
    if is_deletion && event.prev_kv.as_ref().is_some_and(|before| before.lease != 0) {
        return None;
    }
    let kv = event.kv.as_ref()?;
    let what = if is_deletion { "deleted" } else { "put" };
    Some(format!("{} was {what} at revision {}", kv.key.escape_ascii(), kv.mod_revision))
}

#[cfg(test)]
mod tests {
    use xebec_proto::mvccpb::KeyValue;

    use super::*;

    #[test]
    fn a_deletion_by_lease_expiry_is_not_a_write() {
        let change = |kind: EventType, lease_before: i64| Event {
            r#type: kind.into(),
            kv: Some(KeyValue { key: "a".into(), mod_revision: 7, ..KeyValue::default() }),
            prev_kv: Some(KeyValue { lease: lease_before, ..KeyValue::default() }),
        };
        assert_eq!(write(&change(EventType::Put, 5)).unwrap(), "a was put at revision 7");
        assert_eq!(write(&change(EventType::Delete, 0)).unwrap(), "a was deleted at revision 7");
        assert_eq!(write(&change(EventType::Delete, 5)), None);
    }
}
