//! A simulated network whose messages are delayed, stalled, dropped, reordered and duplicated.
//!
//! A call is a gRPC HTTP request. A transport ([`Network::transport`]) replaces the channel, and the target host's
//! services handle the request. Order is preserved within a stream, as with TCP, but not between calls. Messages held
//! by a partition arrive when it heals, or the connection breaks after a timeout. Raft's votes, heartbeats and entries
//! may also be duplicated, or lose only their response.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap, VecDeque},
    convert::Infallible,
    sync::Arc,
};

use bytes::Bytes;
use http::{Request, Response, request, response};
use http_body::Frame;
use http_body_util::BodyExt;
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::{mpsc, oneshot},
};
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tower::util::BoxCloneSyncService;
use xebec_store_raft::{PeerTransport, TransportError};

use xebec_store_rng::SeededRng;

use crate::trace::Trace;

mod black_holes;
mod body;
mod delivery;
mod doubles;
mod weather;

use black_holes::BlackHoles;
use body::{FramesBody, Guard, PieceBody};
pub use weather::Weather;

/// A host's number. Members come first, the clients' host is the last.
pub type HostId = usize;

/// A partition this long breaks the connections across it, as keep-alive probes would.
const SILENCE_MICROS_MAX: u64 = 2_000_000;
/// Paths whose calls are streams.
const STREAMS: [&str; 6] = ["/Append", "/Ask", "/Exchange", "/InstallSnapshot", "/Watch", "/LeaseKeepAlive"];

/// Which of a host's ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Port {
    /// For members.
    Peer,
    /// For clients.
    Client,
}

/// A host that is up: where its work runs, and what it serves.
#[derive(Clone)]
pub struct Host {
    /// Its runtime.
    pub runtime: Handle,
    /// The peer port.
    pub peer: axum::Router,
    /// The client port.
    pub client: axum::Router,
}

enum Piece {
    Frame(Frame<Bytes>),
    End,
}

enum Payload {
    Open { parts: Box<request::Parts>, whole: Option<Bytes> },
    RequestPiece(Piece),
    Refused,
    Head { parts: Box<response::Parts>, whole: Option<Vec<Frame<Bytes>>> },
    ResponsePiece(Piece),
}

struct Message {
    from: HostId,
    to: HostId,
    call: u64,
    payload: Payload,
}

type Reply = oneshot::Sender<Result<Response<Body>, TransportError>>;

/// Where a transport's calls go.
#[derive(Clone, Copy)]
struct Route {
    client: HostId,
    server: HostId,
    port: Port,
    connection: u64,
}

/// One call in flight.
struct Call {
    client: HostId,
    server: HostId,
    port: Port,
    /// The number of its transport.
    connection: u64,
    path: String,
    headers: http::HeaderMap,
    is_stream: bool,
    /// When the last message of each direction arrives, so that the next does not overtake it.
    last_micros: [u64; 2],
    reply: Option<Reply>,
    request: Option<mpsc::UnboundedSender<Piece>>,
    request_rx: Option<mpsc::UnboundedReceiver<Piece>>,
    response: Option<mpsc::UnboundedSender<Piece>>,
    closed: CancellationToken,
    opened: bool,
    silent_since: Option<u64>,
    /// Messages held by a partition, per direction, in order.
    held: [VecDeque<Message>; 2],
}

struct Inner {
    rng: SeededRng,
    now_micros: u64,
    weather: Weather,
    hosts: Vec<Option<Host>>,
    /// How often each host came up.
    boots: Vec<u64>,
    /// `cut[from][to]`.
    cut: Vec<Vec<bool>>,
    black_holes: BlackHoles,
    next_connection: u64,
    queue: BinaryHeap<Reverse<(u64, u64)>>,
    messages: BTreeMap<u64, Message>,
    next_message: u64,
    calls: BTreeMap<u64, Call>,
    next_call: u64,
    trace: Trace,
    delivered: u64,
    snapshots_installed: u64,
}

/// The network. Clones share it.
#[derive(Clone)]
pub struct Network(Arc<Mutex<Inner>>);

impl Network {
    /// A network of so many hosts, all down.
    #[must_use]
    pub fn new(hosts: usize, rng: SeededRng, trace: Trace) -> Self {
        Self(Arc::new(Mutex::new(Inner {
            rng,
            now_micros: 0,
            weather: Weather::FAIR,
            hosts: vec![None; hosts],
            boots: vec![0; hosts],
            cut: vec![vec![false; hosts]; hosts],
            black_holes: BlackHoles::default(),
            next_connection: 0,
            queue: BinaryHeap::new(),
            messages: BTreeMap::new(),
            next_message: 0,
            calls: BTreeMap::new(),
            next_call: 0,
            trace,
            delivered: 0,
            snapshots_installed: 0,
        })))
    }

