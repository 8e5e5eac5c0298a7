//! Connections to the API server.
//!
//! A master can become unreachable (no packets), exit (reset) or hang (only its kernel responds). TCP keepalives detect the
//! first and HTTP/2 pings the last, so even an idle watch fails over within seconds.

use crate::kubeconfig_tls::kubeconfig_tls;
use http::{HeaderValue, Method, Request, Response, Uri};
use hyper_util::client::legacy::Builder;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use kube::client::{Body, ConfigExt};
use kube::config::{AuthInfo, KubeConfigOptions};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::future::Future;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tower::{BoxError, ServiceBuilder};
use xebec_pki::RotatingPool;

use crate::dial::{Dial, Server};
use crate::failure::LEADERSHIP_LOST;
use crate::fence::{FENCE_HEADER, Fence, FenceDecision};
use crate::identity::{FileIdentity, IdentityError, NoIdentity};
use crate::pool::Pool;
use crate::rate_limit::{Bucket, RateLimit};
use crate::service_account::ServiceAccountToken;

/// How long an HTTP/2 ping may stay unanswered until the connection counts as dead.
const PING_TIMEOUT: Duration = Duration::from_secs(2);
/// The silence after which a ping is sent, in ping timeouts. A node's timeout is the time between its renewals, which so keep
/// its connection from needing pings.
const PING_AFTER_TIMEOUTS: f64 = 1.25;
/// The [ping timeout](Connection::with_ping_timeout) of the scheduler and the controllers. Their server is most often the one of
/// their own master, and a lost connection can cost them a list of all pods.
pub const CONTROL_LOOP_PING_TIMEOUT: Duration = Duration::from_secs(10);
/// A command's time to connect, for the TLS handshake, and for a ping. It is Go's default for a handshake.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// Default timeout for a response's headers: more than the API server's own 60 s for a request. A dead server is found by pings.
pub const HEAD_TIMEOUT: Duration = Duration::from_secs(65);
/// Idle connections kept for reuse, per server.
const IDLE_CONNECTIONS_MAX: usize = 8;
/// How long an idle connection is kept.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Where and as whom to connect: either a kubeconfig or servers with files.
#[derive(Clone, Debug, Default)]
pub struct ConnectOptions {
    /// A kubeconfig file. `servers`, if given too, replace its cluster's server.
    pub kubeconfig: Option<PathBuf>,
    /// URLs of the API servers (`https://host:port`), tried in turn.
    pub servers: Vec<String>,
    /// Authorities the servers' certificates must come from, PEM. Read again about once a minute.
    pub ca_file: Option<PathBuf>,
    /// Client certificate, PEM. When it changes, later requests use new connections.
    pub cert_file: Option<PathBuf>,
    /// Its key, PEM.
    pub key_file: Option<PathBuf>,
    /// A bearer token, in place of a client certificate.
    pub token: Option<String>,
    /// A complete TLS configuration in place of all of the above (for a node that knows only its CA's hash yet).
    pub tls: Option<Arc<ClientConfig>>,
    /// The component's name, for the User-Agent: `xebec-<component>/<version>`.
    pub component: String,
    /// Timeout for a response's headers; [`HEAD_TIMEOUT`] if `None`.
    pub head_timeout: Option<Duration>,
    /// Speak HTTP/1.1 only. Needed for WebSocket upgrades (`kube::Client::connect`).
    pub http1_only: bool,
}

