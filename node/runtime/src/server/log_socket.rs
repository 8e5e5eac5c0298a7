//! Container logs over a WebSocket, with the subprotocols of apimachinery's `wsstream.Reader`.

use std::io;

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use hyper::body::{Frame, Incoming};
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::mpsc,
};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{
        Message,
        protocol::{Role, WebSocketConfig},
    },
};

use super::{Body, plain, websocket};

/// Log bytes in binary messages; also what a client gets that offers no subprotocol.
const BINARY: &str = "binary.k8s.io";
/// Log bytes as base64 in text messages.
const BASE64: &str = "base64.binary.k8s.io";
/// Largest message from the client, which has nothing to send but pings.
const MESSAGE_BYTES_MAX: usize = 4 << 10;

type Chunks = mpsc::Receiver<io::Result<Frame<Bytes>>>;

pub(super) fn serve(key: &HeaderValue, mut request: Request<Incoming>, chunks: Chunks) -> Response<Body> {
    let Some(protocol) = negotiate(request.headers()) else {
        return plain(StatusCode::BAD_REQUEST, format!("unsupported WebSocket subprotocol; use {BINARY} or {BASE64}"));
    };

    let client = hyper::upgrade::on(&mut request);
    tokio::spawn(async move {
        let sent = async { send(TokioIo::new(client.await.map_err(io::Error::other)?), protocol, chunks).await };
        if let Err(error) = sent.await {
            tracing::debug!(%error, "failed to send a log over a WebSocket");
        }
    });
    websocket::accept(key, protocol)
}

fn negotiate(headers: &HeaderMap) -> Option<&'static str> {
    if websocket::offered(headers).all(str::is_empty) {
        return Some("");
    }
    websocket::offered(headers).find_map(|offered| [BINARY, BASE64].into_iter().find(|known| *known == offered))
}

async fn send(client: impl AsyncRead + AsyncWrite + Unpin, protocol: &str, mut chunks: Chunks) -> io::Result<()> {
    let config =
        WebSocketConfig::default().max_message_size(Some(MESSAGE_BYTES_MAX)).max_frame_size(Some(MESSAGE_BYTES_MAX));
    let mut socket = WebSocketStream::from_raw_socket(client, Role::Server, Some(config)).await;
    let message = |data: Bytes| match protocol {
        BASE64 => Message::Text(STANDARD.encode(data).into()),
        _ => Message::Binary(data),
    };

    // Upstream begins with an empty message, by which clients know that the stream is open.
    socket.send(message(Bytes::new())).await.map_err(io::Error::other)?;

    loop {
        let chunk = tokio::select! {
            chunk = chunks.recv() => chunk,
            received = socket.next() => match received.transpose().map_err(io::Error::other)? {
                None | Some(Message::Close(_)) => return Ok(()),
                Some(_) => continue,
            },
        };
        let Some(chunk) = chunk else {
            socket.send(websocket::normal_closure()).await.map_err(io::Error::other)?;
            websocket::linger(socket).await;
            return Ok(());
        };
        socket.send(message(chunk?.into_data().unwrap_or_default())).await.map_err(io::Error::other)?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_known_subprotocol_is_chosen() {
        let choose = |offered: &'static str| {
            negotiate(&HeaderMap::from_iter([(
                http::header::SEC_WEBSOCKET_PROTOCOL,
                HeaderValue::from_static(offered),
            )]))
        };
        assert_eq!(negotiate(&HeaderMap::new()), Some(""));
        assert_eq!(choose("chat, base64.binary.k8s.io, binary.k8s.io"), Some(BASE64));
        assert_eq!(choose("chat"), None);
    }

    #[tokio::test]
    async fn the_log_follows_an_empty_message_and_ends_with_a_close() {
        for (protocol, expected) in [
            (BINARY, [Message::Binary(Bytes::new()), Message::Binary("hi\n".into())]),
            (BASE64, [Message::Text("".into()), Message::Text("aGkK".into())]),
        ] {
            let (client, server) = tokio::io::duplex(1024);
            let (sender, chunks) = mpsc::channel(1);
            sender.send(Ok(Frame::data("hi\n".into()))).await.unwrap();
            drop(sender);
            tokio::spawn(send(server, protocol, chunks));
            let mut socket = WebSocketStream::from_raw_socket(client, Role::Client, None).await;
            for message in expected.into_iter().chain([websocket::normal_closure()]) {
                assert_eq!(socket.next().await.unwrap().unwrap(), message);
            }
        }
    }
}
