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
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;
use serde_json::json;
use tokio::{net::TcpListener, task::JoinSet};
use tokio_util::task::AbortOnDropHandle;
use xebec_client::{Cache, LastFailure, connection_shares::ConnectionShares};
use xebec_node_core::{load_balancer, proxy::HealthCheck};

/// Connections of one port; further ones wait to be accepted.
const CONNECTIONS_MAX: usize = 64;
/// Lifetime of a connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT_RETRY: Duration = Duration::from_millis(200);
const WEIGHT_HEADER: &str = "x-load-balancing-endpoint-weight";

#[derive(Default)]
struct State {
    /// Whether the last sync of the rules succeeded.
    is_healthy: bool,
    checks: BTreeMap<u16, HealthCheck>,
    /// Has only this Node.
    node: Option<Cache<Node>>,
}

#[derive(Default)]
pub struct HealthServers {
    /// The port of `/healthz` and `/livez`.
    own_port: Option<u16>,
    state: Arc<Mutex<State>>,
    listeners: BTreeMap<u16, AbortOnDropHandle<()>>,
    /// Of the last sync of the rules, for the node's self-check.
    pub(super) sync_failure: LastFailure,
}

impl HealthServers {
    /// A port of 0 serves no `/healthz`.
    pub(crate) fn new(own_port: u16, node: Cache<Node>, sync_failure: LastFailure) -> Self {
        let state = Arc::new(Mutex::new(State { node: Some(node), ..State::default() }));
        Self { own_port: Some(own_port).filter(|port| *port > 0), state, sync_failure, ..Self::default() }
    }

    /// Returns whether every port is listened on.
    pub(super) async fn update(&mut self, is_healthy: bool, checks: BTreeMap<u16, HealthCheck>) -> bool {
        let ports: Vec<u16> = checks.keys().copied().chain(self.own_port).collect();
        {
            let mut state = self.state.lock();
            state.is_healthy = is_healthy;
            state.checks = checks;
        }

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
        let service = service_fn(move |request: Request<Incoming>| {
            std::future::ready(Ok::<_, Infallible>(respond(&state.lock(), port, request.uri().path())))
        });
        let connection = http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), service);
        let slot = shares.admit(client.ip());
        connections.spawn(async move { slot.serve(tokio::time::timeout(CONNECTION_TIMEOUT, connection)).await });
    }
}

fn respond(state: &State, port: u16, path: &str) -> Response<Full<Bytes>> {
    if let Some(check) = state.checks.get(&port) {
        let (is_ok, body) = check.response(state.is_healthy);
        let mut response = json_response(is_ok, body);
        response.headers_mut().insert(WEIGHT_HEADER, check.weight().into());
        return response;
    }
    if path == "/livez" {
        return json_response(state.is_healthy, json!({"healthy": state.is_healthy}).to_string());
    }

    // An agent that has started without its masters knows no Node, and still serves.
    let is_eligible = state.node.iter().flat_map(Cache::list).all(|node| load_balancer::is_eligible(&node));
    let body = json!({"healthy": state.is_healthy, "nodeEligible": is_eligible});
    json_response(state.is_healthy && is_eligible, body.to_string())
}

fn json_response(is_ok: bool, body: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::from(body));
    *response.status_mut() = if is_ok { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_node_that_is_being_deleted_is_alive_but_takes_no_new_connections() {
        let node = json!({"metadata": {"name": "n", "deletionTimestamp": "2026-01-01T00:00:00Z"}});
        let node = Cache::fixed([serde_json::from_value::<Node>(node).unwrap()]);
        let state = State { is_healthy: true, node: Some(node), ..State::default() };

        assert_eq!(["/livez", "/healthz"].map(|path| respond(&state, 10256, path).status().as_u16()), [200, 503]);
    }
}