    /// The simulated time, in milliseconds.
    #[must_use]
    pub fn now_millis(&self) -> u64 {
        self.0.lock().now_micros / 1_000
    }

    /// Messages delivered so far.
    #[must_use]
    pub fn delivered(&self) -> u64 {
        self.0.lock().delivered
    }

    /// Snapshots that were sent and accepted so far.
    #[must_use]
    pub fn snapshots_installed(&self) -> u64 {
        self.0.lock().snapshots_installed
    }

    /// Changes the network conditions.
    pub fn set_weather(&self, weather: Weather) {
        self.0.lock().weather = weather;
    }

    /// Cuts or heals the link from one host to another, in that direction only.
    pub fn set_cut(&self, from: HostId, to: HostId, cut: bool) {
        self.0.lock().cut[from][to] = cut;
    }

    /// Heals everything.
    pub fn heal(&self) {
        let mut inner = self.0.lock();
        inner.cut.iter_mut().flatten().for_each(|cut| *cut = false);
        inner.black_holes = BlackHoles::default();
    }

    /// A host is up.
    pub fn up(&self, id: HostId, host: Host) {
        let mut inner = self.0.lock();
        inner.hosts[id] = Some(host);
        inner.boots[id] += 1;
    }

    /// Whether a host is up.
    #[must_use]
    pub fn is_up(&self, id: HostId) -> bool {
        self.0.lock().hosts[id].is_some()
    }

    /// How often a host came up.
    #[must_use]
    pub fn boot(&self, id: HostId) -> u64 {
        self.0.lock().boots[id]
    }

    /// Marks a host as down. With `silently` its connections time out; otherwise they are reset.
    pub fn down(&self, id: HostId, silently: bool) {
        let mut closed = Vec::new();
        {
            let mut inner = self.0.lock();
            inner.hosts[id] = None;
            let now = inner.now_micros;
            let touched: Vec<u64> = inner
                .calls
                .iter()
                .filter(|(_, call)| call.client == id || call.server == id)
                .map(|(id, _)| *id)
                .collect();

            for call in touched {
                if silently && inner.calls.get(&call).is_some_and(|known| known.client != id) {
                    if let Some(known) = inner.calls.get_mut(&call) {
                        known.silent_since = known.silent_since.or(Some(now));
                        known.request = None;
                        known.request_rx = None;
                        known.opened = true;
                    }
                } else {
                    closed.extend(inner.forget(call));
                }
            }
        }

        // Outside the lock, since waiters may call back.
        drop(closed);
    }

    /// A transport from one host to a port of another.
    #[must_use]
    pub fn transport(&self, from: HostId, to: HostId, port: Port) -> PeerTransport {
        let mut inner = self.0.lock();
        inner.next_connection += 1;
        let route = Route { client: from, server: to, port, connection: inner.next_connection };

        let network = self.clone();
        BoxCloneSyncService::new(tower::service_fn(move |request: Request<Body>| {
            let network = network.clone();
            async move { network.call(route, request).await }
        }))
    }

    async fn call(self, route: Route, request: Request<Body>) -> Result<Response<Body>, TransportError> {
        let Route { client, server, .. } = route;
        let (parts, mut body) = request.into_parts();
        let is_stream = STREAMS.iter().any(|name| parts.uri.path().ends_with(name));
        let whole = if is_stream {
            None
        } else {
            let collected = (&mut body).collect().await.map_err(|status| TransportError(status.into()))?;
            Some(collected.to_bytes())
        };

        let (reply, answer) = oneshot::channel();
        let (id, closed) = self.open(route, &parts, reply, is_stream);
        let guard = Guard { network: self.clone(), call: id };
        self.send(id, client, server, Payload::Open { parts: Box::new(parts), whole });

        if is_stream {
            let network = self.clone();
            tokio::spawn(async move {
                let pump = network.pump(id, client, server, body, Payload::RequestPiece);
                tokio::select! {
                    biased;
                    () = closed.cancelled() => {}
                    () = pump => {}
                }
            });
        }

        let answered = answer.await.unwrap_or_else(|_| Err(broken()));
        if answered.is_ok() && is_stream {
            // The stream goes on; its body closes the call.
            std::mem::forget(guard);
        }
        answered
    }

