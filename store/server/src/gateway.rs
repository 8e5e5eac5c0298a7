//! The JSON gateway under `/v3/`, the equivalent of etcd's grpc-gateway (etcd `server/embed/serve.go`,
//! `registerGateway`).
//!
//! It has no per-method code: a path names the method, the descriptors define its messages, and the RPC goes through
//! the regular gRPC services. A new method needs only a new path. Every path is also reachable over WebSocket.

mod call;
mod codec;
mod failure;
mod paths;
mod streams;
mod websocket;

use std::{
    collections::HashMap,
    sync::{Arc, LazyLock},
};

use axum::{
    Router,
    extract::{Request, State},
    response::{IntoResponse, Response},
    routing::any,
};
use http::Method;
use prost_reflect::{DescriptorPool, MethodDescriptor};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};

use failure::Failure;

/// JSON size limit per message byte (base64, field names), and the minimum limit.
const JSON_BYTES_PER_BYTE: usize = 2;
const JSON_BYTES_MIN: usize = 1 << 20;

/// The gateway of a server.
pub(crate) struct Gateway {
    /// The gRPC services.
    services: Router,
    /// Methods by path. Loaded on first use, because the descriptors take 5 MB.
    methods: LazyLock<HashMap<&'static str, MethodDescriptor>>,
    /// Maximum JSON size of one message.
    json_bytes_max: usize,
    /// Limits open WebSockets.
    websockets: Arc<Semaphore>,
    /// Cancelled when the server stops.
    stopped: CancellationToken,
}

impl Gateway {
    fn new(services: Router, request_bytes_max: usize, stopped: CancellationToken) -> Self {
        let json_bytes_max = request_bytes_max.saturating_mul(JSON_BYTES_PER_BYTE).max(JSON_BYTES_MIN);
        let websockets = Arc::new(Semaphore::new(websocket::WEBSOCKETS_MAX));
        Self { services, methods: LazyLock::new(methods), json_bytes_max, websockets, stopped }
    }

    async fn answer(&self, method: &MethodDescriptor, request: Request) -> Response {
        let answered = match (method.is_client_streaming(), method.is_server_streaming()) {
            (false, false) => call::unary(self, method, request).await,
            (is_client_streaming, _) => streams::stream(self, method, request, is_client_streaming).await,
        };
        answered.unwrap_or_else(IntoResponse::into_response)
    }
}

fn methods() -> HashMap<&'static str, MethodDescriptor> {
    let pool = DescriptorPool::decode(xebec_proto::FILE_DESCRIPTOR_SET).unwrap_or_default();
    let methods = paths::PATHS.iter().filter_map(|(path, service, method)| {
        let service = pool.get_service_by_name(service)?;
        let method = service.methods().find(|known| known.name() == *method)?;
        Some((*path, method))
    });
    methods.collect()
}

/// All paths, and the full name of the method that each calls.
pub(crate) fn paths() -> impl Iterator<Item = (String, String)> {
    paths::PATHS.iter().map(|(path, service, method)| (format!("/v3/{path}"), format!("{service}.{method}")))
}

/// The gateway's routes in front of these services. `/v3beta/` is etcd's older name for `/v3/`.
pub(crate) fn routes(services: Router, request_bytes_max: usize, stopped: CancellationToken) -> Router {
    let gateway = Arc::new(Gateway::new(services, request_bytes_max, stopped));
    Router::new().route("/v3/{*path}", any(handle)).route("/v3beta/{*path}", any(handle)).with_state(gateway)
}

async fn handle(State(gateway): State<Arc<Gateway>>, request: Request) -> Response {
    let path = request.uri().path();
    let path = path.strip_prefix("/v3beta/").or_else(|| path.strip_prefix("/v3/")).unwrap_or(path);
    let Some(method) = gateway.methods.get(path).cloned() else {
        return Failure(Status::not_found("Not Found")).into_response();
    };
    if websocket::is_asked(request.headers()) {
        return websocket::open(&gateway, method, request);
    }
    if request.method() != Method::POST {
        return Failure(Status::new(Code::Unimplemented, "Method Not Allowed")).into_response();
    }
    gateway.answer(&method, request).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_path_names_a_method_and_every_method_but_one_has_a_path() {
        let gateway = Gateway::new(Router::new(), 0, CancellationToken::new());
        assert_eq!(gateway.methods.len(), paths::PATHS.len());
        let pool = DescriptorPool::decode(xebec_proto::FILE_DESCRIPTOR_SET).unwrap();
        let packages = ["etcdserverpb", "v3lockpb", "v3electionpb"];
        let services = pool.services().filter(|service| packages.contains(&service.package_name()));
        let missing: Vec<String> = services
            .flat_map(|service| service.methods().collect::<Vec<_>>())
            .filter(|method| !gateway.methods.values().any(|known| known.full_name() == method.full_name()))
            .map(|method| method.name().to_owned())
            .collect();
        // etcd offers it over gRPC only.
        assert_eq!(missing, ["RangeStream"]);
    }
}
