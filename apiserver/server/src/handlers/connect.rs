//! Requests that are carried to kubelets, pods and Services: logs, exec, attach, port forwarding and proxy.

use crate::admission::Admission;
use crate::app::App;
use crate::egress::{Tls, kubelet_refusal};
use crate::http::websocket::is_websocket;
use crate::http::{InboundBody, Reply, bytes_reply, text_reply};
use crate::proxy::{Target, forward, forward_log, rewrite_links, stream_path};
use crate::request::ResourceRequest;
use http::header::{ACCEPT, ACCEPT_ENCODING, LOCATION, UPGRADE};
use http::{HeaderMap, Method, Request, StatusCode};
use serde_json::Value;
use xebec_api::url::{Url, escape};
use xebec_api::{Status, meta};
use xebec_apiserver_core::admission::{Operation, Options, connect_options};
use xebec_apiserver_core::egress::{Endpoint, pod_endpoint, pod_has_address};
use xebec_apiserver_core::proxy_links::LinkRewriter;
use xebec_apiserver_core::request::{RequestInfo, check_log_options};

/// Serves log, exec, attach, portforward and proxy.
pub async fn serve(app: &App, request: &ResourceRequest, http_request: Request<InboundBody>) -> Result<Reply, Status> {
    if request.info.is_connect() {
        admit(app, request).await?;
    }

    let subresource = request.info.subresource.as_str();
    if subresource == "proxy" {
        return proxy(app, request, http_request).await;
    }
    if subresource == "log" {
        check_log_options(&request.query, &request.info.name)?;
    }

    let pod = object(request, "pods", &request.info.name).await?;
    let path = stream_path(&pod, subresource, &request.query)?;
    let node = meta::str_at(&pod, &["spec", "nodeName"]);
    let target = match node {
        // A pod without a node has an empty log.
        "" if subresource == "log" => return Ok(bytes_reply(StatusCode::NO_CONTENT, "text/plain", "")),
        "" => return Err(Status::bad_request(format!("pod {} does not have a host assigned", meta::name(&pod)))),
        node => kubelet_target(app, request, node, path).await?,
    };

    let reply = if subresource == "log" && is_websocket(http_request.headers()) {
        forward_log(http_request, target).await
    } else {
        forward(http_request, target).await
    };

    // With TLS 1.3, a kubelet's rejection of the client certificate shows only here.
    let failure = reply.as_ref().map_or_else(|status| Some(status.message.clone()), |it| kubelet_refusal(it.status()));
    if let Some(failure) = failure {
        app.egress.record_kubelet_failure(node, &failure);
    }
    reply
}

async fn proxy(app: &App, request: &ResourceRequest, mut http_request: Request<InboundBody>) -> Result<Reply, Status> {
    let info = &request.info;
    let query = http_request.uri().query().unwrap_or_default();
    let root = proxy_root(info);
    let is_page =
        matches!(*http_request.method(), Method::GET | Method::HEAD) && !http_request.headers().contains_key(UPGRADE);

    // Without the slash, a page's relative links would leave the proxy.
    if is_page && info.parts.len() <= 3 && !info.path.ends_with('/') {
        let location = format!("{root}/{}{query}", if query.is_empty() { "" } else { "?" });
        let mut reply = text_reply(StatusCode::MOVED_PERMANENTLY, "");
        reply.headers_mut().insert(LOCATION, location.try_into().map_err(|_| Status::bad_request("invalid query"))?);
        return Ok(reply);
    }

    let target = proxy_target(app, request, query).await?;
    // Links can be rewritten only in a page that is not compressed.
    let accept = http_request.headers().get(ACCEPT).and_then(|accept| accept.to_str().ok());
    if accept.is_some_and(|accept| accept.contains("html")) {
        http_request.headers_mut().remove(ACCEPT_ENCODING);
    }

    let rewriter = LinkRewriter::new(&root, &target.authority);
    Ok(rewrite_links(forward(http_request, target).await?, rewriter))
}

/// The request's path up to and including `proxy`.
fn proxy_root(info: &RequestInfo) -> String {
    Url::object(&info.api_version, &info.namespace, &info.resource, &info.name).segment("proxy").into()
}

async fn admit(app: &App, request: &ResourceRequest) -> Result<(), Status> {
    if opens_a_stream(&request.info) {
        request.authorize_create(&app.authorizer).await?;
    }

    let admission = Admission::new(&app.pipeline.admission, request, Operation::Connect, Options::Connect, None);
    admission.admit(&mut connect_options(&admission.target().kind, &request.info, &request.query)).await
}