    fn open(&self, route: Route, parts: &request::Parts, reply: Reply, is_stream: bool) -> (u64, CancellationToken) {
        let Route { client, server, port, connection } = route;
        let mut inner = self.0.lock();
        let id = inner.next_call;
        inner.next_call += 1;

        let (request, request_rx) = mpsc::unbounded_channel();
        let closed = CancellationToken::new();
        let call = Call {
            client,
            server,
            port,
            connection,
            path: parts.uri.path().to_owned(),
            headers: parts.headers.clone(),
            is_stream,
            last_micros: [0; 2],
            reply: Some(reply),
            request: Some(request),
            request_rx: Some(request_rx),
            response: None,
            closed: closed.clone(),
            opened: false,
            silent_since: None,
            held: Default::default(),
        };

        inner.calls.insert(id, call);
        (id, closed)
    }

    /// Sends a body's frames as they come.
    async fn pump<B>(&self, call: u64, from: HostId, to: HostId, mut body: B, payload: impl Fn(Piece) -> Payload)
    where
        B: http_body::Body<Data = Bytes> + Unpin,
    {
        while let Some(frame) = body.frame().await {
            let Ok(frame) = frame else {
                self.close(call);
                return;
            };
            self.send(call, from, to, payload(Piece::Frame(frame)));
        }
        self.send(call, from, to, payload(Piece::End));
    }

    fn send(&self, call: u64, from: HostId, to: HostId, payload: Payload) {
        self.0.lock().send(call, from, to, payload);
    }

    fn close(&self, call: u64) {
        let closed = self.0.lock().forget(call);
        drop(closed);
    }

    /// Delivers what is due at `now_micros`.
    pub fn advance(&self, now_micros: u64) {
        let freed: Vec<Message> = {
            let mut inner = self.0.lock();
            inner.now_micros = now_micros;
            let Inner { cut, black_holes, calls, .. } = &mut *inner;
            let held = calls.values_mut().filter(|call| !black_holes.hold(call)).flat_map(|call| call.held.iter_mut());
            let freed = held.filter(|held| held.front().is_some_and(|message| !cut[message.from][message.to]));
            freed.flat_map(std::mem::take).collect()
        };
        freed.into_iter().for_each(|message| self.arrive(message));

        loop {
            let message = {
                let mut inner = self.0.lock();
                match inner.queue.peek() {
                    Some(Reverse((at, _))) if *at <= now_micros => {}
                    _ => break,
                }
                let Some(Reverse((_, number))) = inner.queue.pop() else { break };
                inner.messages.remove(&number)
            };
            if let Some(message) = message {
                self.deliver(message);
            }
        }

        let silent: Vec<_> = {
            let mut inner = self.0.lock();
            let Inner { cut, black_holes, calls, .. } = &mut *inner;
            for call in calls.values_mut() {
                if cut[call.client][call.server] || cut[call.server][call.client] || black_holes.is_port_closed(call) {
                    call.silent_since = call.silent_since.or(Some(now_micros));
                } else if call.request.is_some() {
                    call.silent_since = None;
                }
            }

            let silent = inner
                .calls
                .iter()
                .filter(|(_, call)| call.silent_since.is_some_and(|since| now_micros - since > SILENCE_MICROS_MAX));
            let silent: Vec<u64> = silent.map(|(id, _)| *id).collect();
            silent.into_iter().filter_map(|id| inner.forget(id)).collect()
        };
        drop(silent);

        let stuck = self.0.lock().break_stuck_connections();
        drop(stuck);
    }

    fn deliver(&self, message: Message) {
        let Message { from, to, call: id, payload } = message;
        let mut inner = self.0.lock();
        let Inner { cut, black_holes, calls, now_micros, .. } = &mut *inner;
        let Some(call) = calls.get_mut(&id) else { return };
        black_holes.note(call, &payload, *now_micros);
        let is_cut = cut[from][to] || black_holes.hold(call);
        let held = &mut call.held[usize::from(from == call.client)];
        if is_cut || !held.is_empty() {
            // TCP retransmits and keeps the order.
            held.push_back(Message { from, to, call: id, payload });
            return;
        }
        drop(inner);
        self.arrive(Message { from, to, call: id, payload });
    }

