//! The source of a migration, and whether somebody goes on writing to it: nobody would ever see that again.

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

/// Longest wait for changes that the source has made.
const PATIENCE: Duration = Duration::from_secs(30);
/// For how long a source is watched at least: a small one is copied between two writes.
const WATCHED_MIN: Duration = Duration::from_secs(1);
/// Bytes of an answer that are taken: what etcd sends at once has no bound of its own.
const MESSAGE_BYTES_MAX: usize = 256 * 1024 * 1024;
/// etcd's way of saying "from the first key on", and "to the last".
const EVERYTHING: &[u8] = b"\0";

/// A source that is expected to stand still.
pub(super) struct Source {
    /// Reaches one of its members only: another one may be behind.
    pub client: ClientFlags,
    /// Up to this revision nobody has written since the beginning.
    unchanged_until: i64,
    began: Instant,
}

impl Source {
    pub async fn reach(client: ClientFlags) -> Result<Source, OperateError> {
        let (endpoint, connection) = client.connect().await?;
        let (unchanged_until, began) = (revision(&endpoint, &connection).await?, Instant::now());
        Ok(Source { client: ClientFlags { endpoints: vec![endpoint], ..client }, unchanged_until, began })
    }

    /// Waits until the source was watched for long enough to look at it for the last time.
    pub async fn wait_minimum(&self) {
        sleep_until(self.began + WATCHED_MIN).await;
    }

    /// The first change since the beginning that somebody made, if there is one.
    pub async fn first_write(&mut self) -> Result<Option<String>, OperateError> {
        // Anew: tokens do not live as long as a large snapshot takes.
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
        // The stream of requests stays open, or else the answers end.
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

/// The revision with everything that was acknowledged.
async fn revision(endpoint: &str, connection: &Connection) -> Result<i64, OperateError> {
    let request = RangeRequest { key: Bytes::from_static(EVERYTHING), keys_only: true, ..RangeRequest::default() };
    let answer = KvClient::new(connection.clone()).range(request).await;
    let answer = answer.map_err(|status| refused(endpoint, status))?.into_inner();
    Ok(answer.header.unwrap_or_default().revision)
}

/// What a change is, for people, if somebody made it. A key that goes with its lease, as events of Kubernetes do by the hour, goes
/// from the new member as well.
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
    fn what_goes_with_its_lease_was_written_by_nobody() {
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
