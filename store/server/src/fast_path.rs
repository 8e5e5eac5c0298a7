//! Fast path for Range, Put and Txn that bypasses the general RPC layers.
//!
//! Nearly all requests are one of these three and fit in a frame or two. The general path adds two routers, three boxed
//! bodies and a streaming codec, which cost more than serving the request. This path decodes the message, calls the
//! same service and encodes the response. It repeats what [`interceptor`](crate::interceptor) does for every RPC.
//! Unusual requests (compressed messages, another content type) take the general path.

use std::{
    convert::Infallible,
    pin::Pin,
    sync::Arc,
    task::{Context as TaskContext, Poll},
};

use axum::{Router, body::Body, extract::State};
use bytes::{Bytes, BytesMut};
use http::{Extensions, HeaderMap, HeaderValue, Method as HttpMethod, Request, Response, header, request::Parts};
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use prost::Message;
use tonic::{Code, Status, metadata::MetadataMap};
use tower::{BoxError, ServiceExt};
use xebec_proto::etcdserverpb::{PutRequest, RangeRequest, ResponseHeader, TxnRequest, kv_server::Kv};
use xebec_store_core::{KeyRange, ReadView};

use crate::{
    auth::CommonName,
    context::{Context, blocking},
    convert,
    encode::{self, CONTENT_TYPE, COPIED_BYTES_MAX, PREFIX_BYTES},
    kv::KvService,
    message_limit,
    metrics::Call,
    range_read,
    response_budget::{Reservation, ResponseBudget, Shares, covered},
    run::GRPC_OVERHEAD_BYTES,
    status,
};

/// The `grpc-status` trailer value for OK.
static STATUS_OK: HeaderValue = HeaderValue::from_static("0");

/// Maximum key-values encoded on the async thread: under a millisecond at usual sizes.
const ENCODED_HERE_MAX: usize = 2_000;

/// The service of one connection.
#[derive(Clone)]
pub(crate) struct ConnectionService {
    /// The general path.
    router: Router,
    /// The fast path, on ports that serve gRPC.
    fast_path: Option<FastPath>,
    /// The common name of the client certificate.
    name: Option<CommonName>,
}

impl From<Router> for ConnectionService {
    fn from(router: Router) -> Self {
        Self { router, fast_path: None, name: None }
    }
}

impl ConnectionService {
    /// A service with the fast path in front of `router`.
    pub fn with_fast_path(router: Router, fast_path: FastPath) -> Self {
        Self { router, fast_path: Some(fast_path), name: None }
    }

    /// Attaches the common name of the connection's client certificate.
    pub fn for_client(self, name: Option<CommonName>) -> Self {
        Self { name, ..self }
    }
}

impl hyper::service::Service<Request<Incoming>> for ConnectionService {
    type Response = Response<Reply>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn call(&self, mut request: Request<Incoming>) -> Self::Future {
        if let Some(name) = &self.name {
            request.extensions_mut().insert(name.clone());
        }
        if let Some(fast_path) = &self.fast_path
            && let Some(call) = Kind::of(&request)
        {
            let fast_path = fast_path.clone();
            return Box::pin(async move { Ok(fast_path.answer(call, request).await) });
        }
        let router = self.router.clone();
        Box::pin(async move { Ok(router.oneshot(request).await?.map(Reply::General)) })
    }
}

/// An RPC that the fast path serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Range,
    Put,
    Txn,
}

impl Kind {
    fn of<B>(request: &Request<B>) -> Option<Self> {
        let kind = match request.uri().path() {
            "/etcdserverpb.KV/Range" => Self::Range,
            "/etcdserverpb.KV/Put" => Self::Put,
            "/etcdserverpb.KV/Txn" => Self::Txn,
            _ => return None,
        };
        let headers = request.headers();
        let is_plain = headers.get(header::CONTENT_TYPE) == Some(&CONTENT_TYPE)
            && headers.get("grpc-encoding").is_none_or(|encoding| encoding == "identity");
        (is_plain && *request.method() == HttpMethod::POST).then_some(kind)
    }
}

/// The KV service behind the fast path. Clones share it.
#[derive(Clone)]
pub(crate) struct FastPath(Arc<KvService>);

/// A request body, from a connection or in process.
trait RequestBody: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + Unpin + 'static {}

impl<B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + Unpin + 'static> RequestBody for B {}

async fn answer_or_pass(
    State((fast_path, router)): State<(FastPath, Router)>,
    request: Request<Body>,
) -> Response<Body> {
    if let Some(kind) = Kind::of(&request) {
        return fast_path.answer(kind, request).await.map(Body::new);
    }
    match router.oneshot(request).await {
        Ok(response) => response,
        Err(never) => match never {},
    }
}

/// An encoded response in one or two pieces. The last piece holds the response budget reservation.
struct Answer {
    head: Bytes,
    body: Bytes,
}

