//! The server's side of a WebSocket over which only the server sends: watches and logs.
//!
//! After the 101 response, a task sends the messages and then Close with code 1000. It ends early if the client
//! disconnects or the source fails.
//!
//! - The socket is still read, so that pings are answered and a disconnect is noticed on an idle stream.
//! - Messages from the client are limited in size and every write has a timeout, so that a client holds little memory,
//!   and not for ever.
//! - The subprotocol that carries a bearer token is never offered for selection, so that the response cannot echo it.

use super::{Reply, Upgrade, empty_body};
use futures::stream::BoxStream;
use futures::{SinkExt as _, StreamExt as _};
use http::header::{CONNECTION, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL, UPGRADE};
use http::{HeaderMap, Request, StatusCode};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use std::time::Duration;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tower::BoxError;
use xebec_api::Status;

/// Largest message from the client, which has nothing to send but pings.
const MESSAGE_BYTES_MAX: usize = 4096;
/// Time for which a client may read nothing.
const SEND_TIMEOUT: Duration = Duration::from_mins(10);

pub type Messages = BoxStream<'static, Result<Message, BoxError>>;

/// Whether a request asks for a WebSocket.
pub fn is_websocket(headers: &HeaderMap) -> bool {
    headers.get(UPGRADE).is_some_and(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

/// The client's subprotocols, without the one that carries a bearer token.
pub fn offered_protocols(headers: &HeaderMap) -> Vec<&str> {
    let values = headers.get_all(SEC_WEBSOCKET_PROTOCOL).iter().filter_map(|value| value.to_str().ok());
    let offered = values.flat_map(|value| value.split(',')).map(str::trim);
    offered.filter(|one| !one.is_empty() && !one.starts_with("base64url.bearer.authorization.k8s.io.")).collect()
}

pub struct Handshake {
    accept_key: String,
    client: Upgrade,
}

impl Handshake {
    pub fn take<B>(request: &mut Request<B>) -> Result<Self, Status> {
        let invalid = || Status::bad_request("invalid WebSocket handshake");
        Ok(Self {
            accept_key: derive_accept_key(request.headers().get(SEC_WEBSOCKET_KEY).ok_or_else(invalid)?.as_bytes()),
            client: Upgrade::take(request.extensions_mut()).ok_or_else(invalid)?,
        })
    }

    /// The response that upgrades the connection, after which `messages` are sent.
    pub fn accept(self, protocol: Option<&str>, messages: Messages) -> Result<Reply, Status> {
        self.client.spawn(|client| send(client, messages));

        let mut reply = http::Response::builder()
            .status(StatusCode::SWITCHING_PROTOCOLS)
            .header(CONNECTION, "Upgrade")
            .header(UPGRADE, "websocket")
            .header(SEC_WEBSOCKET_ACCEPT, self.accept_key);
        if let Some(protocol) = protocol {
            reply = reply.header(SEC_WEBSOCKET_PROTOCOL, protocol);
        }
        reply.body(empty_body()).map_err(|error| Status::internal_error(&error.to_string()))
    }
}

async fn send(client: TokioIo<Upgraded>, messages: Messages) -> Result<(), BoxError> {
    let limit = Some(MESSAGE_BYTES_MAX);
    let config =
        WebSocketConfig::default().read_buffer_size(MESSAGE_BYTES_MAX).max_message_size(limit).max_frame_size(limit);
    let mut socket = WebSocketStream::from_raw_socket(client, Role::Server, Some(config)).await;

    let close = Message::Close(Some(CloseFrame { code: CloseCode::Normal, reason: "".into() }));
    let mut messages = messages.chain(futures::stream::iter([Ok(close)]));
    loop {
        tokio::select! {
            message = messages.next() => match message {
                Some(message) => tokio::time::timeout(SEND_TIMEOUT, socket.send(message?)).await??,
                None => return Ok(()),
            },
            received = socket.next() => match received.transpose()? {
                // Flushed, so that the responses to pings cannot pile up.
                Some(_) => tokio::time::timeout(SEND_TIMEOUT, socket.flush()).await??,
                None => return Ok(()),
            },
        }
    }
}
