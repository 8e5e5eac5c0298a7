//! Wire encoding of the Watch service. Events are encoded once for all watchers that want the same ones, and large
//! batches share one buffer.
//!
//! tonic's generated server accepts only prost messages, and would encode the same events for every watcher. Its codecs
//! also keep a buffer per stream, even an idle one.

use std::{
    collections::VecDeque,
    convert::Infallible,
    future::{Ready, ready},
    mem,
    pin::Pin,
    task::{Context as TaskContext, Poll},
};

use bytes::{Bytes, BytesMut};
use http::header;
use http_body::Frame;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::mpsc::Receiver;
use tonic::{
    Request, Status, Streaming,
    body::Body,
    codec::BufferSettings,
    codegen::{Service, StdError},
    metadata::{MetadataMap, MetadataValue},
    server::NamedService,
};
use tonic_prost::ProstDecoder;
use xebec_proto::etcdserverpb::{WatchRequest, WatchResponse};
use xebec_store_core::{Revision, WatchCursor, WatchSpec};

use crate::{
    encode::{self, CONTENT_TYPE, COPIED_BYTES_MAX, PREFIX_BYTES},
    response_budget::{Reservation, covered},
    status,
    watch::WatchService,
};

/// Limits on the number and bytes of cached deliveries.
const DELIVERIES_MAX: usize = 64;
const DELIVERIES_BYTES_MAX: usize = 4 << 20;
/// Queued responses for one client are sent together, up to about this size.
const GATHERED_BYTES_MAX: usize = 32 << 10;
/// Initial size of a stream's request buffer. Requests are small and rare.
const REQUEST_BUFFER_BYTES: usize = 256;

/// A watch response with separately encoded events.
pub(crate) struct WatchAnswer {
    pub response: WatchResponse,
    /// Encoded by [`encode::events`](crate::encode::events).
    pub events: Bytes,
    /// Its reservation in the watch budget, held until it is sent.
    pub share: Option<Reservation>,
}

impl From<WatchResponse> for WatchAnswer {
    fn from(response: WatchResponse) -> Self {
        Self { response, events: Bytes::new(), share: None }
    }
}

/// A recent delivery, cached for other watchers with the same filter.
struct Delivered {
    spec: WatchSpec,
    from: Revision,
    through: Revision,
    events: Bytes,
    event_count: u64,
}

/// A server's cache of recent deliveries.
#[derive(Default)]
pub(crate) struct Deliveries(Mutex<Latest>);

#[derive(Default)]
struct Latest {
    deliveries: VecDeque<Delivered>,
    bytes: usize,
}

impl Deliveries {
    /// This watcher's next delivery, if cached: its last revision, the encoded events and their number.
    pub fn find(&self, cursor: &WatchCursor) -> Option<(Revision, Bytes, u64)> {
        let latest = self.0.lock();
        let fits = |delivered: &&Delivered| cursor.is_next(&delivered.spec, delivered.from);
        let delivered = latest.deliveries.iter().find(fits)?;
        Some((delivered.through, delivered.events.clone(), delivered.event_count))
    }

    /// Caches a delivery from `from` through `through`.
    pub fn remember(&self, spec: &WatchSpec, from: Revision, through: Revision, (events, event_count): (&Bytes, u64)) {
        if events.len() > DELIVERIES_BYTES_MAX {
            return;
        }
        let delivered = Delivered { spec: spec.clone(), from, through, events: events.clone(), event_count };
        let mut latest = self.0.lock();
        latest.bytes += events.len();
        latest.deliveries.push_front(delivered);
        while (latest.bytes > DELIVERIES_BYTES_MAX || latest.deliveries.len() > DELIVERIES_MAX)
            && let Some(oldest) = latest.deliveries.pop_back()
        {
            latest.bytes -= oldest.events.len();
        }
    }
}

/// The Watch service as an HTTP service.
#[derive(Clone)]
pub(crate) struct WatchServer(pub WatchService);

impl NamedService for WatchServer {
    const NAME: &'static str = "etcdserverpb.Watch";
}

impl<B> Service<http::Request<B>> for WatchServer
where
    B: http_body::Body + Send + 'static,
    B::Error: Into<StdError> + Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut TaskContext<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        ready(Ok(self.answer(request).unwrap_or_else(|status| status.into_http())))
    }
}