impl Answer {
    /// A KV response from its header and a body that may be shared.
    fn of(header: &ResponseHeader, body: Bytes, share: Option<Reservation>) -> Result<Self, Status> {
        let mut head = encode::head(header, body.len())?;
        if body.len() > COPIED_BYTES_MAX {
            return Ok(Self { head: head.freeze(), body: covered(body, share) });
        }
        head.extend_from_slice(&body);
        Ok(Self { head: covered(head.freeze(), share), body: Bytes::new() })
    }

    /// Any other message.
    fn whole<A: Message>(response: tonic::Response<A>) -> Result<Self, Status> {
        let (_, message, mut extensions) = response.into_parts();
        let length = message.encoded_len();
        let mut head = encode::begin_message(length, length)?;
        message.encode(&mut head).map_err(|error| Status::internal(error.to_string()))?;
        Ok(Self { head: covered(head.freeze(), extensions.remove::<Shares>()), body: Bytes::new() })
    }
}

impl FastPath {
    pub fn new(context: Context) -> Self {
        Self(Arc::new(KvService(context)))
    }

    /// Puts the fast path in front of `router`, for in-process use.
    pub fn before(self, router: Router) -> Router {
        Router::new().fallback(answer_or_pass).with_state((self, router))
    }

    async fn answer<B: RequestBody>(self, kind: Kind, request: Request<B>) -> Response<Reply> {
        let mut call = Call::begin(&self.0.0.metrics, request.uri().path(), request.headers());
        let (parts, body) = request.into_parts();
        match self.serve(kind, parts, body, &mut call).await {
            Ok(answer) => {
                call.answered();
                let mut response = Response::new(Reply::Message(Sending { answer, call }));
                response.headers_mut().insert(header::CONTENT_TYPE, CONTENT_TYPE.clone());
                response
            }
            Err(status) => {
                call.end(status.code());
                status.into_http::<Body>().map(Reply::General)
            }
        }
    }

    async fn serve<B: RequestBody>(
        &self,
        kind: Kind,
        parts: Parts,
        body: B,
        call: &mut Call,
    ) -> Result<Answer, Status> {
        let context = &self.0.0;
        let caller = (MetadataMap::from_headers(parts.headers), parts.extensions);
        context.check_leader(&caller.0)?;
        if kind != Kind::Range && context.member.is_learner() {
            return Err(status::not_for_learners());
        }

        let message = read_message(body, context).await?;
        match kind {
            Kind::Range => self.range(decoded(caller, message)?, call).await,
            Kind::Put => Answer::whole(self.0.put(decoded::<PutRequest>(caller, message)?).await?),
            Kind::Txn => {
                let request = decoded::<TxnRequest>(caller, message)?;
                if convert::is_readonly(request.get_ref()) {
                    call.begin_readonly_txn();
                }
                Answer::whole(self.0.txn(request).await?)
            }
        }
    }
}

impl FastPath {
    /// Serves a Range from the list cache, or encodes it directly from the store's types.
    async fn range(&self, request: tonic::Request<RangeRequest>, call: &mut Call) -> Result<Answer, Status> {
        let context = &self.0.0;
        let page_bytes = range_read::page_bytes(request.metadata())?;
        let (view, range) = self.0.open_range(request).await?;
        call.begin_range();

        let revision = view.current_revision();
        let is_unchanged = |range: &KeyRange, after, through| {
            context.member.feed().with_events(|events| events.has_changed(range, after, through)) == Some(false)
        };
        let header = context.header(revision);
        if let Some(body) = context.lists.find(&range, revision, is_unchanged)
            && page_bytes.is_none_or(|page_bytes| body.len() <= page_bytes)
        {
            let share = context.responses.reserve(body.len(), ResponseBudget::deadline()).await?;
            return Answer::of(&header, body, Some(share));
        }

        let (response, share) = range_read::read(context, view, range.clone(), page_bytes).await?;
        let is_cut_short = response.more && i64::try_from(response.kvs.len()) != Ok(range.limit);
        let body = if response.kvs.len() > ENCODED_HERE_MAX {
            // Encoding a large response here would delay the other connections on this thread.
            blocking(move || Ok(encode::range_body(&response))).await?
        } else {
            encode::range_body(&response)
        };

        // Another client may want the whole page.
        if !is_cut_short {
            context.lists.offer(&range, revision, &body);
        }
        Answer::of(&header, body, share)
    }
}

fn decoded<Q: Message + Default>(
    (metadata, extensions): (MetadataMap, Extensions),
    message: Bytes,
) -> Result<tonic::Request<Q>, Status> {
    let message = Q::decode(message).map_err(|error| Status::internal(error.to_string()))?;
    Ok(tonic::Request::from_parts(metadata, extensions, message))
}

