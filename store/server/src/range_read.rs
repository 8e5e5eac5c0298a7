//! Range reads within the response budget: whole for Range, in chunks for RangeStream.

use std::{
    ops::ControlFlow,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::{BufMut, Bytes, BytesMut};
use futures::{Stream, stream};
use tonic::{Status, metadata::MetadataMap};
use xebec_proto::{PAGE_BYTES_METADATA, etcdserverpb as pb};
use xebec_store_core::{
    KeyRange, KeyValue, Range, RangeResponse, ReadView, RequestError, Revision, SortOrder, SortTarget, evaluate_range,
    evaluate_range_within,
};
use xebec_store_disk::View;

use crate::{
    context::{Context, blocking},
    convert,
    metered::{self, FIRST_RESERVATION_BYTES, Meter},
    response_budget::{Reservation, Shares},
    status::IntoStatus,
};

/// Keys in the first chunk of a RangeStream; chunks double from there (etcd `initialStreamChunkLimit`).
const CHUNK_KEYS_FIRST: i64 = 10;
/// Maximum time a stream holds one view, which pins obsolete data on disk. It then continues at the same revision in a
/// newer view.
const VIEW_HELD_MAX: Duration = Duration::from_secs(10);

/// A response and its budget reservation, which must live until the response is sent.
pub(crate) type Budgeted = (RangeResponse, Option<Reservation>);

/// The size at which a client wants its page to end.
pub(crate) fn page_bytes(metadata: &MetadataMap) -> Result<Option<usize>, Status> {
    let Some(value) = metadata.get(PAGE_BYTES_METADATA) else { return Ok(None) };
    let bytes = value.to_str().ok().and_then(|text| text.parse().ok());
    bytes.map(Some).ok_or_else(|| Status::invalid_argument(format!("xebec: {PAGE_BYTES_METADATA} must be a number")))
}

/// Reads a range: a single key inline, anything else on a blocking thread.
pub(crate) async fn read(
    context: &Context,
    view: Arc<View>,
    mut range: Range,
    page_bytes: Option<usize>,
) -> Result<Budgeted, Status> {
    if matches!(range.range, KeyRange::Key(_)) {
        let response = evaluate_range(&*view, &range).map_err(IntoStatus::into_status)?;
        let response = response.map_err(IntoStatus::into_status)?;
        let share = metered::reserve(context, weight_bytes(&response.kvs)).await?;
        return Ok((response, share));
    }

    let mut page = PageSize::new(page_bytes);
    let attempt = move |meter: &mut Meter| {
        page.restart();
        let mut read = evaluate_range_within(&*view, &range, &mut |kv| {
            page.add(kv)?;
            meter.charge(kv)
        })?;

        // Read again with a limit, so that `more` and `count` are right. Only pages of large values pay for that.
        if let Some(keys) = page.take_overflow() {
            range.limit = if range.limit > 0 { range.limit.min(keys) } else { keys };
            meter.keep(0);
            read = evaluate_range_within(&*view, &range, &mut |kv| meter.charge(kv))?;
        }

        if let Some(Ok(response)) = &read {
            meter.keep(weight_bytes(&response.kvs));
        }
        Ok(read)
    };
    metered::read(context, FIRST_RESERVATION_BYTES, attempt).await
}

/// Counts the key-values that fit in a page.
struct PageSize {
    /// `None` without a bound, and once the range's limit stands for it.
    bytes_max: Option<usize>,
    bytes: usize,
    keys: i64,
}

impl PageSize {
    fn new(bytes_max: Option<usize>) -> Self {
        Self { bytes_max, bytes: 0, keys: 0 }
    }

    fn restart(&mut self) {
        *self = Self::new(self.bytes_max);
    }

    fn add(&mut self, kv: &KeyValue) -> ControlFlow<()> {
        self.bytes += kv.weight_bytes();
        if self.overflows() {
            return ControlFlow::Break(());
        }
        self.keys += 1;
        ControlFlow::Continue(())
    }

    fn overflows(&self) -> bool {
        self.bytes_max.is_some_and(|bytes_max| self.bytes > bytes_max)
    }

    /// The limit that keeps the page within its bound, if the last read went beyond that.
    fn take_overflow(&mut self) -> Option<i64> {
        if !self.overflows() {
            return None;
        }
        self.bytes_max = None;
        Some(self.keys.max(1))
    }
}

fn weight_bytes(kvs: &[KeyValue]) -> usize {
    kvs.iter().map(KeyValue::weight_bytes).sum()
}

/// Rejects options that RangeStream does not support (etcd `checkRangeStreamRequest`).
pub(crate) fn check_streamable(range: &Range) -> Result<(), Status> {
    // etcd takes any target without an order for the default, and ascending keys too (`txn.IsDefaultOrdering`).
    let sorted = range.sort_order != SortOrder::None
        && !(range.sort_order == SortOrder::Ascend && range.sort_target == SortTarget::Key);
    if sorted {
        return Err(Status::unimplemented("RangeStream does not support custom sort orders"));
    }
    let filters =
        [range.min_mod_revision, range.max_mod_revision, range.min_create_revision, range.max_create_revision];
    if filters.iter().any(|revision| revision.0 != 0) {
        return Err(Status::unimplemented("RangeStream does not support revision filters"));
    }
    Ok(())
}

/// An in-flight RangeStream (etcd `EtcdServer.rangeStream`).
struct Streaming {
    context: Context,
    view: Arc<View>,
    view_since: Instant,
    /// The remaining range, at a fixed revision.
    rest: Range,
    /// The store's revision when the request came: the header's.
    revision: Revision,
    keys_left: i64,
    chunk_keys: i64,
    sent: i64,
    is_done: bool,
    /// The reservations of the chunks being sent.
    shares: Shares,
}

/// One chunk as it was read.
struct Chunk {
    kvs: Vec<KeyValue>,
    more: bool,
    /// Number of keys after the last chunk, if the limit ended the stream.
    uncounted: u64,
}

/// Streams a range at one revision in growing chunks, reading each after the previous one was consumed.
pub(crate) fn stream(
    context: Context,
    view: Arc<View>,
    range: Range,
    shares: Shares,
) -> impl Stream<Item = Result<pb::RangeStreamResponse, Status>> + Send + use<> {
    let revision = view.current_revision();
    let at = if range.revision.0 <= 0 { revision } else { range.revision };
    let keys_left = if range.limit > 0 { range.limit } else { i64::MAX };
    let streaming = Streaming {
        context,
        view,
        view_since: Instant::now(),
        rest: Range { revision: at, ..range },
        revision,
        keys_left,
        chunk_keys: CHUNK_KEYS_FIRST,
        sent: 0,
        is_done: false,
        shares,
    };

    stream::unfold(streaming, |mut streaming| async move {
        if streaming.is_done {
            return None;
        }
        let response = streaming.next().await;
        streaming.is_done |= response.is_err();
        let response = response.map(|response| pb::RangeStreamResponse { range_response: Some(response) });
        Some((response, streaming))
    })
}

impl Streaming {
    async fn next(&mut self) -> Result<pb::RangeResponse, Status> {
        if self.view_since.elapsed() > VIEW_HELD_MAX {
            self.view = self.context.member.keyspace().view();
            self.view_since = Instant::now();
        }

        readable(&self.view, self.rest.revision)?;

        if self.rest.count_only {
            let view = self.view.clone();
            let range = self.rest.clone();
            let count = blocking(move || view.count(&range.range, range.revision).map_err(IntoStatus::into_status));
            self.is_done = true;
            self.sent = signed(count.await?);
            return Ok(self.last(Vec::new(), false, 0));
        }

        let bytes_max = self.context.limits.request_bytes_max;
        // A chunk ends with the key that exceeds the bound, and no key-value is larger than a request.
        let mut share = self.shares.reserve_next(&self.context.responses, bytes_max * 2).await?;

        let view = self.view.clone();
        let range = self.rest.clone();
        let keys = self.chunk_keys.min(self.keys_left);
        let keys_left = self.keys_left;
        let mut chunk = blocking(move || read_chunk(&view, &range, keys, keys_left, bytes_max)).await?;

        let bytes = weight_bytes(&chunk.kvs);
        share.shrink_to(bytes);
        self.shares.hold(share);

        self.sent += chunk.kvs.len() as i64;
        self.keys_left -= chunk.kvs.len() as i64;
        if let Some(last) = chunk.kvs.last() {
            self.rest.range = after(&self.rest.range, &last.key);
        }

        // With a sort target and no order, each chunk is sorted separately. (etcd continues after the last key in that
        // order, and may skip keys.)
        self.rest.arrange(&mut chunk.kvs);

        if !chunk.more || self.keys_left <= 0 {
            self.is_done = true;
            return Ok(self.last(chunk.kvs, chunk.more, chunk.uncounted));
        }

        self.chunk_keys = next_chunk_keys(self.chunk_keys, bytes, bytes_max);
        let kvs = chunk.kvs.into_iter().map(convert::key_value).collect();
        Ok(pb::RangeResponse { kvs, ..pb::RangeResponse::default() })
    }

    fn last(&self, kvs: Vec<KeyValue>, more: bool, uncounted: u64) -> pb::RangeResponse {
        pb::RangeResponse {
            header: Some(self.context.header(self.revision)),
            kvs: kvs.into_iter().map(convert::key_value).collect(),
            more,
            count: self.sent + signed(uncounted),
        }
    }
}

fn signed(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

fn readable(view: &View, at: Revision) -> Result<(), Status> {
    if at > view.current_revision() {
        Err(RequestError::FutureRevision.into_status())
    } else if at < view.compacted_revision() {
        Err(RequestError::Compacted.into_status())
    } else {
        Ok(())
    }
}

/// Reads at most `keys` keys, fewer if they exceed `bytes_max`.
fn read_chunk(view: &View, range: &Range, keys: i64, keys_left: i64, bytes_max: usize) -> Result<Chunk, Status> {
    let mut chunk = Chunk { kvs: Vec::new(), more: false, uncounted: 0 };
    let keys = usize::try_from(keys).unwrap_or(usize::MAX);
    let mut bytes = 0;

    let mut visit = |mut kv: KeyValue| {
        if chunk.kvs.len() >= keys || bytes >= bytes_max {
            chunk.more = true;
            return ControlFlow::Break(());
        }

        if range.keys_only && range.sort_target != SortTarget::Value {
            // Drop the value now, not when the chunk is complete.
            kv.value = Bytes::new();
        }
        bytes += kv.weight_bytes();
        chunk.kvs.push(kv);
        ControlFlow::Continue(())
    };

    view.scan(&range.range, range.revision, &mut visit).map_err(IntoStatus::into_status)?;

    if chunk.more
        && chunk.kvs.len() as i64 >= keys_left
        && let Some(last) = chunk.kvs.last()
    {
        let behind = after(&range.range, &last.key);
        chunk.uncounted = view.count(&behind, range.revision).map_err(IntoStatus::into_status)?;
    }
    Ok(chunk)
}

/// Doubles towards the bound, halves above it, never below one (etcd `adjustChunkLimit`).
fn next_chunk_keys(keys: i64, bytes: usize, bytes_max: usize) -> i64 {
    if bytes < bytes_max / 2 {
        keys.saturating_mul(2)
    } else if bytes > bytes_max * 2 {
        (keys / 2).max(1)
    } else {
        keys
    }
}

/// The part of a range after `key`.
fn after(range: &KeyRange, key: &Bytes) -> KeyRange {
    let mut next = BytesMut::with_capacity(key.len() + 1);
    next.put_slice(key);
    next.put_u8(0);
    let start = next.freeze();
    match range {
        KeyRange::Span { end, .. } => KeyRange::Span { start, end: end.clone() },
        // A single-key range has no remainder.
        KeyRange::Key(_) => KeyRange::Span { end: start.clone(), start },
        KeyRange::From(_) => KeyRange::From(start),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rest_of_a_range_begins_right_behind_the_key() {
        let span = KeyRange::Span { start: Bytes::from_static(b"a"), end: Bytes::from_static(b"z") };
        let rest = after(&span, &Bytes::from_static(b"k"));
        assert_eq!(rest, KeyRange::Span { start: Bytes::from_static(b"k\0"), end: Bytes::from_static(b"z") });
        assert!(after(&KeyRange::Key(Bytes::from_static(b"k")), &Bytes::from_static(b"k")).is_empty());
    }

    #[test]
    fn chunks_double_towards_the_bound_and_halve_above_it() {
        assert_eq!(next_chunk_keys(10, 100, 1_000), 20);
        assert_eq!(next_chunk_keys(20, 500, 1_000), 20);
        assert_eq!(next_chunk_keys(20, 2_001, 1_000), 10);
        assert_eq!(next_chunk_keys(1, 5_000, 1_000), 1);
    }
}
