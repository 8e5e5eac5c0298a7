//! The connections of a client, and the writes that wait to share a request on them.
//!
//! A write waits only until the runtime's other tasks have had a turn. Those that have gathered by then, and have the same
//! credentials and fencing token, go in one request. A write is sent alone if it has no company, or if the server has rejected
//! the bulk request as unknown, which runs none of its writes. Any request is sent once more if the server's GOAWAY says that it
//! was not processed. After any other failure no write is sent again: the outcome is as unknown to each caller as that of a request
//! of its own.

use bytes::{Bytes, BytesMut};
use http::header::{ACCEPT, CONTENT_LENGTH, CONTENT_TYPE};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Request, Response, Uri};
use http_body_util::{BodyExt as _, Either, Full};
use hyper::body::Incoming;
use hyper_util::client::legacy::Client as HttpClient;
use kube::client::Body;
use parking_lot::Mutex;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tower::BoxError;
use xebec_pki::RotatingPool;

use super::wire::{self, RequestHead, ResponseHead};
use crate::dial::Dial;

/// A larger write gains little, and is sent alone. So no bulk request comes near the server's limit for a body.
const WRITE_BYTES_MAX: usize = 12 * 1024;
/// Names come from tenants, and one that exceeds the limit of a frame's head must not fail the other writes.
const PATH_BYTES_MAX: usize = 1024;
/// Time for a response to end after its last frame. Servers limit how many streams a client may reset.
const END_WAIT_MAX: Duration = Duration::from_secs(5);
/// How long writes are sent alone after a server has rejected a bulk request. It may be upgraded meanwhile.
const UNSUPPORTED_FOR: Duration = Duration::from_secs(600);

/// The extension of a request that may go in a bulk request.
#[derive(Clone, Copy)]
pub(super) struct MayShareRequest;

/// The body of a response of its own, or of one from a bulk request.
pub(crate) type ResponseBody = Either<Incoming, Full<Bytes>>;

pub(crate) struct Pool {
    http: RotatingPool<HttpClient<Dial, Body>>,
    /// At most one write for each caller that has arrived during this turn.
    waiting: Mutex<Vec<Batch>>,
    rejected_at: Mutex<Option<Instant>>,
}

/// The writes of one bulk request.
struct Batch {
    url: Uri,
    headers: HeaderMap,
    writes: Vec<(RequestHead, Bytes)>,
    /// By the write's index; `None` once it has its outcome.
    callers: Vec<Option<oneshot::Sender<Outcome>>>,
}

#[derive(Clone)]
enum Outcome {
    SendAlone,
    Responded(Response<Bytes>),
    Failed(Arc<dyn Error + Send + Sync>),
}

impl Pool {
    pub(crate) fn new(http: RotatingPool<HttpClient<Dial, Body>>) -> Arc<Self> {
        Arc::new(Self { http, waiting: Mutex::default(), rejected_at: Mutex::default() })
    }

    pub(crate) async fn request(
        self: Arc<Self>,
        mut request: Request<Body>,
    ) -> Result<Response<ResponseBody>, BoxError> {
        if self.may_share(&request) {
            let (head, body) = request.into_parts();
            let body = body.collect_bytes().await?;
            let outcome = self.join(&head, body.clone())?;

            request = match outcome.await? {
                Outcome::SendAlone => Request::from_parts(head, body.into()),
                Outcome::Responded(response) => return Ok(response.map(|body| Either::Right(Full::new(body)))),
                Outcome::Failed(error) => return Err(Box::new(error)),
            };
        }
        Ok(self.round_trip(request).await?.map(Either::Left))
    }

    /// As client-go, it repeats a request that has crossed the GOAWAY of a server that stops. That goes over a new connection.
    async fn round_trip(&self, request: Request<Body>) -> Result<Response<Incoming>, BoxError> {
        let (head, body) = request.into_parts();
        let copy = body.try_clone().map(|body| Request::from_parts(head.clone(), body));

        let result = self.http.get().request(Request::from_parts(head, body)).await;
        match (result, copy) {
            (Err(error), Some(copy)) if is_unprocessed(&error) => Ok(self.http.get().request(copy).await?),
            (result, _) => Ok(result?),
        }
    }

    fn may_share(&self, request: &Request<Body>) -> bool {
        let size = hyper::body::Body::size_hint(request.body()).exact();
        request.extensions().get::<MayShareRequest>().is_some()
            && size.is_some_and(|bytes| bytes <= WRITE_BYTES_MAX as u64)
            // Not behind a proxy that adds a prefix, which the API server would find in the writes' paths.
            && request.uri().path().starts_with("/api")
            && request.uri().path_and_query().is_some_and(|path| path.as_str().len() <= PATH_BYTES_MAX)
            && self.rejected_at.lock().is_none_or(|at| at.elapsed() > UNSUPPORTED_FOR)
    }