impl WatchServer {
    fn answer<B>(&self, request: http::Request<B>) -> Result<http::Response<Body>, Status>
    where
        B: http_body::Body + Send + 'static,
        B::Error: Into<StdError> + Send + 'static,
    {
        let (parts, body) = request.into_parts();
        if parts.uri.path() != "/etcdserverpb.Watch/Watch" {
            return Err(Status::unimplemented("unknown method"));
        }
        if let Some(encoding) = parts.headers.get("grpc-encoding").filter(|encoding| *encoding != "identity") {
            let reason = format!("messages are compressed as {encoding:?}, which is not supported");
            let mut status = Status::unimplemented(reason);
            status.metadata_mut().insert("grpc-accept-encoding", MetadataValue::from_static("identity"));
            return Err(status);
        }

        // The interceptor enforces the message size: see `message_limit`.
        let decoder =
            ProstDecoder::<WatchRequest>::new(BufferSettings::new(REQUEST_BUFFER_BYTES, REQUEST_BUFFER_BYTES));
        let requests = Streaming::new_request(decoder, body, None, Some(usize::MAX));
        let metadata = MetadataMap::from_headers(parts.headers);
        let answers = self.0.watch(Request::from_parts(metadata, parts.extensions, requests))?;

        let mut response = http::Response::new(Body::new(Answers::new(answers)));
        response.headers_mut().insert(header::CONTENT_TYPE, CONTENT_TYPE.clone());
        Ok(response)
    }
}

/// The response body of a watch stream.
struct Answers {
    answers: Receiver<Result<WatchAnswer, Status>>,
    /// The events of the response whose first part was just sent.
    events: Bytes,
    /// The final status, until it is sent.
    end: Option<Status>,
    is_over: bool,
}

impl Answers {
    fn new(answers: Receiver<Result<WatchAnswer, Status>>) -> Self {
        Self { answers, events: Bytes::new(), end: None, is_over: false }
    }

    /// Appends a response to `out`. Events too large to copy per watcher are kept to be sent next, with the
    /// reservation; otherwise the reservation is returned, to be held with `out`.
    fn put(&mut self, answer: WatchAnswer, out: &mut BytesMut) -> Result<Option<Reservation>, Status> {
        let WatchAnswer { response, events, share } = answer;
        let response_bytes = response.encoded_len();
        let is_copied = events.len() <= COPIED_BYTES_MAX;
        out.reserve(PREFIX_BYTES + response_bytes + if is_copied { events.len() } else { 0 });
        encode::put_prefix(response_bytes + events.len(), out)?;
        response.encode(out).map_err(|error| Status::internal(error.to_string()))?;
        if is_copied {
            out.extend_from_slice(&events);
            return Ok(share);
        }
        self.events = covered(events, share);
        Ok(None)
    }
}

impl http_body::Body for Answers {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut TaskContext<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if self.is_over {
            return Poll::Ready(None);
        }

        // A response with a reservation is large enough to end the batch.
        let mut gathered = BytesMut::new();
        let mut share = None;
        while self.events.is_empty() && self.end.is_none() && gathered.len() < GATHERED_BYTES_MAX {
            match self.answers.poll_recv(cx) {
                Poll::Ready(Some(Ok(answer))) => match self.put(answer, &mut gathered) {
                    Ok(held) => share = held,
                    Err(status) => self.end = Some(status),
                },
                Poll::Ready(Some(Err(status))) => self.end = Some(status),
                Poll::Ready(None) => self.end = Some(Status::ok("")),
                Poll::Pending if gathered.is_empty() => return Poll::Pending,
                Poll::Pending => break,
            }
        }

