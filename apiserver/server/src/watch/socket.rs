//! A watch over a WebSocket, with one event in each message. Browsers and fabric8's Java client watch this way.

use crate::http::Reply;
use crate::http::websocket::{Handshake, Messages, offered_protocols};
use futures::{StreamExt as _, TryStreamExt as _};
use http::Request;
use http::header::CONTENT_TYPE;
use http_body_util::BodyExt as _;
use tokio_tungstenite::tungstenite::Message;
use tokio_util::codec::{FramedRead, LengthDelimitedCodec, LinesCodec};
use tokio_util::io::StreamReader;
use xebec_api::Status;

/// Sends the events of `watch`, a response with the plain stream, over the WebSocket that `request` asks for.
pub fn upgrade<B>(mut request: Request<B>, watch: Reply) -> Result<Reply, Status> {
    let is_json = watch.headers().get(CONTENT_TYPE).is_some_and(|media| media == "application/json");
    let stream = StreamReader::new(watch.into_body().into_data_stream().map_err(std::io::Error::other));
    let messages: Messages = if is_json {
        FramedRead::new(stream, LinesCodec::new()).map_ok(|line| Message::text(line + "\n")).err_into().boxed()
    } else {
        FramedRead::new(stream, LengthDelimitedCodec::new())
            .map_ok(|event| Message::Binary(event.freeze()))
            .err_into()
            .boxed()
    };

    // A watch has no subprotocol, but a browser needs one of its own confirmed.
    Handshake::take(&mut request)?.accept(offered_protocols(request.headers()).first().copied(), messages)
}
