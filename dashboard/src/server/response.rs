//! Responses, each with the headers that confine a page.

use std::convert::Infallible;

use bytes::Bytes;
use futures::StreamExt as _;
use http::{HeaderName, HeaderValue, StatusCode, header};
use http_body_util::{BodyExt as _, Full, StreamBody, combinators::UnsyncBoxBody};
use hyper::body::Frame;
use maud::Html;
use serde_json::Value;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::sessions::Session;

pub type Response = http::Response<UnsyncBoxBody<Bytes, Infallible>>;

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      form-action 'self'; base-uri 'none'; frame-ancestors 'none'";
const HEADERS: [(&str, &str); 6] = [
    ("content-security-policy", POLICY),
    ("x-content-type-options", "nosniff"),
    // With `no-referrer`, a form would be sent with `Origin: null`.
    ("referrer-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cache-control", "no-store"),
];
/// Events that wait for a slow browser; at this number their producer waits too.
const EVENTS_QUEUED_MAX: usize = 2;

fn new(code: u16, content_type: &'static str, body: UnsyncBoxBody<Bytes, Infallible>) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = StatusCode::from_u16(code).unwrap_or(StatusCode::BAD_GATEWAY);
    for (name, value) in HEADERS.into_iter().chain([("content-type", content_type)]) {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

pub fn full(code: u16, content_type: &'static str, body: impl Into<Bytes>) -> Response {
    new(code, content_type, Full::new(body.into()).boxed_unsync())
}

pub fn text(code: u16, text: &str) -> Response {
    full(code, "text/plain; charset=utf-8", format!("{text}\n"))
}

pub fn html(code: u16, markup: Html) -> Response {
    full(code, "text/html; charset=utf-8", markup.into_string())
}

pub fn json(code: u16, value: &Value) -> Response {
    full(code, "application/json", value.to_string())
}

pub fn redirect(location: &str) -> Response {
    with_header(text(303, "See Other"), header::LOCATION, location)
}

pub fn with_header(mut response: Response, name: HeaderName, value: &str) -> Response {
    let Ok(value) = HeaderValue::from_str(value) else { return text(400, "invalid header value") };
    response.headers_mut().insert(name, value);
    response
}

/// The producer's end of a stream of server-sent events.
#[derive(Clone)]
pub struct Events(mpsc::Sender<Bytes>);

impl Events {
    /// The data is JSON, which has no line breaks.
    pub async fn send(&self, name: &str, data: &Value) {
        // An error means that the browser has gone, and then the producer is dropped.
        self.0.send(format!("event: {name}\ndata: {data}\n\n").into()).await.ok();
    }
}

/// Runs `produce` until it returns, the browser goes or the session ends.
pub fn events<F: Future<Output = ()> + Send + 'static>(
    session: &Session,
    produce: impl FnOnce(Events) -> F,
) -> Response {
    let (sender, receiver) = mpsc::channel(EVENTS_QUEUED_MAX);
    let producer = produce(Events(sender.clone()));
    let ended = session.ended.clone();
    tokio::spawn(async move {
        tokio::select! {
            () = producer => {}
            () = sender.closed() => {}
            () = ended.cancelled() => {}
        }
    });

    let frames = ReceiverStream::new(receiver).map(|bytes| Ok(Frame::data(bytes)));
    new(200, "text/event-stream", StreamBody::new(frames).boxed_unsync())
}
