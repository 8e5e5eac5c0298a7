//! The interceptor of every gRPC call (etcd `server/etcdserver/api/v3rpc/interceptor.go`). It records metrics, rejects
//! or ends calls that require a leader while there is none, and holds a response's budget until it is sent.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context as TaskContext, Poll},
};

use axum::{
    body::{Body, Bytes},
    extract::{Request, State},
    middleware::Next,
    response::Response,
};
use http_body::Frame;
use http_body_util::BodyExt;
use tonic::{Code, Status};
use xebec_store_core::RequestError;

use crate::{
    context::Context,
    message_limit::LimitedMessages,
    messages::Messages,
    metrics::{Call, Method},
    response_budget::Shares,
    run::GRPC_OVERHEAD_BYTES,
    status::{self, IntoStatus},
};

/// Metadata by which a client requires a leader (etcd `rpctypes.MetadataRequireLeaderKey`).
const REQUIRE_LEADER_KEY: &str = "hasleader";
/// Election timeouts without a leader after which streams that require one end (etcd `maxNoLeaderCnt`).
const LEADERLESS_TIMEOUTS: u32 = 3;
/// Syncs in a row of one election: four saved votes.
const ELECTION_SYNCS: u32 = 8;

/// Middleware for the client port's gRPC services.
pub(crate) async fn intercept(State(context): State<Context>, request: Request, next: Next) -> Response {
    let mut call = Call::begin(&context.metrics, request.uri().path(), request.headers());
    let is_stream = call.method.as_ref().is_some_and(|method| method.is_stream);

    let needs_leader = request.headers().get(REQUIRE_LEADER_KEY).is_some_and(|value| value == "true");
    if needs_leader && context.member.leaders().borrow().is_none() {
        call.end(Code::Unavailable);
        return status::no_leader().into_http();
    }

    let bytes_max = context.limits.request_bytes_max.saturating_add(GRPC_OVERHEAD_BYTES);
    let received = context.metrics.received_bytes.clone();
    let request = request.map(|body| {
        let body = LimitedMessages::around(body, bytes_max, received);
        match &call.method {
            Some(method) if is_stream => counted(body, method.clone()),
            _ => body,
        }
    });

    let response = next.run(request).await;
    call.note(response.headers());
    if !is_stream {
        call.answered();
    }

    let (mut parts, inner) = response.into_parts();
    let shares = parts.extensions.remove::<Shares>();
    let ending: Option<Ending> = match is_stream {
        true => Some(Box::pin(ending(context, needs_leader))),
        false => None,
    };
    let messages = Messages::default();
    Response::from_parts(parts, Body::new(Answer { inner, call, messages, ending, shares, is_over: false }))
}

/// A stream of requests whose messages are counted.
fn counted(body: Body, method: Arc<Method>) -> Body {
    let mut messages = Messages::default();
    Body::new(body.map_frame(move |frame| {
        if let Some(data) = frame.data_ref() {
            method.received.inc_by(messages.begun_in(data).count);
        }
        frame
    }))
}

/// Resolves with the status that must end a stream.
async fn ending(context: Context, needs_leader: bool) -> Status {
    let health = context.health.clone();
    tokio::select! {
        () = health.corrupt().cancelled() => RequestError::Corrupt.into_status(),
        () = leaderless(context), if needs_leader => status::no_leader(),
    }
}

/// Resolves after three election timeouts without a leader, plus the syncs that an election takes.
async fn leaderless(context: Context) {
    let mut leaders = context.member.leaders();
    loop {
        if leaders.wait_for(Option::is_none).await.is_err() {
            return;
        }
        let latencies = context.member.latencies();
        let patience = latencies.election_timeout * LEADERLESS_TIMEOUTS + latencies.sync * ELECTION_SYNCS;
        match tokio::time::timeout(patience, leaders.wait_for(Option::is_some)).await {
            Ok(Ok(_)) => {}
            Ok(Err(_)) | Err(_) => return,
        }
    }
}

type Ending = Pin<Box<dyn Future<Output = Status> + Send>>;

/// A response body being sent.
struct Answer {
    inner: Body,
    call: Call,
    /// Tracks the message boundaries of a stream.
    messages: Messages,
    ending: Option<Ending>,
    /// The response's budget reservations, each held until its message is sent.
    shares: Option<Shares>,
    is_over: bool,
}

impl http_body::Body for Answer {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut TaskContext<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if self.is_over {
            return Poll::Ready(None);
        }

        // End only at a message boundary. The rest of a message is always ready, and a client that got half of one
        // would not read the status.
        if self.messages.are_whole()
            && let Some(ending) = &mut self.ending
            && let Poll::Ready(status) = ending.as_mut().poll(cx)
        {
            return Poll::Ready(Some(Ok(self.end_leaderless(&status))));
        }

        let polled = Pin::new(&mut self.inner).poll_frame(cx);
        match &polled {
            Poll::Ready(Some(Ok(frame))) => {
                if let Some(data) = frame.data_ref() {
                    self.call.sent(data.len());
                    let Self { call, messages, .. } = &mut *self;
                    if let Some(method) = call.method.as_ref().filter(|method| method.is_stream) {
                        method.sent.inc_by(messages.begun_in(data).count);
                    }
                } else if let Some(trailers) = frame.trailers_ref() {
                    self.call.note(trailers);
                    // A failed stream would return its error on every further poll.
                    self.is_over = true;
                }
            }
            Poll::Ready(_) => self.is_over = true,
            Poll::Pending => {}
        }

        match &self.shares {
            Some(shares) => polled.map_ok(|frame| frame.map_data(|data| shares.cover(data))),
            None => polled,
        }
    }

    fn is_end_stream(&self) -> bool {
        self.is_over || self.inner.is_end_stream()
    }

    fn size_hint(&self) -> http_body::SizeHint {
        self.inner.size_hint()
    }
}

impl Answer {
    /// Ends the stream with an error.
    fn end_leaderless(&mut self, status: &Status) -> Frame<Bytes> {
        self.is_over = true;
        self.inner = Body::empty();
        self.shares = None;
        let trailers = status::trailers(status);
        self.call.note(&trailers);
        Frame::trailers(trailers)
    }
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use http::HeaderMap;
    use http_body_util::StreamBody;
    use tokio::task::yield_now;

    use super::*;
    use crate::metrics::Metrics;

    #[tokio::test]
    async fn a_stream_is_ended_between_messages_and_not_within_one() {
        let pieces = [&[0, 0, 0, 0, 2, 7][..], &[8], &[0, 0, 0, 0, 0]];
        let pieces = pieces.map(|piece| Ok::<_, axum::Error>(Frame::data(Bytes::from_static(piece))));
        let ending = async {
            yield_now().await;
            status::no_leader()
        };
        let answer = Answer {
            inner: Body::new(StreamBody::new(stream::iter(pieces))),
            call: Call::begin(&Arc::new(Metrics::default()), "/etcdserverpb.Watch/Watch", &HeaderMap::new()),
            messages: Messages::default(),
            ending: Some(Box::pin(ending)),
            shares: None,
            is_over: false,
        };
        let sent = answer.collect().await.unwrap();
        assert_eq!(sent.trailers().expect("the reason")["grpc-status"], "14");
        assert_eq!(sent.to_bytes()[..], [0, 0, 0, 0, 2, 7, 8]);
    }
}
