//! What load balancers ask of a node: kube-proxy's `/healthz`, and each Service's `healthCheckNodePort`.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    io,
    net::{Ipv4Addr, Ipv6Addr},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use http_body_util::Full;
use hyper::{server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::{net::TcpListener, task::JoinSet};
use tokio_util::task::AbortOnDropHandle;
use xebec_client::connection_shares::ConnectionShares;
use xebec_node_core::proxy::HealthCheck;

/// Connections of one port; further ones wait to be accepted.
const CONNECTIONS_MAX: usize = 64;
/// Lifetime of a connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT_RETRY: Duration = Duration::from_millis(200);

#[derive(Default)]
struct State {
    /// Whether the last sync of the rules succeeded.
    is_healthy: bool,
    checks: BTreeMap<u16, HealthCheck>,
}

#[derive(Default)]
pub(crate) struct HealthServers {
    /// The port of `/healthz` and `/livez`.
    own_port: Option<u16>,
    state: Arc<Mutex<State>>,
    listeners: BTreeMap<u16, AbortOnDropHandle<()>>,
}

impl HealthServers {
    /// A port of 0 serves no `/healthz`.
    pub(crate) fn new(own_port: u16) -> Self {
        Self { own_port: Some(own_port).filter(|port| *port > 0), ..Self::default() }
    }

    /// Returns whether every port is listened on.
    pub(super) async fn update(&mut self, is_healthy: bool, checks: BTreeMap<u16, HealthCheck>) -> bool {
        let ports: Vec<u16> = checks.keys().copied().chain(self.own_port).collect();
        *self.state.lock() = State { is_healthy, checks };

        self.listeners.retain(|port, _| ports.contains(port));
        for port in &ports {
            if self.listeners.contains_key(port) {
                continue;
            }
            match listen(*port).await {
                Ok(listener) => {
                    let task = tokio::spawn(serve(listener, *port, self.state.clone()));
                    self.listeners.insert(*port, AbortOnDropHandle::new(task));
                }
                Err(error) => tracing::warn!(port, %error, "failed to listen for health checks; retrying"),
            }
        }

        self.listeners.len() == ports.len()
    }
}

/// On both families, where the kernel has IPv6.
async fn listen(port: u16) -> io::Result<TcpListener> {
    match TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).await {
        Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await
        }
        bound => bound,
    }
}

async fn serve(listener: TcpListener, port: u16, state: Arc<Mutex<State>>) {
    let shares = ConnectionShares::new(CONNECTIONS_MAX);
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        let Ok((stream, client)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY).await;
            continue;
        };

        let state = state.clone();
        let service = service_fn(move |_| std::future::ready(Ok::<_, Infallible>(respond(&state.lock(), port))));
        let connection = http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), service);
        let slot = shares.admit(client.ip());
        connections.spawn(async move { slot.serve(tokio::time::timeout(CONNECTION_TIMEOUT, connection)).await });
    }
}

fn respond(state: &State, port: u16) -> Response<Full<Bytes>> {
    let own = || (state.is_healthy, format!("{{\"healthy\": {}}}", state.is_healthy));
    let (is_ok, body) = state.checks.get(&port).map_or_else(own, |check| check.response(state.is_healthy));
    let mut response = Response::new(Full::from(body));
    *response.status_mut() = if is_ok { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}
