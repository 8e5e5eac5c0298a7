//! Low-overhead unary gRPC calls over a shared HTTP/2 connection.
//!
//! The load generator shares CPU cores with the servers, so its overhead lowers both results and narrows their ratio.
//! The general gRPC client passes a request through a queue, a reconnecting service and a dispatcher; this one writes
//! frames directly with the same HTTP/2 library. Requests that are ready together go out in one write, as with etcd's
//! client (grpc-go `internal/transport/controlbuf.go`, `loopyWriter.run`).

use std::{future::poll_fn, sync::Arc};

use anyhow::Result;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use h2::{
    RecvStream,
    client::{Builder, SendRequest},
};
use http::{HeaderMap, Request, Uri, header};
use prost::Message;
use tokio::{net::TcpStream, sync::Mutex};
use tonic::{Code, Status};
use xebec_store_write_coalescing::CoalescingStream;

/// The flow control windows per stream and per connection: large enough that a list never waits for a window update.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// The size of a message's prefix: compression flag and length (gRPC over HTTP/2, "Length-Prefixed-Message").
const PREFIX_BYTES: usize = 5;

/// A method, as its request's path.
#[derive(Clone, Copy, Debug)]
pub enum Method {
    Put,
    Range,
    Txn,
    LeaseGrant,
}

impl Method {
    const ALL: [Method; 4] = [Method::Put, Method::Range, Method::Txn, Method::LeaseGrant];

    fn path(self) -> &'static str {
        match self {
            Method::Put => "/etcdserverpb.KV/Put",
            Method::Range => "/etcdserverpb.KV/Range",
            Method::Txn => "/etcdserverpb.KV/Txn",
            Method::LeaseGrant => "/etcdserverpb.Lease/LeaseGrant",
        }
    }
}

/// A handle to a shared connection to one member. It connects lazily and reconnects after a failure.
#[derive(Clone)]
pub struct Line {
    place: Arc<Place>,
    sender: Option<SendRequest<Bytes>>,
}

struct Place {
    port: u16,
    uris: [Uri; Method::ALL.len()],
    /// The connection that is shared; none before the first call, and after it was lost.
    current: Mutex<Option<SendRequest<Bytes>>>,
}

impl Line {
    /// A lazy connection to a loopback port.
    ///
    /// # Errors
    /// Never: every port gives a valid address.
    pub fn new(port: u16) -> Result<Self> {
        let uri = |method: Method| format!("http://127.0.0.1:{port}{}", method.path()).parse::<Uri>();
        let [put, range, txn, grant] = Method::ALL.map(uri);
        let place = Place { port, uris: [put?, range?, txn?, grant?], current: Mutex::new(None) };
        Ok(Self { place: Arc::new(place), sender: None })
    }

    /// Calls a method and awaits the response.
    ///
    /// # Errors
    /// The server's status, or [`Code::Unavailable`] if the connection fails.
    pub async fn call<Q: Message, A: Message + Default>(&mut self, method: Method, request: &Q) -> Result<A, Status> {
        let result = self.try_call(method, request).await;
        if result.is_err() {
            // The connection may be broken; the next call reconnects.
            self.sender = None;
            *self.place.current.lock().await = None;
        }
        match result {
            Ok(answer) => answer,
            Err(lost) => Err(Status::unavailable(lost.to_string())),
        }
    }

    /// The outer error is the connection's, the inner one the server's.
    async fn try_call<Q: Message, A: Message + Default>(
        &mut self,
        method: Method,
        request: &Q,
    ) -> Result<Result<A, Status>> {
        let mut sender = match self.sender.take() {
            Some(sender) => sender,
            None => Box::pin(self.place.sender()).await?,
        };
        poll_fn(|cx| sender.poll_ready(cx)).await?;

        let mut head = Request::post(self.place.uris[method as usize].clone());
        if let Some(headers) = head.headers_mut() {
            headers.insert(header::CONTENT_TYPE, header::HeaderValue::from_static("application/grpc"));
            headers.insert(header::TE, header::HeaderValue::from_static("trailers"));
        }

        let (response, mut body) = sender.send_request(head.body(())?, false)?;
        self.sender = Some(sender);
        body.send_data(framed(request), true)?;

        let (head, body) = response.await?.into_parts();
        // A trailers-only response has its status in the headers.
        if let Some(status) = failure(&head.headers) {
            return Ok(Err(status));
        }
        answer(body).await
    }
}

impl Place {
    async fn sender(&self) -> Result<SendRequest<Bytes>> {
        // Held while connecting, so that clients that start together share one connection.
        let mut current = self.current.lock().await;
        if let Some(sender) = &*current {
            return Ok(sender.clone());
        }
        let socket = TcpStream::connect(("127.0.0.1", self.port)).await?;
        socket.set_nodelay(true)?;
        let (sender, connection) = Builder::new()
            .initial_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .handshake(CoalescingStream::new(socket))
            .await?;
        // Pending calls see the connection's error themselves.
        tokio::spawn(connection);
        Ok(current.insert(sender).clone())
    }
}

fn framed<Q: Message>(request: &Q) -> Bytes {
    let length = request.encoded_len();
    let mut frame = BytesMut::with_capacity(PREFIX_BYTES + length);
    frame.put_u8(0);
    frame.put_u32(length as u32);
    // The buffer has room for all of it.
    request.encode_raw(&mut frame);
    frame.freeze()
}

async fn answer<A: Message + Default>(mut body: RecvStream) -> Result<Result<A, Status>> {
    let mut received = BytesMut::new();
    while let Some(part) = body.data().await {
        let part = part?;
        body.flow_control().release_capacity(part.len())?;
        received.extend_from_slice(&part);
    }
    if let Some(status) = body.trailers().await?.as_ref().and_then(failure) {
        return Ok(Err(status));
    }
    if received.len() < PREFIX_BYTES || received[0] != 0 {
        return Ok(Err(Status::data_loss("response has no message, or a compressed one")));
    }
    received.advance(PREFIX_BYTES);
    Ok(A::decode(received.freeze()).map_err(|error| Status::data_loss(error.to_string())))
}

fn failure(headers: &HeaderMap) -> Option<Status> {
    Status::from_header_map(headers).filter(|status| status.code() != Code::Ok)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use futures::future::try_join_all;

    use super::*;

    #[tokio::test]
    async fn concurrent_clients_share_one_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let line = Line::new(listener.local_addr().unwrap().port()).unwrap();
        let _senders = try_join_all((0..8).map(|_| line.place.sender())).await.unwrap();
        let _first = listener.accept().unwrap();
        listener.set_nonblocking(true).unwrap();
        assert_eq!(listener.incoming().map_while(Result::ok).count(), 0);
    }
}
