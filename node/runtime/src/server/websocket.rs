//! WebSockets of kubectl that the runtime does not speak: `v5.channel.k8s.io` (KEP-4006) and SPDY in a tunnel.
//!
//! `translate` relays v5 to the runtime's SPDY streams. A message's first byte is its channel (0 stdin, 1 stdout, 2
//! stderr, 3 error, 4 resize); the bytes 255, 0 close stdin. `tunnel` copies binary messages without parsing them. Both
//! relay until one side ends. If that is the runtime, they send Close and wait for the client's.
//!
//! - The close code must be 1000: kubectl treats any other as an error.
//! - The wait is needed because a ping to a closed socket causes a TCP reset, which discards the client's unread
//!   output.
//! - A failed write to the runtime does not end the session: the last output may still be in flight.

use std::{io, sync::Arc};

use bytes::Bytes;
use futures::{SinkExt, Stream, StreamExt};
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{
        self, Message,
        handshake::derive_accept_key,
        protocol::{CloseFrame, Role, frame::coding::CloseCode},
    },
};

use super::{
    Body, full,
    spdy::{self, Channel, Received},
};

/// Commands with a half-close.
pub(super) const V5_PROTOCOL: &str = "v5.channel.k8s.io";
/// Ports, as SPDY inside binary messages.
pub(super) const TUNNEL_PROTOCOL: &str = "SPDY/3.1+portforward.k8s.io";
/// First byte of a v5 message that closes the channel its second byte names.
const CLOSE: u8 = 255;
/// Piece of a tunnelled connection read at once.
const TUNNEL_BYTES: usize = 32 << 10;

/// The `Sec-WebSocket-Key` of a WebSocket upgrade; `None` for any other request.
pub(super) fn key(headers: &HeaderMap) -> Option<HeaderValue> {
    let is_upgrade = headers.get(header::UPGRADE)?.as_bytes().eq_ignore_ascii_case(b"websocket");
    if is_upgrade { headers.get(header::SEC_WEBSOCKET_KEY).cloned() } else { None }
}

/// The subprotocols that the client offers, in its order of preference.
pub(super) fn offered(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let lines = headers.get_all(header::SEC_WEBSOCKET_PROTOCOL).iter().filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(',')).map(str::trim)
}

/// The response that upgrades the connection to a WebSocket; `protocol` is empty if the client offered none.
pub(super) fn accept(key: &HeaderValue, protocol: &'static str) -> Response<Body> {
    let mut response = Response::new(full(Bytes::new()));
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;

    let headers = response.headers_mut();
    headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    if !protocol.is_empty() {
        headers.insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(protocol));
    }
    if let Ok(accepted) = HeaderValue::from_str(&derive_accept_key(key.as_bytes())) {
        headers.insert(header::SEC_WEBSOCKET_ACCEPT, accepted);
    }
    response
}

/// kubectl counts a stream as complete only if it was closed with this code (client-go
/// `tools/remotecommand/websocket.go` maps 1000 to the end of file, everything else to an error).
pub(super) fn normal_closure() -> Message {
    Message::Close(Some(CloseFrame { code: CloseCode::Normal, reason: "".into() }))
}

/// Reads until the client has answered our Close. Its next ping would otherwise be answered by a reset, which discards what it
/// has not read yet.
pub(super) async fn linger(mut from_client: impl Stream<Item = tungstenite::Result<Message>> + Unpin) {
    let closed = async { while from_client.next().await.is_some_and(|message| message.is_ok()) {} };
    tokio::time::timeout(xebec_client::relay::LINGER_MAX, closed).await.ok();
}

/// Relays a v5 WebSocket over the runtime's SPDY streams until either side closes.
pub(super) async fn translate<C, B>(client: C, backend: B, channels: &[Channel]) -> io::Result<()>
where
    C: AsyncRead + AsyncWrite + Unpin + Send,
    B: AsyncRead + AsyncWrite + Send + 'static,
{
    let socket = WebSocketStream::from_raw_socket(client, Role::Server, None).await;
    let (mut to_client, mut from_client) = socket.split();
    let (writer, mut reader) = spdy::open(backend, channels).await?;
    let writer = Arc::new(writer);

    let outward = async {
        while let Some(received) = reader.next(&writer).await? {
            let Received::Data(channel, data) = received else { continue };
            if data.is_empty() {
                continue;
            }

            let mut message = Vec::with_capacity(data.len() + 1);
            message.push(channel.number());
            message.extend_from_slice(&data);
            to_client.send(Message::Binary(message.into())).await.map_err(io::Error::other)?;
        }
        to_client.send(normal_closure()).await.map_err(io::Error::other)
    };

    let inward = async {
        while let Some(message) = from_client.next().await {
            let data = match message.map_err(io::Error::other)? {
                Message::Binary(data) => data,
                Message::Text(text) => Bytes::from(text),
                Message::Close(_) => return Ok(()),
                _ => continue,
            };
            let sent = match data.first() {
                Some(0) => writer.send(Channel::Stdin, data.slice(1..), false).await,
                Some(4) => writer.send(Channel::Resize, data.slice(1..), false).await,
                Some(&CLOSE) if data.get(1) == Some(&0) => writer.send(Channel::Stdin, Bytes::new(), true).await,
                _ => continue,
            };
            // The command may have exited with output that is still on its way.
            if let Err(error) = sent {
                tracing::debug!(%error, "failed to send input to a container");
            }
        }
        Ok(())
    };

    tokio::select! {
        ended = outward => ended?,
        ended = inward => return ended,
    }
    linger(from_client).await;
    Ok(())
}

/// Carries raw bytes inside a WebSocket's binary messages.
pub(super) async fn tunnel<C, B>(client: C, backend: B) -> io::Result<()>
where
    C: AsyncRead + AsyncWrite + Unpin + Send,
    B: AsyncRead + AsyncWrite + Send + 'static,
{
    let socket = WebSocketStream::from_raw_socket(client, Role::Server, None).await;
    let (mut to_client, mut from_client) = socket.split();
    let (mut read, mut write) = tokio::io::split(backend);

    let outward = async {
        let mut buffer = vec![0; TUNNEL_BYTES];
        loop {
            let count = read.read(&mut buffer).await?;
            if count == 0 {
                return to_client.send(normal_closure()).await.map_err(io::Error::other);
            }
            let message = Message::Binary(Bytes::copy_from_slice(&buffer[..count]));
            to_client.send(message).await.map_err(io::Error::other)?;
        }
    };

    let inward = async {
        while let Some(message) = from_client.next().await {
            match message.map_err(io::Error::other)? {
                // A runtime that has closed may have sent data that is still on its way.
                Message::Binary(data) => drop(write.write_all(&data).await),
                Message::Close(_) => break,
                _ => {}
            }
        }
        write.shutdown().await
    };

    tokio::select! {
        ended = outward => ended?,
        ended = inward => return ended,
    }
    linger(from_client).await;
    Ok(())
}
