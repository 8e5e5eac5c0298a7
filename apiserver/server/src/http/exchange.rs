//! A request as the filters see it.

use super::{InboundBody, Peer};
use http::Request;
use std::sync::Arc;
use xebec_apiserver_core::Recorder;
use xebec_apiserver_core::request::{Query, RequestInfo, Verb};

/// One request and what is known about it before authentication. Its attributes are parsed once: what is authorized is
/// what the handler does.
pub struct Exchange {
    /// The client's end of the connection.
    pub peer: Arc<Peer>,
    /// Verb, resource and name, or the path.
    pub info: RequestInfo,
    /// The query parameters.
    pub query: Query,
    /// Names the request in logs, the audit log and the response.
    pub audit_id: String,
    /// Takes warnings and audit annotations.
    pub recorder: Arc<Recorder>,
}

impl Exchange {
    /// Whether the request has no deadline, since its response is a stream.
    pub fn is_long_running(&self) -> bool {
        self.info.verb == Verb::Watch || is_proxied(&self.info)
    }
}

/// What a request's method and URL ask for.
pub fn attributes(request: &Request<InboundBody>) -> (RequestInfo, Query) {
    let query = Query::parse(request.uri().query().unwrap_or_default());
    (RequestInfo::new(request.method().as_str(), &decoded(request.uri().path()), &query), query)
}

/// Whether the response comes from a backend that may take any time to send it.
pub fn is_proxied(info: &RequestInfo) -> bool {
    matches!(info.subresource.as_str(), "exec" | "attach" | "portforward" | "proxy" | "log")
}

/// Runs `future`, and leaves its time out of the request's SLI.
pub async fn waiting<T>(recorder: &Recorder, future: impl Future<Output = T>) -> T {
    let started = std::time::Instant::now();
    let output = future.await;
    recorder.add_wait(started.elapsed());
    output
}

/// From the thread's generator: `Uuid::new_v4` makes a system call, and a request needs two.
pub fn random_uuid() -> String {
    uuid::Builder::from_random_bytes(rand::random()).into_uuid().to_string()
}

/// The path with its percent escapes resolved.
fn decoded(path: &str) -> String {
    percent_encoding::percent_decode_str(path).decode_utf8_lossy().into_owned()
}
