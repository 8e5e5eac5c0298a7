//! WebSocket access to the gateway, for streams in browsers.
//!
//! Mirrors etcd's proxy (`server/embed/serve.go`, `createMux`; github.com/tmc/grpc-websocket-proxy): each client
//! message is a line of the request body, and each line of the response body is a message. The request is always a
//! POST. One message is buffered in each direction, so a slow client delays only itself.

use std::{convert::Infallible, pin::pin, sync::Arc, time::Duration};

use axum::{
    body::{Body, Bytes},
    extract::Request,
    response::{IntoResponse, Response},
};
use futures::{Sink, SinkExt, Stream, StreamExt, stream};
use http::{HeaderMap, HeaderValue, header, request::Parts};
use hyper_util::rt::TokioIo;
use prost_reflect::MethodDescriptor;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt},
    sync::mpsc,
    time::{Instant, interval_at, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{
        Error, Message, Utf8Bytes,
        handshake::server::create_response_with_body,
        protocol::{CloseFrame, Role, WebSocketConfig, frame::coding::CloseCode},
    },
};
use tonic::Status;

use super::{Gateway, failure::Failure};

/// Maximum open WebSockets per port. After the upgrade they no longer count as connections.
pub(super) const WEBSOCKETS_MAX: usize = 1_000;
/// Initial read buffer size.
const READ_BUFFER_BYTES: usize = 4 << 10;
/// Ping interval, and the silence after which a client counts as gone.
const PING_INTERVAL: Duration = Duration::from_secs(20);
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// Timeout of the close handshake.
const CLOSING_MAX: Duration = Duration::from_secs(2);
/// The subprotocol that precedes a token. Browser scripts can set no other header.
const BEARER: &str = "Bearer";

/// Whether a request asks for a WebSocket.
pub(super) fn is_asked(headers: &HeaderMap) -> bool {
    headers.get(header::UPGRADE).is_some_and(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

/// Derives `Authorization` from `Sec-WebSocket-Protocol: Bearer, TOKEN`. Unlike etcd's proxy, this ignores cookies,
/// which browsers also send with cross-site requests.
fn token(headers: &HeaderMap) -> Option<HeaderValue> {
    let protocols = headers.get(header::SEC_WEBSOCKET_PROTOCOL)?.to_str().ok()?;
    let token = protocols.strip_prefix(BEARER)?.strip_prefix(',')?.trim();
    let mut value = HeaderValue::try_from(format!("{BEARER} {token}")).ok()?;
    value.set_sensitive(true);
    Some(value)
}

/// Responds to the handshake and serves the socket in a task.
pub(super) fn open(gateway: &Arc<Gateway>, method: MethodDescriptor, mut request: Request) -> Response {
    let mut response = match create_response_with_body(&request, Body::empty) {
        Ok(response) => response,
        Err(error) => return Failure(Status::invalid_argument(error.to_string())).into_response(),
    };

    let Ok(slot) = gateway.websockets.clone().try_acquire_owned() else {
        tracing::warn!(open = WEBSOCKETS_MAX, "WebSocket rejected: too many are open");
        return Failure(Status::resource_exhausted("too many WebSockets are open")).into_response();
    };

    let headers = request.headers_mut();
    if let Some(token) = token(headers) {
        response.headers_mut().insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(BEARER));
        headers.insert(header::AUTHORIZATION, token);
    }

    let upgrade = hyper::upgrade::on(&mut request);
    let gateway = gateway.clone();
    let (head, _) = request.into_parts();
    tokio::spawn(async move {
        match upgrade.await {
            Ok(connection) => converse(&gateway, &method, head, TokioIo::new(connection)).await,
            Err(error) => tracing::debug!(%error, "WebSocket upgrade failed"),
        }
        drop(slot);
    });

    response
}

/// Serves one RPC over one WebSocket.
async fn converse<S>(gateway: &Gateway, method: &MethodDescriptor, head: Parts, connection: S)
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let bytes_max = Some(gateway.json_bytes_max);
    let config = WebSocketConfig::default().read_buffer_size(READ_BUFFER_BYTES);
    let config = config.max_message_size(bytes_max).max_frame_size(bytes_max);
    let socket = WebSocketStream::from_raw_socket(connection, Role::Server, Some(config)).await;
    let (mut to_client, mut from_client) = socket.split();

    let (requests, messages) = mpsc::channel(1);
    let lines = ReceiverStream::new(messages)
        .flat_map(|message: Bytes| stream::iter([message, Bytes::from_static(b"\n")]).map(Ok::<_, Infallible>));
    let request = Request::from_parts(head, Body::from_stream(lines));

    let code = tokio::select! {
        code = tell(&mut to_client, gateway.answer(method, request)) => code,
        code = hear(&mut from_client, requests, method.is_client_streaming()) => code,
        () = gateway.stopped.cancelled() => Some(CloseCode::Away),
    };

    let Some(code) = code else {
        // The reply to the client's close frame may still be unsent.
        let mut socket = to_client.reunite(from_client).expect("these are the halves of one socket");
        if !matches!(timeout(CLOSING_MAX, socket.get_mut().shutdown()).await, Ok(Ok(()))) {
            tracing::debug!("WebSocket client disconnected before the close frame");
        }
        return;
    };

    let closing = async {
        to_client.send(Message::Close(Some(CloseFrame { code, reason: Utf8Bytes::default() }))).await?;
        // Closing with unread data can reset the connection and discard the last messages sent.
        while from_client.next().await.transpose()?.is_some() {}
        Ok::<_, Error>(())
    };
    match timeout(CLOSING_MAX, closing).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::debug!(%error, "WebSocket client disconnected before the close frame"),
        Err(_) => tracing::debug!("WebSocket client did not complete the close handshake"),
    }
}