    fn join(self: &Arc<Self>, head: &Parts, body: Bytes) -> Result<oneshot::Receiver<Outcome>, http::Error> {
        let mut headers = head.headers.clone();
        headers.remove(CONTENT_LENGTH);
        let mut own = |name| headers.remove(name).and_then(|value| Some(value.to_str().ok()?.to_owned()));
        let write = RequestHead {
            method: head.method.to_string(),
            path: head.uri.path_and_query().map(ToString::to_string).unwrap_or_default(),
            content_type: own(CONTENT_TYPE).unwrap_or_default(),
            accept: own(ACCEPT).unwrap_or_default(),
        };
        let url = http::uri::Builder::from(head.uri.clone()).path_and_query(wire::PATH).build()?;

        let mut waiting = self.waiting.lock();
        if waiting.is_empty() {
            // A task of its own, so that the others depend on no caller's turn or cancellation.
            tokio::spawn(Arc::clone(self).send_waiting());
        }

        let (caller, outcome) = oneshot::channel();
        match waiting.iter_mut().find(|batch| batch.writes.len() < wire::WRITES_MAX && batch.headers == headers) {
            Some(batch) => {
                batch.writes.push((write, body));
                batch.callers.push(Some(caller));
            }
            None => waiting.push(Batch { url, headers, writes: vec![(write, body)], callers: vec![Some(caller)] }),
        }
        Ok(outcome)
    }

    async fn send_waiting(self: Arc<Self>) {
        tokio::task::yield_now().await;

        let batches = std::mem::take(&mut *self.waiting.lock());
        futures::future::join_all(batches.into_iter().map(|batch| self.send(batch))).await;
    }

    async fn send(&self, mut batch: Batch) {
        let of_the_rest = if batch.writes.len() == 1 {
            Outcome::SendAlone
        } else {
            self.exchange(&mut batch).await.unwrap_or_else(|error| Outcome::Failed(error.into()))
        };

        for caller in batch.callers.into_iter().flatten() {
            // A caller that was cancelled has left.
            drop(caller.send(of_the_rest.clone()));
        }
    }

    /// Gives each caller its response as that arrives. Returns the outcome for those that got none.
    async fn exchange(&self, batch: &mut Batch) -> Result<Outcome, BoxError> {
        let request = batch.request()?;
        let (head, mut body) = batch.while_awaited(self.round_trip(request)).await??.into_parts();

        // A server without bulk requests authorizes the path as any other, and most clients may not post to it.
        if matches!(head.status.as_u16(), 403..=405) {
            *self.rejected_at.lock() = Some(Instant::now());
            return Ok(Outcome::SendAlone);
        }
        if !head.status.is_success() {
            let body = batch.while_awaited(body.collect()).await??;
            return Ok(Outcome::Responded(Response::from_parts(head, body.to_bytes())));
        }

        let mut received = BytesMut::new();
        while let Some(frame) = batch.while_awaited(body.frame()).await? {
            received.extend_from_slice(frame?.data_ref().map_or(&[][..], |data| data));
            while let Some((head, body)) = wire::take_frame::<ResponseHead>(&mut received)? {
                let response =
                    Response::builder().status(head.code).header(CONTENT_TYPE, head.content_type).body(body)?;
                let caller = batch.callers.get_mut(head.index).and_then(Option::take);
                drop(caller.ok_or("a bulk response names an unknown write")?.send(Outcome::Responded(response)));
            }
        }
        Err("the bulk response ended without this write's result".into())
    }
}

impl Batch {
    /// Gives up once every caller without a response has, by its own timeout or cancellation. That resets the request.
    async fn while_awaited<T>(&mut self, step: impl Future<Output = T>) -> Result<T, BoxError> {
        let all_have_left = async {
            if self.callers.iter().all(Option::is_none) {
                tokio::time::sleep(END_WAIT_MAX).await;
            }
            for caller in self.callers.iter_mut().flatten() {
                caller.closed().await;
            }
        };

        tokio::select! {
            biased;
            () = all_have_left => Err("the bulk request was cancelled".into()),
            output = step => Ok(output),
        }
    }

    fn request(&self) -> Result<Request<Body>, http::Error> {
        let mut frames = BytesMut::new();
        for (head, body) in &self.writes {
            wire::put_frame(&mut frames, head, body);
        }

        let mut request = Request::post(&self.url).body(Body::from(frames.freeze()))?;
        *request.headers_mut() = self.headers.clone();
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(wire::CONTENT_TYPE));
        Ok(request)
    }
}

/// Whether a request came after the last one that a graceful GOAWAY has accepted (RFC 9113, section 6.8).
fn is_unprocessed(error: &(dyn Error + 'static)) -> bool {
    std::iter::successors(Some(error), |&error| error.source())
        .filter_map(|cause| cause.downcast_ref::<h2::Error>())
        .any(|cause| cause.is_go_away() && cause.is_remote() && cause.reason() == Some(h2::Reason::NO_ERROR))
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    /// The error of the request with the stream ID 1, if the server sends GOAWAY and closes the connection.
    async fn error_after_goaway(last_stream_id: u8) -> h2::Error {
        let (client, mut server) = tokio::io::duplex(4096);
        let (mut requests, connection) = h2::client::handshake(client).await.unwrap();
        let (response, _) = requests.send_request(Request::get("https://a/").body(()).unwrap(), true).unwrap();

        let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
        let goaway = [0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, last_stream_id, 0, 0, 0, 0];
        server.write_all(&settings).await.unwrap();
        server.write_all(&goaway).await.unwrap();
        server.shutdown().await.unwrap();

        tokio::spawn(connection);
        response.await.unwrap_err()
    }

    #[tokio::test]
    async fn only_a_request_that_a_goaway_has_left_out_may_be_sent_again() {
        assert!(is_unprocessed(&error_after_goaway(0).await));
        assert!(!is_unprocessed(&error_after_goaway(1).await));
    }
}