/// Why a connection cannot be set up. Nothing here comes from the network: it is dialed on the first request.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The kubeconfig is unreadable or inconsistent.
    #[error("invalid kubeconfig: {0}")]
    Kubeconfig(#[from] kube::config::KubeconfigError),
    /// A server URL is malformed.
    #[error("invalid server URL {url:?}: {reason}")]
    Server {
        /// The URL as given.
        url: String,
        /// What is wrong.
        reason: String,
    },
    /// The client certificate cannot be used.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// TLS or authentication settings are unusable.
    #[error("invalid connection settings: {0}")]
    Settings(#[source] Box<kube::Error>),
    /// A bearer token or component name that is not a valid header value.
    #[error("{0} is not a valid HTTP header value")]
    Header(&'static str),
}

/// A pool of connections to the API servers, from which clients are made.
#[derive(Clone)]
pub struct Connection {
    config: kube::Config,
    dial: Dial,
    http: Arc<Pool>,
    user_agent: HeaderValue,
    head_timeout: Duration,
    ping_timeout: Duration,
    /// The HTTP/2 window of each response, if it is not the default.
    window_bytes: Option<u32>,
    rate_limit: RateLimit,
}

impl Connection {
    /// Prepares a connection; does not dial yet.
    pub async fn open(options: ConnectOptions) -> Result<Self, ConnectError> {
        Self::from_config(kube_config(&options).await?, options)
    }

    /// As [`Self::open`], for a caller that has chosen a context or credentials itself: `config` stands in for
    /// `options.kubeconfig`, `options.ca_file` and `options.token`.
    pub fn from_config(config: kube::Config, options: ConnectOptions) -> Result<Self, ConnectError> {
        let tls = Arc::new(tls_config(&options, &config)?);
        let urls =
            if options.servers.is_empty() { vec![config.cluster_url.to_string()] } else { options.servers.clone() };
        let servers =
            urls.iter().map(|url| server(url, config.tls_server_name.as_deref())).collect::<Result<Vec<_>, _>>()?;
        let dial = Dial::new(servers, tls);

        let user_agent = HeaderValue::from_str(&user_agent(&options.component))
            .map_err(|_| ConnectError::Header("the component's name"))?;
        Ok(Self {
            http: http_client(dial.clone(), PING_TIMEOUT, None),
            ping_timeout: PING_TIMEOUT,
            window_bytes: None,
            rate_limit: RateLimit::default(),
            config,
            dial,
            user_agent,
            head_timeout: options.head_timeout.unwrap_or(HEAD_TIMEOUT),
        })
    }

    /// The same settings with separate connections, to avoid head-of-line blocking.
    pub fn separate(&self) -> Self {
        Self { http: http_client(self.dial.clone(), self.ping_timeout, self.window_bytes), ..self.clone() }
    }

    /// As [`Self::separate`], but a server may be silent for `timeout`, if that is longer than the default of 2 s. If many
    /// clients gave up on a slow server at once, their handshakes and lists would keep it slow.
    pub fn with_ping_timeout(&self, timeout: Duration) -> Self {
        let ping_timeout = timeout.max(PING_TIMEOUT);
        // A request must have time left for the next server.
        let dial = self.dial.with_handshake_timeout(ping_timeout.min(self.head_timeout / 2));
        Self { dial, ping_timeout, ..self.clone() }.separate()
    }

    /// As [`Self::separate`], but a server can send only so many bytes of a response ahead of its reader.
    pub(crate) fn with_window(&self, bytes: u32) -> Self {
        Self { window_bytes: Some(bytes), ..self.clone() }.separate()
    }

    /// For a command that ends at its first failed request. Its timeouts cannot grow with later attempts, so they start long.
    #[must_use]
    pub fn for_command(&self) -> Self {
        let dial = self.dial.with_connect_timeout(COMMAND_TIMEOUT);
        Self { dial, ping_timeout: COMMAND_TIMEOUT, ..self.clone() }.separate()
    }

    /// Limits each fenced client that is made from this connection. Caches and elections use others.
    #[must_use]
    pub fn with_rate_limit(self, rate_limit: RateLimit) -> Self {
        Self { rate_limit, ..self }
    }

    /// The same servers without this connection's credentials, for [`Self::fenced_as`]. It has TLS connections of its
    /// own, because the API server prefers a client certificate to a bearer token.
    pub fn anonymous(&self) -> Self {
        let dial = self.dial.with_tls(|tls| {
            tls.client_auth_cert_resolver = Arc::new(NoIdentity);
            // A resumed session would keep the identity that it began with.
            tls.resumption = rustls::client::Resumption::default();
        });

        let mut config = self.config.clone();
        config.auth_info = AuthInfo::default();
        Self { http: http_client(dial.clone(), self.ping_timeout, self.window_bytes), config, dial, ..self.clone() }
    }

    /// As [`Self::fenced`], authenticating with a ServiceAccount's `token`. Call it on [`Self::anonymous`].
    pub fn fenced_as(&self, fence: &Fence, token: &ServiceAccountToken) -> Result<kube::Client, ConnectError> {
        self.build(Some(fence.clone()), Some(token.clone()))
    }

    /// A client for reading, and for writes that no leadership guards.
    pub fn client(&self) -> Result<kube::Client, ConnectError> {
        self.build(None, None)
    }

    /// A client whose writes carry `fence`'s token, and fail with reason `LeadershipLost` (409) once it is lost.
    pub fn fenced(&self, fence: &Fence) -> Result<kube::Client, ConnectError> {
        self.build(Some(fence.clone()), None)
    }

    fn build(&self, fence: Option<Fence>, token: Option<ServiceAccountToken>) -> Result<kube::Client, ConnectError> {
        let settings = |error| ConnectError::Settings(Box::new(error));
        let transport = Transport {
            http: self.http.clone(),
            bucket: if fence.is_some() { self.rate_limit.bucket().map(Arc::new) } else { None },
            fence,
            token,
            user_agent: self.user_agent.clone(),
            head_timeout: self.head_timeout,
        };

        let service = ServiceBuilder::new()
            .layer(self.config.base_uri_layer())
            .option_layer(self.config.auth_layer().map_err(settings)?)
            .layer(self.config.extra_headers_layer().map_err(settings)?)
            .service(transport);
        Ok(kube::Client::new(service, self.config.default_namespace.clone()))
    }
}

async fn kube_config(options: &ConnectOptions) -> Result<kube::Config, ConnectError> {
    let mut config = match &options.kubeconfig {
        Some(path) => {
            let file = crate::read_kubeconfig(path)?;
            kube::Config::from_custom_kubeconfig(file, &KubeConfigOptions::default()).await?
        }
        None => {
            let url = options.servers.first().cloned().unwrap_or_default();
            kube::Config::new(parse_url(&url)?)
        }
    };

    if let Some(url) = options.servers.first() {
        config.cluster_url = parse_url(url)?;
    }
    if let Some(ca) = &options.ca_file {
        config.root_cert_file = Some(ca.clone());
        // kube verifies by the file alone, but without a list it first loads the system's CAs, and fails on a machine that has none.
        config.root_cert.get_or_insert_default();
    }
    if let Some(token) = &options.token {
        let info = serde_json::json!({ "token": token });
        config.auth_info =
            serde_json::from_value::<AuthInfo>(info).map_err(|_| ConnectError::Header("the bearer token"))?;
    }
    Ok(config)
}

fn tls_config(options: &ConnectOptions, config: &kube::Config) -> Result<ClientConfig, ConnectError> {
    let mut tls = match &options.tls {
        Some(tls) => ClientConfig::clone(tls),
        None => {
            kubeconfig_tls(config).map_err(|error| ConnectError::Settings(Box::new(kube::Error::Service(error))))?
        }
    };

    if let Some((cert, key)) = certificate_files(options, &config.auth_info) {
        tls.client_auth_cert_resolver = Arc::new(FileIdentity::open(cert, key)?);
        // A resumed session would keep the certificate that it began with.
        tls.resumption = rustls::client::Resumption::disabled();
    }
    tls.alpn_protocols =
        if options.http1_only { vec![b"http/1.1".to_vec()] } else { vec![b"h2".to_vec(), b"http/1.1".to_vec()] };
    Ok(tls)
}

/// The files of the client certificate and its key, if that is where they come from. As in client-go, those that a kubeconfig
/// names are followed too.
fn certificate_files(options: &ConnectOptions, user: &AuthInfo) -> Option<(PathBuf, PathBuf)> {
    if let (Some(cert), Some(key)) = (&options.cert_file, &options.key_file) {
        return Some((cert.clone(), key.clone()));
    }

    let is_embedded = user.client_certificate_data.is_some() || user.client_key_data.is_some();
    if is_embedded || user.exec.is_some() || options.tls.is_some() {
        return None;
    }
    Some((user.client_certificate.as_ref()?.into(), user.client_key.as_ref()?.into()))
}

fn parse_url(url: &str) -> Result<Uri, ConnectError> {
    url.parse::<Uri>().map_err(|error| ConnectError::Server { url: url.to_owned(), reason: error.to_string() })
}

fn server(url: &str, tls_server_name: Option<&str>) -> Result<Server, ConnectError> {
    let invalid = |reason: &str| ConnectError::Server { url: url.to_owned(), reason: reason.to_owned() };
    let uri = parse_url(url)?;
    let host = uri.host().ok_or_else(|| invalid("no host"))?.trim_matches(['[', ']']).to_owned();
    let (default_port, secure) = match uri.scheme_str() {
        Some("https") => (443, true),
        Some("http") => (80, false),
        _ => return Err(invalid("the scheme must be https")),
    };

    let name = tls_server_name.unwrap_or(&host).to_owned();
    let tls_name =
        if secure { Some(ServerName::try_from(name).map_err(|_| invalid("no valid host name"))?) } else { None };
    Ok(Server { port: uri.port_u16().unwrap_or(default_port), host, tls_name })
}

/// The API server takes a writer's field manager from the first word, and other tools match on upstream's names.
fn user_agent(component: &str) -> String {
    let own = format!("xebec-{component}/{}", env!("CARGO_PKG_VERSION"));
    let upstream = match component {
        "controllers" => "kube-controller-manager",
        "scheduler" => "kube-scheduler",
        "cloud-controller" => "cloud-controller-manager",
        "node" => "kubelet",
        _ => return own,
    };
    format!("{upstream}/{} {own}", env!("CARGO_PKG_VERSION"))
}

fn http_client(dial: Dial, ping_timeout: Duration, window_bytes: Option<u32>) -> Arc<Pool> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .pool_timer(TokioTimer::new())
        .pool_idle_timeout(IDLE_TIMEOUT)
        .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
        .http2_keep_alive_interval(ping_timeout.mul_f64(PING_AFTER_TIMEOUTS))
        .http2_initial_stream_window_size(window_bytes)
        .http2_keep_alive_timeout(ping_timeout);

    let tls = dial.tls();
    Pool::new(RotatingPool::new(&tls, move || builder.build(dial.clone().for_new_pool())))
}

static REQUESTS: xebec_metrics::Counter =
    xebec_metrics::Counter::new("rest_client_requests_total", "Requests to the API server");
static REQUEST_DURATION: xebec_metrics::Histogram = xebec_metrics::Histogram::new(
    "rest_client_request_duration_seconds",
    "Time until the head of the API server's response",
    &[0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.0, 4.0, 8.0, 15.0, 30.0, 60.0],
);

/// A request timed out.
#[derive(Debug, thiserror::Error)]
#[error("no response from the API server within {0:?}")]
pub struct NoAnswer(Duration);

/// Adds the User-Agent and the fencing token, and applies the header timeout.
#[derive(Clone)]
struct Transport {
    http: Arc<Pool>,
    bucket: Option<Arc<Bucket>>,
    fence: Option<Fence>,
    token: Option<ServiceAccountToken>,
    user_agent: HeaderValue,
    head_timeout: Duration,
}

impl tower::Service<Request<Body>> for Transport {
    type Response = Response<hyper::body::Incoming>;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, BoxError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        // The HTTP client is always ready: it queues nothing, it dials.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if self.token.is_none() && self.bucket.is_none() {
            return self.send(request);
        }

        let transport = self.clone();
        Box::pin(async move {
            if let Some(bucket) = &transport.bucket {
                bucket.acquire().await;
            }

            let Some(token) = &transport.token else { return transport.send(request).await };
            let header = token.header().await?;
            request.headers_mut().insert(http::header::AUTHORIZATION, header.clone());
            let response = transport.send(request).await?;
            if response.status() == http::StatusCode::UNAUTHORIZED {
                token.invalidate(&header).await;
            }
            Ok(response)
        })
    }
}