/// Forwards the client's messages until it closes. Returns the close frame to send, if one is still needed.
async fn hear(
    messages: &mut (impl Stream<Item = Result<Message, Error>> + Unpin),
    requests: mpsc::Sender<Bytes>,
    is_stream: bool,
) -> Option<CloseCode> {
    let mut requests = Some(requests);
    loop {
        let message = match timeout(SILENCE_MAX, messages.next()).await {
            Ok(Some(Ok(message))) => message,
            Ok(Some(Err(error))) => {
                tracing::debug!(%error, "WebSocket read failed");
                return code_of(&error);
            }
            // The client disconnected, or sent a close frame that the read already answered.
            Ok(None) | Err(_) => return None,
        };

        if !message.is_text() && !message.is_binary() {
            continue;
        }
        if let Some(open) = &requests {
            let is_taken = open.send(message.into_data()).await.is_ok();
            // A unary RPC starts when its request is complete. Later messages are ignored.
            if !is_taken || !is_stream {
                requests = None;
            }
        }
    }
}

fn code_of(error: &Error) -> Option<CloseCode> {
    match error {
        Error::Capacity(_) => Some(CloseCode::Size),
        Error::Protocol(_) => Some(CloseCode::Protocol),
        Error::Utf8(_) => Some(CloseCode::Invalid),
        _ => None,
    }
}