    fn arrive(&self, message: Message) {
        let Message { from, to, call: id, payload } = message;
        let mut inner = self.0.lock();
        inner.count_delivery(id, &payload);
        inner.trace_delivery(from, to, id, &payload);

        let host = inner.hosts[to].clone();
        let Some(call) = inner.calls.get_mut(&id) else { return };
        match payload {
            Payload::Open { parts, whole } => {
                if call.opened {
                    // Addressed to an earlier boot of this host.
                    return;
                }

                let requests = call.request_rx.take();
                call.opened = true;
                let Some(host) = host else {
                    inner.send(id, to, from, Payload::Refused);
                    return;
                };
                let router = if call.port == Port::Peer { host.peer } else { host.client };
                let closed = call.closed.clone();
                drop(inner);

                let body = match whole {
                    Some(bytes) => Body::new(http_body_util::Full::new(bytes)),
                    None => match requests {
                        Some(pieces) => Body::new(PieceBody { pieces, ended: false, guard: None }),
                        None => return,
                    },
                };
                let request = Request::from_parts(*parts, body);

                let network = self.clone();
                host.runtime.spawn(async move {
                    tokio::select! {
                        biased;
                        () = closed.cancelled() => {}
                        () = network.serve(id, from, to, router, request) => {}
                    }
                });
            }
            Payload::RequestPiece(piece) => {
                let sent = call.request.as_ref().is_some_and(|request| request.send(piece).is_ok());
                if !sent {
                    tracing::trace!(call = id, "nobody reads the request any more");
                }
            }
            Payload::Refused => {
                let reply = call.reply.take();
                let closed = inner.forget(id);
                drop(inner);

                if let Some(reply) = reply {
                    let refused = tonic::ConnectError("connection refused (simulated)".into());
                    if reply.send(Err(TransportError(Box::new(refused)))).is_err() {
                        tracing::trace!("the caller is gone");
                    }
                }
                drop(closed);
            }
            Payload::Head { parts, whole } => {
                let reply = call.reply.take();
                let (body, closed) = match whole {
                    Some(frames) => {
                        let closed = inner.forget(id);
                        (Body::new(FramesBody(frames.into())), closed)
                    }
                    None => {
                        let (response, pieces) = mpsc::unbounded_channel();
                        call.response = Some(response);
                        let guard = Some(Guard { network: self.clone(), call: id });
                        (Body::new(PieceBody { pieces, ended: false, guard }), None)
                    }
                };
                drop(inner);

                if let Some(reply) = reply
                    && reply.send(Ok(Response::from_parts(*parts, body))).is_err()
                {
                    tracing::trace!("the caller is gone");
                }
                drop(closed);
            }
            Payload::ResponsePiece(piece) => {
                let ended = matches!(piece, Piece::End);
                let sent = call.response.as_ref().is_some_and(|response| response.send(piece).is_ok());
                let closed = if ended || !sent { inner.forget(id) } else { None };
                drop(inner);
                drop(closed);
            }
        }
    }

    /// Handles a call on the server's runtime and sends the response back.
    async fn serve(&self, call: u64, client: HostId, server: HostId, router: axum::Router, request: Request<Body>) {
        let Ok(response) = infallible(tower::ServiceExt::oneshot(router, request).await);
        let (parts, mut body) = response.into_parts();
        let is_stream = self.0.lock().calls.get(&call).is_none_or(|call| call.is_stream);
        if is_stream {
            self.send(call, server, client, Payload::Head { parts: Box::new(parts), whole: None });
            self.pump(call, server, client, body, Payload::ResponsePiece).await;
        } else {
            let mut frames = Vec::new();
            while let Some(frame) = body.frame().await {
                match frame {
                    Ok(frame) => frames.push(frame),
                    Err(_) => return self.close(call),
                }
            }
            self.send(call, server, client, Payload::Head { parts: Box::new(parts), whole: Some(frames) });
        }
    }
}

fn infallible<T>(result: Result<T, Infallible>) -> Result<T, Infallible> {
    result
}

fn broken() -> TransportError {
    TransportError("connection reset (simulated)".into())
}

impl Inner {
    fn enqueue(&mut self, at: u64, message: Message) {
        let number = self.next_message;
        self.next_message += 1;
        self.queue.push(Reverse((at, number)));
        self.messages.insert(number, message);
    }

    fn send(&mut self, id: u64, from: HostId, to: HostId, payload: Payload) {
        let weather = self.weather;
        let Some(call) = self.calls.get(&id) else { return };
        let direction = usize::from(from == call.client);
        if self.rng.per_million(weather.broken_per_million) {
            drop(self.forget(id));
            return;
        }
        let mut at = self.now_micros + self.rng.within(weather.latency_micros_min, weather.latency_micros_max);
        if self.rng.per_million(weather.lost_per_million) {
            at += self.rng.within(200_000, 1_000_000);
        }
        self.maybe_double(id, &payload, at);
        let Some(call) = self.calls.get_mut(&id) else { return };
        at = at.max(call.last_micros[direction]);
        call.last_micros[direction] = at;
        self.enqueue(at, Message { from, to, call: id, payload });
    }

    /// Ends a call. Dropping the response tells any waiter that it failed.
    fn forget(&mut self, id: u64) -> Option<Call> {
        let call = self.calls.remove(&id)?;
        call.closed.cancel();
        Some(call)
    }
}
