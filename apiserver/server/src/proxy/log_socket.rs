//! Pod logs over a WebSocket (apimachinery `wsstream.Reader`). Kubelets serve logs as a plain stream, so the API server frames them.

use super::{Target, forward};
use crate::http::websocket::{Handshake, offered_protocols};
use crate::http::{InboundBody, Reply};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::{HeaderMap, Request, StatusCode};
use http_body_util::BodyExt as _;
use tokio_tungstenite::tungstenite::Message;
use xebec_api::Status;

/// Log bytes in binary messages; also what a client gets that offers no subprotocol.
const BINARY: &str = "binary.k8s.io";
/// Log bytes as base64 in text messages.
const BASE64: &str = "base64.binary.k8s.io";

/// Requests the log from `target` and sends it over the client's WebSocket. A kubelet's error is passed on without an upgrade.
pub async fn forward_log(mut request: Request<InboundBody>, target: Target) -> Result<Reply, Status> {
    let handshake = Handshake::take(&mut request)?;
    let protocol = negotiate(&std::mem::take(request.headers_mut()))?;
    let log = forward(request, target).await?;
    if log.status() != StatusCode::OK {
        return Ok(log);
    }

    // Upstream begins with an empty message, by which clients know that the stream is open.
    let chunks = stream::iter([Ok(Bytes::new())]).chain(log.into_body().into_data_stream());
    let message = move |data| {
        if protocol == Some(BASE64) { Message::Text(STANDARD.encode(data).into()) } else { Message::Binary(data) }
    };
    handshake.accept(protocol, chunks.map_ok(message).err_into().boxed())
}

fn negotiate(headers: &HeaderMap) -> Result<Option<&'static str>, Status> {
    let offered = offered_protocols(headers);
    match offered.iter().find_map(|offered| [BINARY, BASE64].into_iter().find(|known| known == offered)) {
        None if !offered.is_empty() => {
            Err(Status::bad_request(format!("unsupported WebSocket subprotocol; use {BINARY} or {BASE64}")))
        }
        protocol => Ok(protocol),
    }
}