/// Sends the responses to the client and pings it meanwhile. Returns as [`hear`] does.
async fn tell(
    client: &mut (impl Sink<Message, Error = Error> + Unpin),
    answer: impl Future<Output = Response>,
) -> Option<CloseCode> {
    // The gateway makes a frame of each line, and no longer ones.
    let lines = stream::once(answer).flat_map(|response| response.into_body().into_data_stream());
    let mut lines = pin!(lines);
    let mut pings = interval_at(Instant::now() + PING_INTERVAL, PING_INTERVAL);

    loop {
        let message = tokio::select! {
            line = lines.next() => match line {
                Some(Ok(mut line)) => {
                    line.truncate(line.trim_ascii_end().len());
                    let Ok(text) = Utf8Bytes::try_from(line) else { return Some(CloseCode::Error) };
                    Message::Text(text)
                }
                Some(Err(_)) => return Some(CloseCode::Error),
                None => return Some(CloseCode::Normal),
            },
            _ = pings.tick() => Message::Ping(Bytes::new()),
        };

        match timeout(SILENCE_MAX, client.send(message)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tracing::debug!(%error, "WebSocket client disconnected");
                return None;
            }
            Err(_) => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use http_body::Frame;
    use http_body_util::StreamBody;
    use prost::Message as _;
    use tokio::{
        io::{DuplexStream, duplex},
        task::JoinHandle,
    };
    use tokio_util::sync::CancellationToken;
    use xebec_proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
    use xebec_store_write_coalescing::CoalescingStream;

    use super::*;

    /// Responds to each request with its lease ID, and the token's length as the TTL.
    async fn echo(request: Request) -> Response {
        let ttl = request.headers().get(header::AUTHORIZATION).map_or(0, |token| token.len() as i64);
        let answers = request.into_body().into_data_stream().map(move |frame| {
            let id = LeaseKeepAliveRequest::decode(frame?.slice(5..)).unwrap().id;
            let answer = LeaseKeepAliveResponse { id, ttl, ..Default::default() }.encode_to_vec();
            let length = u32::try_from(answer.len()).unwrap().to_be_bytes();
            Ok::<_, axum::Error>(Frame::data(Bytes::from([&[0][..], &length, &answer].concat())))
        });
        let status = HeaderMap::from_iter([(header::HeaderName::from_static("grpc-status"), "0".parse().unwrap())]);
        Response::new(Body::new(StreamBody::new(answers.chain(stream::iter([Ok(Frame::trailers(status))])))))
    }

    /// Starts an RPC. Returns the client's socket, the server's stop token and the server's task.
    async fn call(
        path: &str,
        headers: HeaderMap,
    ) -> (WebSocketStream<DuplexStream>, CancellationToken, JoinHandle<()>) {
        let stopped = CancellationToken::new();
        let gateway = Gateway::new(Router::new().fallback(echo), 0, stopped.clone());
        let method = gateway.methods[path].clone();
        let (here, there) = duplex(1 << 10);
        let conversation = tokio::spawn(async move {
            let (mut head, ()) = http::Request::new(()).into_parts();
            head.headers = headers;
            // Wrapped as on a real port.
            converse(&gateway, &method, head, CoalescingStream::new(there)).await;
        });
        (WebSocketStream::from_raw_socket(here, Role::Client, None).await, stopped, conversation)
    }

    async fn next(socket: &mut WebSocketStream<DuplexStream>) -> String {
        match socket.next().await.unwrap().unwrap() {
            Message::Text(text) => text.to_string(),
            Message::Close(Some(frame)) => format!("closed: {}", u16::from(frame.code)),
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test]
    async fn messages_are_the_lines_of_a_stream_both_ways_until_the_client_closes() {
        let (mut socket, _stopped, conversation) = call("lease/keepalive", HeaderMap::new()).await;
        for (message, answer) in [(r#"{"ID":7}"#, "7"), (r#" {"ID":"8"} "#, "8")] {
            socket.send(message.into()).await.unwrap();
            assert_eq!(next(&mut socket).await, format!(r#"{{"result":{{"ID":"{answer}"}}}}"#));
        }
        // A value may come in several messages, and several in one.
        socket.send(r#"{"ID":"#.into()).await.unwrap();
        socket.send(r#"9}{"ID":10}"#.into()).await.unwrap();
        assert_eq!(next(&mut socket).await, r#"{"result":{"ID":"9"}}"#);
        assert_eq!(next(&mut socket).await, r#"{"result":{"ID":"10"}}"#);
        socket.close(None).await.unwrap();
        while socket.next().await.transpose().unwrap().is_some() {}
        conversation.await.unwrap();
    }

    #[tokio::test]
    async fn a_unary_rpc_starts_with_the_first_message_and_closes_after_its_response() {
        let token = HeaderMap::from_iter([(header::AUTHORIZATION, "Bearer t".parse().unwrap())]);
        let (mut socket, ..) = call("lease/grant", token).await;
        // Its messages have the fields that the echo service reads.
        socket.send(r#"{"TTL":5}"#.into()).await.unwrap();
        assert_eq!(next(&mut socket).await, r#"{"ID":"5","TTL":"8"}"#);
        assert_eq!(next(&mut socket).await, "closed: 1000");
    }

    #[tokio::test]
    async fn errors_and_shutdown_are_reported_before_the_close() {
        let (mut socket, ..) = call("lease/keepalive", HeaderMap::new()).await;
        socket.send("nonsense".into()).await.unwrap();
        let error: serde_json::Value = serde_json::from_str(&next(&mut socket).await).unwrap();
        assert_eq!(error["code"], 3, "{error}");
        assert_eq!(next(&mut socket).await, "closed: 1000");
        let (mut socket, stopped, _) = call("lease/keepalive", HeaderMap::new()).await;
        stopped.cancel();
        assert_eq!(next(&mut socket).await, "closed: 1001");
    }

    #[tokio::test]
    async fn an_oversized_message_is_rejected_unread() {
        let (socket, ..) = call("lease/keepalive", HeaderMap::new()).await;
        let (mut to_server, mut from_server) = socket.split();
        let (_sent, heard) = tokio::join!(to_server.send("x".repeat(3 << 20).into()), from_server.next());
        let Some(Ok(Message::Close(Some(frame)))) = heard else { panic!("{heard:?}") };
        assert_eq!(frame.code, CloseCode::Size);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_ignores_pings_is_disconnected() {
        let begun = Instant::now();
        let (mut socket, _stopped, conversation) = call("lease/keepalive", HeaderMap::new()).await;
        assert!(socket.next().await.unwrap().unwrap().is_ping());
        assert_eq!(begun.elapsed().as_secs(), PING_INTERVAL.as_secs());
        // The client would send its close reply on the next read, which never happens.
        conversation.await.unwrap();
        assert!((SILENCE_MAX..SILENCE_MAX * 2).contains(&begun.elapsed()));
    }

    #[test]
    fn a_token_comes_in_the_header_that_browsers_can_set() {
        let headers = |protocols: &str| -> HeaderMap {
            HeaderMap::from_iter([(header::SEC_WEBSOCKET_PROTOCOL, protocols.parse().unwrap())])
        };
        assert_eq!(token(&headers("Bearer, a.7")).unwrap(), "Bearer a.7");
        // Some clients omit the space.
        assert_eq!(token(&headers("Bearer,a.7")).unwrap(), "Bearer a.7");
        assert_eq!(token(&headers("v1.other")), None);
        assert!(!format!("{:?}", token(&headers("Bearer, secret"))).contains("secret"));
    }
}