        let data = if gathered.is_empty() { mem::take(&mut self.events) } else { covered(gathered.freeze(), share) };
        if !data.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }

        self.is_over = true;
        Poll::Ready(self.end.take().map(|end| Ok(Frame::trailers(status::trailers(&end)))))
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;
    use tokio::sync::mpsc;
    use xebec_store_core::{EventLog, EventLogOptions, KeyRange};

    use super::*;
    use crate::{metered::SMALL_RESPONSE_BYTES, response_budget::ResponseBudget};

    fn answer(watch_id: i64, events: &Bytes) -> Result<WatchAnswer, Status> {
        Ok(WatchAnswer { events: events.clone(), ..WatchResponse { watch_id, ..Default::default() }.into() })
    }

    /// Filler bytes in place of encoded events.
    fn events(bytes: usize) -> Bytes {
        Bytes::from(vec![0; bytes])
    }

    #[test]
    fn the_delivery_cache_is_bounded() {
        let spec = |key: &'static str| WatchSpec {
            range: KeyRange::Key(key.into()),
            start_revision: Revision(0),
            no_put: false,
            no_delete: false,
            prev_kv: false,
        };
        let nothing_yet = EventLog::new(EventLogOptions::default(), Revision(1));
        let deliveries = Deliveries::default();
        let remember = |key, bytes| deliveries.remember(&spec(key), Revision(2), Revision(2), (&events(bytes), 1));

        for key in ["a", "b", "c"] {
            remember(key, DELIVERIES_BYTES_MAX / 2);
        }

        let is_found = |key| {
            let mut cursor = WatchCursor::new(spec(key), Revision(1));
            cursor.poll(&nothing_yet, Revision(0), usize::MAX);
            deliveries.find(&cursor).is_some()
        };
        assert_eq!(["a", "b", "c"].map(is_found), [false, true, true]);

        remember("d", DELIVERIES_BYTES_MAX + 1);
        assert_eq!(["b", "c", "d"].map(is_found), [true, true, false]);
    }

    async fn sent(answers: Vec<Result<WatchAnswer, Status>>) -> (Vec<Bytes>, http::HeaderMap) {
        let (tx, rx) = mpsc::channel(answers.len());
        for answer in answers {
            tx.try_send(answer).unwrap();
        }
        drop(tx);
        let mut data = Vec::new();
        let mut body = Answers::new(rx);
        loop {
            match body.frame().await.expect("trailers come last").unwrap().into_data() {
                Ok(piece) => data.push(piece),
                Err(frame) => {
                    assert!(body.frame().await.is_none());
                    return (data, frame.into_trailers().unwrap());
                }
            }
        }
    }

    #[tokio::test]
    async fn small_responses_are_batched_and_large_events_are_not_copied() {
        let small = events(7);
        let large = events(COPIED_BYTES_MAX + 1);
        let answers = vec![answer(1, &small), answer(2, &small), answer(3, &large), answer(4, &small)];
        let (data, trailers) = sent(answers).await;
        let [first, shared, last] = &data[..] else { panic!("{} pieces", data.len()) };
        // A prefix, the watcher's number and the events.
        let message = |watch_id: u8, events: usize| {
            let length = u32::try_from(2 + events).unwrap().to_be_bytes();
            [&[0][..], &length, &[0x10, watch_id]].concat()
        };
        let whole = |watch_id| [&message(watch_id, 7)[..], &small].concat();
        assert_eq!(first[..], [whole(1), whole(2), message(3, large.len())].concat());
        assert_eq!(shared.as_ptr(), large.as_ptr());
        assert_eq!(shared.len(), large.len());
        assert_eq!(last[..], whole(4));
        assert_eq!(trailers["grpc-status"], "0");
    }

    #[tokio::test]
    async fn a_response_keeps_its_reservation_until_its_bytes_are_sent() {
        let budget = ResponseBudget::new(1 << 20);
        let shared = answer(1, &events(SMALL_RESPONSE_BYTES)).unwrap();
        let own = WatchResponse { cancel_reason: "x".repeat(SMALL_RESPONSE_BYTES), ..Default::default() }.into();
        for answer in [shared, own] {
            let share = budget.try_reserve(SMALL_RESPONSE_BYTES);
            let (data, _) = sent(vec![Ok(WatchAnswer { share, ..answer })]).await;
            assert!(budget.reserved_bytes() >= SMALL_RESPONSE_BYTES);
            drop(data);
            assert_eq!(budget.reserved_bytes(), 0);
        }
    }

    #[tokio::test]
    async fn the_final_status_follows_earlier_responses() {
        let (data, trailers) = sent(vec![answer(1, &events(0)), Err(Status::unavailable("no leader"))]).await;
        assert_eq!(data.len(), 1);
        assert_eq!(trailers["grpc-status"], "14");
        assert_eq!(trailers["grpc-message"], "no%20leader");
    }
}
