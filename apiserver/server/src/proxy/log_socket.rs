//! Pod logs over a WebSocket (apimachinery `wsstream.Reader`). Kubelets serve logs as a plain stream, so the API server frames them.

use super::{Target, forward};
use crate::http::{Body, Reply, empty_body};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::{SinkExt as _, StreamExt as _};
use http::header::{CONNECTION, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL, UPGRADE};
use http::{HeaderMap, HeaderValue, Request, StatusCode};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use xebec_api::Status;

/// Log bytes in binary messages; also what a client gets that offers no subprotocol.
const BINARY: &str = "binary.k8s.io";
/// Log bytes as base64 in text messages.
const BASE64: &str = "base64.binary.k8s.io";
/// Largest message from the client, which has nothing to send but pings.
const MESSAGE_BYTES_MAX: usize = 4096;

/// Whether a request asks for a WebSocket.
pub fn is_websocket(headers: &HeaderMap) -> bool {
    headers.get(UPGRADE).is_some_and(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

/// Requests the log from `target` and sends it over the client's WebSocket. A kubelet's error is passed on without an upgrade.
pub async fn forward_log(mut request: Request<Incoming>, target: Target) -> Result<Reply, Status> {
    let headers = std::mem::take(request.headers_mut());
    let (Some(key), Some(client)) = (headers.get(SEC_WEBSOCKET_KEY), request.extensions_mut().remove::<OnUpgrade>())
    else {
        return Err(Status::bad_request("invalid WebSocket handshake"));
    };
    let protocol = negotiate(&headers)?;
    let log = forward(request, target).await?;
    if log.status() != StatusCode::OK {
        return Ok(log);
    }
    tokio::spawn(async move {
        if let Err(error) = send(client, log.into_body(), protocol == Some(BASE64)).await {
            tracing::debug!(%error, "failed to send a log over a WebSocket");
        }
    });
    let mut reply = http::Response::builder()
        .status(StatusCode::SWITCHING_PROTOCOLS)
        .header(CONNECTION, "Upgrade")
        .header(UPGRADE, "websocket")
        .header(SEC_WEBSOCKET_ACCEPT, derive_accept_key(key.as_bytes()));
    if let Some(protocol) = protocol {
        reply = reply.header(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(protocol));
    }
    reply.body(empty_body()).map_err(|error| Status::internal_error(&error.to_string()))
}

fn negotiate(headers: &HeaderMap) -> Result<Option<&'static str>, Status> {
    let values = headers.get_all(SEC_WEBSOCKET_PROTOCOL).iter().filter_map(|value| value.to_str().ok());
    let offered: Vec<&str> =
        values.flat_map(|value| value.split(',')).map(str::trim).filter(|one| !one.is_empty()).collect();
    match offered.iter().find_map(|offered| [BINARY, BASE64].into_iter().find(|known| known == offered)) {
        None if !offered.is_empty() => {
            Err(Status::bad_request(format!("unsupported WebSocket subprotocol; use {BINARY} or {BASE64}")))
        }
        protocol => Ok(protocol),
    }
}

async fn send(
    client: OnUpgrade,
    mut log: Body,
    is_base64: bool,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let limit = Some(MESSAGE_BYTES_MAX);
    let config =
        WebSocketConfig::default().read_buffer_size(MESSAGE_BYTES_MAX).max_message_size(limit).max_frame_size(limit);
    let mut socket = WebSocketStream::from_raw_socket(TokioIo::new(client.await?), Role::Server, Some(config)).await;
    let message =
        |data: Bytes| if is_base64 { Message::Text(STANDARD.encode(data).into()) } else { Message::Binary(data) };
    // Upstream begins with an empty message, by which clients know that the stream is open.
    socket.send(message(Bytes::new())).await?;
    loop {
        let frame = tokio::select! {
            frame = log.frame() => frame,
            received = socket.next() => match received.transpose()? {
                None | Some(Message::Close(_)) => return Ok(()),
                Some(_) => continue,
            },
        };
        let Some(frame) = frame else {
            return Ok(socket
                .send(Message::Close(Some(CloseFrame { code: CloseCode::Normal, reason: "".into() })))
                .await?);
        };
        let data = frame?.into_data().unwrap_or_default();
        socket.send(message(data)).await?;
    }
}