impl Transport {
    fn send(&self, mut request: Request<Body>) -> <Self as tower::Service<Request<Body>>>::Future {
        request.headers_mut().insert(http::header::USER_AGENT, self.user_agent.clone());
        let reads = matches!(*request.method(), Method::GET | Method::HEAD | Method::OPTIONS);
        if !reads && let Some(fence) = &self.fence {
            match fence.decide() {
                FenceDecision::Tagged(token) => {
                    request.headers_mut().insert(FENCE_HEADER, token);
                }
                FenceDecision::Plain => {}
                FenceDecision::Refused => return Box::pin(async { Err(BoxError::from(leadership_lost())) }),
            }
        }

        let method = request.method().clone();
        let host = request.uri().authority().cloned();
        let response = Arc::clone(&self.http).request(request);
        let head_timeout = self.head_timeout;
        Box::pin(async move {
            let method = method.as_str();
            let host = host.as_ref().map_or("", |host| host.as_str());
            let _timer = REQUEST_DURATION.start(&[("host", host), ("verb", method)]);
            let result = match tokio::time::timeout(head_timeout, response).await {
                Ok(response) => response,
                Err(_) => Err(NoAnswer(head_timeout).into()),
            };

            let code = result.as_ref().ok().map(Response::status);
            REQUESTS.inc(&[
                ("code", code.as_ref().map_or("<error>", |code| code.as_str())),
                ("host", host),
                ("method", method),
            ]);
            result
        })
    }
}

fn leadership_lost() -> kube::Error {
    let mut status =
        kube::core::Status::failure("fencing token is stale: the client is no longer the leader", LEADERSHIP_LOST);
    status.code = 409;
    kube::Error::Api(status.boxed())
}