/// A WebSocket upgrade is a GET, which must not make read access enough to run commands. A kubelet demands `create` too, but of
/// a proxied request it sees only this server's certificate.
fn opens_a_stream(info: &RequestInfo) -> bool {
    if info.subresource != "proxy" {
        return true;
    }
    let first = info.parts.iter().skip(3).find(|part| !part.is_empty());
    info.resource == "nodes" && first.is_some_and(|first| matches!(first.as_str(), "exec" | "attach" | "portForward"))
}

async fn proxy_target(app: &App, request: &ResourceRequest, query: &str) -> Result<Target, Status> {
    let (scheme, name, port) = split_name(&request.info.name);
    if !matches!(scheme, "" | "http" | "https") {
        return Err(Status::bad_request(format!("invalid scheme {scheme:?}: use http or https")));
    }

    let path = backend_path(request, query);
    let (endpoint, pod) = match request.info.resource.as_str() {
        "nodes" => return kubelet_target(app, request, name, path).await,
        "pods" => {
            let pod = object(request, "pods", name).await?;
            (pod_endpoint(&pod, port)?, pod)
        }
        _ => service_endpoint(app, request, &object(request, "services", name).await?, port).await?,
    };

    let permit = app.node_streams.open(&request.ctx.user.name, endpoint.node.as_deref().unwrap_or_default())?;
    let tls = (scheme == "https").then(|| Tls::anonymous(&endpoint.host));
    let connection = app.egress.connect_to_pod(&endpoint, Some(uid_on_node(&pod)), tls.as_ref()).await?;
    Ok(Target { connection, authority: endpoint.to_string(), path, headers: HeaderMap::new(), permit: Some(permit) })
}

/// A static pod has another UID than its mirror pod.
fn uid_on_node(pod: &Value) -> &str {
    meta::annotation(pod, "kubernetes.io/config.mirror").unwrap_or_else(|| meta::str_at(pod, &["metadata", "uid"]))
}

async fn kubelet_target(app: &App, request: &ResourceRequest, node: &str, path: String) -> Result<Target, Status> {
    let permit = app.node_streams.open(&request.ctx.user.name, node)?;
    let (connection, endpoint) = app.egress.kubelet(node).await?;
    Ok(Target { connection, authority: endpoint.to_string(), path, headers: HeaderMap::new(), permit: Some(permit) })
}

/// A ready endpoint that is a pod of the Service's own namespace, and that pod.
async fn service_endpoint(
    app: &App,
    request: &ResourceRequest,
    service: &Value,
    port: &str,
) -> Result<(Endpoint, Value), Status> {
    for candidate in app.egress.endpoints(service, port).await? {
        let Some(name) = &candidate.pod else { continue };
        let Some(pod) = request.objects.cached("", "pods", &request.info.namespace, name).await? else { continue };
        if pod_has_address(&pod, &candidate.endpoint.host) {
            let node = Some(meta::str_at(&pod, &["spec", "nodeName"]).to_owned());
            return Ok((Endpoint { node, ..candidate.endpoint }, pod));
        }
    }

    Err(Status::service_unavailable(format!("no endpoints available for service {:?}", meta::name(service))))
}

async fn object(request: &ResourceRequest, resource: &str, name: &str) -> Result<Value, Status> {
    let found = request.objects.live("", resource, &request.info.namespace, name).await?;
    found.map(|(object, _)| object).ok_or_else(|| Status::not_found(&xebec_api::GroupResource::new("", resource), name))
}

/// `[scheme:]name[:port]` (apimachinery `util/net.SplitSchemeNamePort`).
fn split_name(text: &str) -> (&str, &str, &str) {
    match text.split(':').collect::<Vec<_>>()[..] {
        [scheme, name, port] => (scheme, name, port),
        [scheme @ ("http" | "https"), name] => (scheme, name, ""),
        [name, port] => ("", name, port),
        _ => ("", text, ""),
    }
}

/// The path behind `proxy`, and the query as it came.
fn backend_path(request: &ResourceRequest, query: &str) -> String {
    let rest: Vec<_> = request.info.parts.iter().skip(3).map(|part| escape(part)).collect();
    let slash = if !rest.is_empty() && request.info.path.ends_with('/') { "/" } else { "" };
    let separator = if query.is_empty() { "" } else { "?" };
    format!("/{}{slash}{separator}{query}", rest.join("/"))
}

#[cfg(test)]
mod tests {
    use super::split_name;

    #[test]
    fn names_carry_scheme_and_port() {
        assert_eq!(split_name("web"), ("", "web", ""));
        assert_eq!(split_name("web:80"), ("", "web", "80"));
        assert_eq!(split_name("https:web"), ("https", "web", ""));
        assert_eq!(split_name("https:web:admin"), ("https", "web", "admin"));
    }
}
