//! One aggregated server, and the proxying of requests to it.

use crate::egress::{ClientConfigError, Egress, EgressError, ServiceReference, Tls, tls};
use crate::http::{Exchange, InboundBody, Reply};
use crate::proxy::{Target, forward};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::LOCATION;
use http::{HeaderMap, HeaderName, HeaderValue, Request};
use parking_lot::Mutex;
use rustls::ClientConfig;
use serde_json::Value;
use std::sync::Arc;
use tokio::sync::{Notify, Semaphore};
use xebec_api::{GroupVersion, Status, meta};
use xebec_apiserver_core::User;
use xebec_apiserver_core::aggregation::availability;
use xebec_apiserver_core::aggregation::identity::{HeaderError, auth_proxy_headers};
use xebec_apiserver_core::aggregation::registration::Priority;

/// Requests that wait for one server's response headers at once. They hold no seat of API Priority and Fairness, so that a slow
/// server delays only its own API.
const IN_FLIGHT_MAX: usize = 200;

/// Why a user cannot be named in request headers.
#[derive(Debug, thiserror::Error)]
pub(super) enum IdentityError {
    #[error(transparent)]
    User(HeaderError),
    #[error("failed to set the header {name}: {reason}")]
    Header { name: String, reason: String },
}

/// What the monitor last saw of an aggregated server.
#[derive(Clone, Default)]
pub struct Observed {
    /// Whether the last availability check passed.
    pub is_available: bool,
    /// Its resources in aggregated discovery, from the last check that got any.
    pub resources: Arc<Vec<Value>>,
    /// Whether `resources` are from the last check.
    pub is_current: bool,
    /// Its share of `/openapi/v2`, in JSON.
    pub openapi_v2: Option<Bytes>,
    /// The hash of its OpenAPI v3 document, if it has one.
    pub openapi_v3_hash: Option<String>,
}

/// The Service behind an APIService.
pub struct Backend {
    /// What it serves.
    pub served: GroupVersion,
    pub(super) service: ServiceReference,
    /// How it is verified and how we authenticate, or what is wrong with the CA bundle.
    pub(super) tls: Result<Arc<ClientConfig>, Arc<ClientConfigError>>,
    pub(super) api_service: Mutex<Value>,
    pub(super) observed: Mutex<Observed>,
    /// Requests an availability check ahead of time.
    pub(super) recheck: Notify,
    in_flight: Semaphore,
}

impl Backend {
    pub(super) fn new(api_service: Value, proxy_client: &Arc<ClientConfig>) -> Self {
        let spec = &api_service["spec"];
        Self {
            served: GroupVersion::new(meta::str_at(spec, &["group"]), meta::str_at(spec, &["version"])),
            service: ServiceReference::from_value(&spec["service"]),
            tls: tls_of(spec, proxy_client).map_err(Arc::new),
            api_service: Mutex::new(api_service),
            observed: Mutex::default(),
            recheck: Notify::new(),
            in_flight: Semaphore::new(IN_FLIGHT_MAX),
        }
    }

    /// Takes a new version of the APIService; `false` if that names another server, or another way to verify it.
    pub(super) fn update(&self, new: &Value) -> bool {
        let mut old = self.api_service.lock();
        let is_same = |key: &&str| old["spec"][*key] == new["spec"][*key];
        if meta::uid(&old) != meta::uid(new) || !["service", "caBundle", "insecureSkipTLSVerify"].iter().all(is_same) {
            return false;
        }

        // Another master has reached it. A failure triggers no check, or two masters that disagree would never stop writing.
        if availability::is_available(new) && !availability::is_available(&old) && !self.observed.lock().is_available {
            self.recheck.notify_one();
        }
        old.clone_from(new);
        true
    }

    /// What the monitor last saw.
    pub fn observed(&self) -> Observed {
        self.observed.lock().clone()
    }

    /// Its place in discovery.
    pub fn priority(&self) -> Priority {
        Priority::of(&self.api_service.lock())
    }

    pub(super) fn authority(&self) -> String {
        format!("{}:{}", self.service.server_name(), self.service.port)
    }

    /// Proxies an authorized request, with `user` in the request headers.
    ///
    /// # Errors
    /// 503 if the server is unavailable, 429 if too many requests wait for it, 502 if it redirects.
    pub async fn proxy(
        &self,
        egress: &Egress,
        exchange: &Exchange,
        user: &User,
        request: Request<InboundBody>,
    ) -> Result<Reply, Status> {
        // The server might resolve them to another path than the one that was authorized.
        if exchange.info.path.split('/').any(|segment| matches!(segment, "." | "..")) {
            return Err(Status::bad_request("the path of a request to an aggregated API may not contain '.' or '..'"));
        }

        let is_available = self.observed.lock().is_available;
        if !is_available && !availability::is_available(&self.api_service.lock()) {
            return Err(Status::service_unavailable("service unavailable"));
        }
        let busy = |_| Status::too_many_requests(format!("too many requests are waiting for {}", self.served), 1);
        let _in_flight = self.in_flight.try_acquire().map_err(busy)?;

        let mut headers = identity(user).map_err(|error| Status::bad_request(error.to_string()))?;
        if let Ok(audit_id) = HeaderValue::from_str(&exchange.audit_id) {
            headers.insert(HeaderName::from_static("audit-id"), audit_id);
        }
        let path = request.uri().path_and_query().map_or("/", |path| path.as_str()).to_owned();

        let connection = self.connect(egress).await?;
        let reply =
            forward(request, Target { connection, authority: self.authority(), path, headers, permit: None }).await?;

        // The client would follow it with its own credentials (CVE-2022-3172).
        if reply.status().is_redirection() && reply.headers().contains_key(LOCATION) {
            return Err(Status::failure(
                502,
                "",
                "the backend attempted to redirect this request, which is not permitted",
            ));
        }
        Ok(reply)
    }

    async fn connect(&self, egress: &Egress) -> Result<crate::egress::Connection, EgressError> {
        let config = self.tls.clone().map_err(|error| EgressError::Failed(error.to_string()))?;
        egress.service(&self.service, &Tls::new(config, &self.service.server_name())).await
    }
}

/// The request headers that name `user`.
pub(super) fn identity(user: &User) -> Result<HeaderMap, IdentityError> {
    let mut headers = HeaderMap::new();
    for (name, value) in auth_proxy_headers(user).map_err(IdentityError::User)? {
        let invalid =
            |error: &dyn std::fmt::Display| IdentityError::Header { name: name.clone(), reason: error.to_string() };
        let header = HeaderName::try_from(name.as_str()).map_err(|error| invalid(&error))?;
        let value = HeaderValue::from_bytes(value.as_bytes()).map_err(|error| invalid(&error))?;
        headers.try_append(header, value).map_err(|error| invalid(&error))?;
    }
    Ok(headers)
}

fn tls_of(spec: &Value, proxy_client: &Arc<ClientConfig>) -> Result<Arc<ClientConfig>, ClientConfigError> {
    if meta::bool_at(spec, &["insecureSkipTLSVerify"]) {
        return Ok(Arc::clone(proxy_client));
    }

    let bundle = STANDARD.decode(meta::str_at(spec, &["caBundle"]))?;
    let mut config = tls::verifying(&bundle)?;
    config.client_auth_cert_resolver = Arc::clone(&proxy_client.client_auth_cert_resolver);
    config.resumption = proxy_client.resumption.clone();
    Ok(Arc::new(config))
}