/// The request's message, without its prefix.
async fn read_message<B: RequestBody>(mut body: B, context: &Context) -> Result<Bytes, Status> {
    let bytes_max = context.limits.request_bytes_max.saturating_add(GRPC_OVERHEAD_BYTES);

    let mut received = Bytes::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| Status::from_error(error.into()))?;
        let Ok(data) = frame.into_data() else { continue };
        context.metrics.received_bytes.inc_by(data.len() as u64);
        received = joined(received, data)?;

        if let Some(length) = announced(&received)?
            && length > bytes_max
        {
            return Err(message_limit::too_large(length, bytes_max));
        }
        if body.is_end_stream() {
            break;
        }
    }

    match announced(&received)? {
        Some(length) if received.len() >= PREFIX_BYTES + length => {
            Ok(received.slice(PREFIX_BYTES..PREFIX_BYTES + length))
        }
        Some(_) => Err(Status::internal("the request body ended in the middle of a message")),
        None => Err(Status::internal("Missing request message.")),
    }
}

/// Appends `data` up to the end of the message; unary RPCs have only one.
fn joined(received: Bytes, data: Bytes) -> Result<Bytes, Status> {
    if received.is_empty() {
        return Ok(data);
    }
    let missing_bytes = match announced(&received)? {
        Some(length) => (PREFIX_BYTES + length).saturating_sub(received.len()),
        None => data.len(),
    };
    if missing_bytes == 0 {
        return Ok(received);
    }
    let mut joined = BytesMut::from(received);
    joined.reserve(missing_bytes);
    joined.extend_from_slice(&data[..missing_bytes.min(data.len())]);
    Ok(joined.freeze())
}

/// The message length from the prefix, once that is complete.
fn announced(bytes: &[u8]) -> Result<Option<usize>, Status> {
    match bytes {
        [0, a, b, c, d, ..] => Ok(Some(u32::from_be_bytes([*a, *b, *c, *d]) as usize)),
        [0, ..] | [] => Ok(None),
        _ => Err(Status::internal("a compressed message without grpc-encoding")),
    }
}

/// The body of a response.
pub(crate) enum Reply {
    /// One message followed by trailers.
    Message(Sending),
    /// A response of the general path.
    General(Body),
}

/// A response being sent.
pub(crate) struct Sending {
    answer: Answer,
    call: Call,
}

impl http_body::Body for Reply {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut TaskContext<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let sending = match &mut *self {
            Self::General(body) => return Pin::new(body).poll_frame(cx),
            Self::Message(sending) => sending,
        };

        for piece in [&mut sending.answer.head, &mut sending.answer.body] {
            if !piece.is_empty() {
                let piece = std::mem::take(piece);
                sending.call.sent(piece.len());
                return Poll::Ready(Some(Ok(Frame::data(piece))));
            }
        }

        if sending.call.is_over() {
            return Poll::Ready(None);
        }

        sending.call.end(Code::Ok);
        let mut trailers = HeaderMap::with_capacity(1);
        trailers.insert("grpc-status", STATUS_OK.clone());
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::General(body) => body.is_end_stream(),
            Self::Message(sending) => sending.call.is_over(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::General(body) => body.size_hint(),
            Self::Message(_) => SizeHint::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(path: &str, headers: &[(&'static str, &'static str)]) -> Request<()> {
        let mut request = Request::post(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        request.body(()).unwrap()
    }

    #[test]
    fn only_uncompressed_range_put_and_txn_take_the_fast_path() {
        let grpc = ("content-type", "application/grpc");
        assert_eq!(Kind::of(&request("/etcdserverpb.KV/Put", &[grpc])), Some(Kind::Put));
        assert_eq!(Kind::of(&request("/etcdserverpb.KV/Put", &[grpc, ("grpc-encoding", "identity")])), Some(Kind::Put));
        assert_eq!(Kind::of(&request("/etcdserverpb.KV/Put", &[grpc, ("grpc-encoding", "gzip")])), None);
        assert_eq!(Kind::of(&request("/etcdserverpb.KV/Put", &[("content-type", "application/json")])), None);
        assert_eq!(Kind::of(&request("/etcdserverpb.KV/Compact", &[grpc])), None);
    }

    #[test]
    fn a_message_is_reassembled_however_it_is_split_and_trailing_bytes_are_dropped() {
        let message = [0, 0, 0, 0, 3, 7, 8, 9];
        let stream = [&message[..], &[0, 0, 0, 0, 1, 1]].concat();
        for piece in 1..=stream.len() {
            let pieces = stream.chunks(piece).map(Bytes::copy_from_slice);
            let received = pieces.fold(Bytes::new(), |received, data| joined(received, data).unwrap());
            assert_eq!(received[..message.len()], message, "pieces of {piece}");
            assert!(received.len() < message.len() + piece, "pieces of {piece}");
        }
    }

    #[test]
    fn the_length_is_read_from_the_prefix() {
        assert_eq!(announced(&[0, 0, 0, 1]).unwrap(), None);
        assert_eq!(announced(&[0, 0, 0, 1, 2, 9]).unwrap(), Some(258));
        assert_eq!(announced(&[1, 0, 0, 0, 0]).unwrap_err().code(), Code::Internal);
    }
}
