//! HTTPS requests to one configured server, over pooled connections, bounded in time and size.

use super::balancer::Balancer;
use super::{Connection, Egress, EgressError, ServiceReference, Tls, tls};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::{ACCEPT, CONTENT_TYPE, LOCATION, USER_AGENT};
use http::{Request, Response, Uri};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper_util::client::legacy::{self, Client};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustls::ClientConfig;
use serde_json::Value;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use xebec_api::meta;
use xebec_apiserver_core::egress::Endpoint;
use xebec_apiserver_core::limits::BODY_BYTES_MAX;
use xebec_pki::RotatingPool;

/// Largest response to [`WebhookClient::post`], in bytes: a patch in base64 that replaces the largest object.
const RESPONSE_BYTES_MAX: usize = 2 * BODY_BYTES_MAX;
/// Time after which an idle connection is closed, so that new endpoints of a Service get requests.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Idle connections kept to one server.
const IDLE_CONNECTIONS_MAX: usize = 16;
/// Two, since the pool may have another connection through the same agent.
const SERVICE_RETRIES_MAX: usize = 2;
/// Redirects that one request follows, as in Go.
const REDIRECTS_MAX: usize = 10;

#[derive(Clone)]
struct Connector {
    egress: Egress,
    /// `None`: the host of the URL is dialled.
    service: Option<ServiceReference>,
    config: Arc<ClientConfig>,
    /// By the configured URL alone: one from a response must not turn TLS off.
    is_plain_http: bool,
}

impl tower::Service<Uri> for Connector {
    type Response = TokioIo<Connection>;
    type Error = EgressError;
    type Future = BoxFuture<'static, Result<Self::Response, EgressError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), EgressError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let Self { egress, service, config, is_plain_http } = self.clone();
        Box::pin(async move {
            if is_plain_http {
                let endpoint = Endpoint::direct(uri.host().unwrap_or_default(), uri.port_u16().unwrap_or(80));
                return super::connection::dial(&endpoint).await.map(TokioIo::new);
            }

            let endpoint = Endpoint::direct(uri.host().unwrap_or_default(), uri.port_u16().unwrap_or(443));
            let connection = match &service {
                Some(service) => {
                    egress.service_at(service, Some(&endpoint), &Tls::new(config, &service.server_name())).await?
                }
                None => egress.proxy.connect(&endpoint).await?.secure(&Tls::new(config, &endpoint.host)).await?,
            };
            Ok(TokioIo::new(connection))
        })
    }
}

