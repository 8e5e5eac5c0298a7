//! The span of a request, with `--tracing-config-file` (KEP-647).
//!
//! It begins after authentication, because the user decides whether the client's `traceparent` is trusted, and before
//! impersonation, which must not gain that trust. It ends with the response's head, so a watch's ends when its stream begins.

use crate::Error;
use crate::config_file::ConfigFile;
use crate::http::{Exchange, Reply};
use http::{Method, Request};
use jiff::Timestamp;
use std::net::SocketAddr;
use std::path::Path;
use xebec_api::Status;
use xebec_apiserver_core::config_file::decode_document;
use xebec_apiserver_core::request::RequestInfo;
use xebec_apiserver_core::{SYSTEM_MASTERS, User};
use xebec_traces::{Caller, Config, Exporter, Span, SpanContext, Tracer};

const API_VERSIONS: [&str; 3] =
    ["apiserver.config.k8s.io/v1", "apiserver.config.k8s.io/v1beta1", "apiserver.config.k8s.io/v1alpha1"];
/// The groups whose members may have a request sampled.
const TRUSTED_GROUPS: [&str; 2] = [SYSTEM_MASTERS, "system:monitoring"];

/// Reads a `TracingConfiguration`. `address` tells this server from the others.
pub fn read_tracing_config(path: &Path, address: SocketAddr) -> Result<(Tracer, Exporter), Error> {
    let instance = address.to_string();
    ConfigFile::read(path)?.parse(|document| {
        let config: Config =
            decode_document(document, "TracingConfiguration", &API_VERSIONS).map_err(|error| error.to_string())?;
        let resource = [("service.name", "apiserver"), ("service.instance.id", instance.as_str())];
        Tracer::new(&config, &resource).map_err(|error| error.to_string())
    })
}

pub fn begin<B>(
    tracer: Option<&Tracer>,
    exchange: &Exchange,
    user: &User,
    request: &Request<B>,
    received: Timestamp,
) -> Span {
    let Some(tracer) = tracer else { return Span::default() };
    let is_trusted = TRUSTED_GROUPS.iter().any(|group| user.in_group(group));
    let caller = SpanContext::of_request(request.headers())
        .map(|context| if is_trusted { Caller::Trusted(context) } else { Caller::Untrusted(context) });

    let mut span = tracer.request(caller, received.into(), || name(request.method(), &exchange.info));
    if span.is_sampled() {
        span.set("http.request.method", request.method().as_str());
        // Not the query: that of an exec is its command line.
        span.set("url.path", &exchange.info.path);
        span.set("client.address", &exchange.peer.address.ip().to_canonical().to_string());
        span.set("audit-id", &exchange.audit_id);
    }
    span
}

pub fn end(mut span: Span, result: &Result<Reply, Status>) {
    let code = result.as_ref().map_or_else(|status| status.code, |reply| reply.status().as_u16());
    span.set_number("http.response.status_code", code.into());
    // Not the message: it may quote the object.
    span.end((code >= 500).then_some(code));
}

/// The method and the route, without names, as upstream's.
fn name(method: &Method, info: &RequestInfo) -> String {
    if !info.is_resource {
        return method.to_string();
    }

    let segments: [&str; 7] = [
        &info.api_prefix,
        &info.api_group,
        &info.api_version,
        if info.namespace.is_empty() { "" } else { "namespaces/{:namespace}" },
        &info.resource,
        if info.name.is_empty() { "" } else { "{:name}" },
        &info.subresource,
    ];
    let segments: Vec<&str> = segments.into_iter().filter(|segment| !segment.is_empty()).collect();
    format!("{method} /{}", segments.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use xebec_apiserver_core::request::Query;

    #[test]
    fn a_span_is_named_by_its_route() {
        let of = |path: &str| name(&Method::GET, &RequestInfo::new("GET", path, &Query::default()));

        assert_eq!(of("/api/v1/nodes"), "GET /api/v1/nodes");
        assert_eq!(
            of("/apis/apps/v1/namespaces/a/deployments/b/scale"),
            "GET /apis/apps/v1/namespaces/{:namespace}/deployments/{:name}/scale"
        );
        assert_eq!(of("/version"), "GET");
    }
}