/// What is wrong with a `WebhookClientConfig`.
#[derive(Debug, thiserror::Error)]
pub enum ClientConfigError {
    #[error("caBundle: {0}")]
    Encoding(#[from] base64::DecodeError),
    #[error(transparent)]
    Trust(#[from] tls::TrustError),
    #[error("the URL {0:?} is not https")]
    NotHttps(String),
}

/// A client of one webhook. It follows redirects only on request.
#[derive(Clone)]
pub struct WebhookClient {
    client: Arc<RotatingPool<Client<Connector, Full<Bytes>>>>,
    url: String,
    balancer: Option<Arc<Balancer>>,
}

impl WebhookClient {
    /// A client of `url`, reached through `service` if there is one. `config` verifies the URL's host, and holds the
    /// client certificate if the purpose needs one.
    pub fn new(egress: &Egress, url: String, service: Option<ServiceReference>, config: Arc<ClientConfig>) -> Self {
        let mut builder = Client::builder(TokioExecutor::new());
        builder
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX);

        let is_plain_http = url.starts_with("http://");
        let connector = Connector { egress: egress.clone(), service, config: Arc::clone(&config), is_plain_http };
        let client = Arc::new(RotatingPool::new(&config, move || builder.build(connector.clone())));
        Self { client, url, balancer: None }
    }

    /// A client of a `WebhookClientConfig`: `url` or `service`, and `caBundle`. It presents no client certificate.
    ///
    /// # Errors
    /// What is wrong with the configuration.
    pub fn from_client_config(egress: &Egress, client_config: &Value) -> Result<Self, ClientConfigError> {
        let bundle = STANDARD.decode(meta::str_at(client_config, &["caBundle"]));
        let config = Arc::new(tls::verifying(&bundle?)?);

        let Some(reference) = client_config.get("service").filter(|service| service.is_object()) else {
            let url = meta::str_at(client_config, &["url"]);
            if !url.starts_with("https://") {
                return Err(ClientConfigError::NotHttps(url.to_owned()));
            }
            return Ok(Self::new(egress, url.to_owned(), None, config));
        };

        let service = ServiceReference::from_value(reference);
        let path = meta::str_at(reference, &["path"]).trim_start_matches('/');
        let url = format!("https://{}:{}/{path}", service.server_name(), service.port);
        let balancer = Some(Arc::new(Balancer::new(egress.clone(), service.clone())));
        Ok(Self { balancer, ..Self::new(egress, url, Some(service), config) })
    }

    /// Posts JSON, and returns the JSON of a successful response.
    pub async fn post(&self, body: &Value, timeout: Duration) -> Result<Value, EgressError> {
        let url = format!("{}?timeout={}s", self.url, timeout.as_secs().max(1));
        let request = Request::post(&url)
            .header(CONTENT_TYPE, "application/json")
            .header(ACCEPT, "application/json, */*")
            .header(USER_AGENT, "kube-apiserver-admission")
            .body(Bytes::from(body.to_string()));

        let failed = |why: &dyn std::fmt::Display| EgressError::Failed(format!("Post {url:?}: {why}"));
        let mut request = request.map_err(|error| failed(&error))?;

        let mut span = xebec_traces::child(xebec_traces::SpanKind::Client, "webhook");
        span.set("server.address", request.uri().host().unwrap_or_default());
        span.propagate(request.headers_mut());
        let response = self.send(request, timeout, RESPONSE_BYTES_MAX).await;
        span.end(response.as_ref().err());
        let response = response.map_err(|error| failed(&error))?;

        // Neither message quotes the body: the author of a configuration must not read what any URL responds.
        if !response.status().is_success() {
            return Err(failed(&format!("the server responded with {}", response.status())));
        }
        let parsed = xebec_api::codec::decode_untyped(response.body());
        parsed.map(|decoded| decoded.value).map_err(|error| failed(&format!("the response is not JSON: {error}")))
    }

    /// As [`Self::send`], following redirects to https URLs. For requests without credentials.
    pub(crate) async fn send_redirected(
        &self,
        mut request: Request<Bytes>,
        timeout: Duration,
        response_bytes_max: usize,
    ) -> Result<Response<Bytes>, EgressError> {
        let started = tokio::time::Instant::now();
        for _ in 0..=REDIRECTS_MAX {
            let response =
                self.send(request.clone(), timeout.saturating_sub(started.elapsed()), response_bytes_max).await?;
            if !response.status().is_redirection() {
                return Ok(response);
            }

            let next =
                response.headers().get(LOCATION).and_then(|location| resolve(request.uri(), location.to_str().ok()?));
            *request.uri_mut() =
                next.ok_or_else(|| EgressError::Failed("a redirect does not lead to an https URL".into()))?;
        }
        Err(EgressError::Failed(format!("stopped after {REDIRECTS_MAX} redirects")))
    }

    /// Sends a request with an absolute URL, and reads the whole response.
    pub async fn send(
        &self,
        mut request: Request<Bytes>,
        timeout: Duration,
        response_bytes_max: usize,
    ) -> Result<Response<Bytes>, EgressError> {
        // Web firewalls, such as AWS WAF with its core rules, reject a request without one.
        request.headers_mut().entry(USER_AGENT).or_insert(http::HeaderValue::from_static("kube-apiserver"));

        let exchange = async {
            if let Some(balancer) = &self.balancer {
                balancer.direct(&mut request).await;
            }

            let response = self.request(request).await;
            let (head, body) = response.map_err(|error| EgressError::of(error_or_cause(&error)))?.into_parts();
            let body = Limited::new(body, response_bytes_max).collect().await.map_err(|error| {
                EgressError::Failed(format!("failed to read a response of at most {response_bytes_max} bytes: {error}"))
            })?;
            Ok(Response::from_parts(head, body.to_bytes()))
        };

        // Go's words, which clients match.
        let timed_out = |_| Err(EgressError::Failed("context deadline exceeded".into()));
        tokio::time::timeout(timeout, exchange).await.unwrap_or_else(timed_out)
    }

    /// A connection to a Service passes through a node's agent, and ends when that restarts. The request is then sent again, which
    /// a webhook must bear anyway: a write that conflicts is admitted again.
    async fn request(&self, request: Request<Bytes>) -> Result<Response<Incoming>, legacy::Error> {
        let retries = if self.balancer.is_some() { SERVICE_RETRIES_MAX } else { 0 };
        for _ in 0..retries {
            match self.client.get().request(request.clone().map(Full::new)).await {
                Err(error) if !error.is_connect() => {
                    tracing::debug!(%error, url = self.url, "failed to call a Service; retrying");
                }
                response => return response,
            }
        }
        self.client.get().request(request.map(Full::new)).await
    }
}

/// The pool's own message says only "client error".
fn error_or_cause<'a>(error: &'a (dyn std::error::Error + 'static)) -> &'a (dyn std::error::Error + 'static) {
    error.source().unwrap_or(error)
}

/// The target of a redirect, if it is https.
fn resolve(base: &Uri, location: &str) -> Option<Uri> {
    let has_scheme = location.split(['/', '?']).next()?.contains(':');
    let prefix = match location.as_bytes() {
        _ if has_scheme => String::new(),
        [b'/', b'/', ..] => "https:".to_owned(),
        [b'/', ..] => format!("https://{}", base.authority()?),
        _ => format!("https://{}{}/", base.authority()?, base.path().rsplit_once('/')?.0),
    };
    (prefix + location).parse::<Uri>().ok().filter(|url| url.scheme_str() == Some("https"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirect_may_be_relative_but_never_leaves_https() {
        let target = |location| resolve(&Uri::from_static("https://a.test/b/c"), location).map(|url| url.to_string());
        for location in ["d", "/b/d", "//a.test/b/d", "https://a.test/b/d"] {
            assert_eq!(target(location).as_deref(), Some("https://a.test/b/d"));
        }
        assert_eq!(target("http://a.test/b/d"), None);
    }
}
