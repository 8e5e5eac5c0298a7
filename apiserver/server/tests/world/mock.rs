//! An HTTPS server on loopback that stands for a webhook, a kubelet or a pod.

use super::World;
use base64::Engine as _;
use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response, Uri};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use xebec_pki::{Authority, CertificateRequest, Identity, ServerTls, Usage};

/// A request that a mock has received.
#[derive(Clone, Debug)]
pub struct Received {
    pub method: Method,
    pub uri: Uri,
    pub headers: HeaderMap,
    /// Its JSON body, or `Null`.
    pub body: Value,
    /// The common name of the client certificate.
    pub client: Option<String>,
}

/// `None`: the request never gets a response.
type Handler = dyn Fn(&Received) -> Option<Response<Bytes>> + Send + Sync;

struct Server {
    acceptor: tokio_rustls::TlsAcceptor,
    handler: Box<Handler>,
    received: Mutex<Vec<Received>>,
}

/// A running mock. It accepts a CONNECT, and serves the tunnelled connection itself.
pub struct Mock {
    pub port: u16,
    ca_bundle: String,
    server: Arc<Server>,
}

/// A 200 with a JSON body.
pub fn json_response(body: &Value) -> Option<Response<Bytes>> {
    Response::builder().header("content-type", "application/json").body(body.to_string().into()).ok()
}

impl Mock {
    /// Serves with a certificate of the cluster CA whose subject is `name`, valid for loopback and for `hook.default.svc`.
    pub async fn start(
        world: &World,
        name: &str,
        handler: impl Fn(&Received) -> Option<Response<Bytes>> + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("bound").port();
        let authority = Authority::load(&world.pki("ca.crt"), &world.pki("ca.key")).expect("the CA");
        let request = CertificateRequest {
            common_name: name.into(),
            organization: None,
            dns_names: vec!["localhost".into(), "hook.default.svc".into()],
            addresses: vec![[127, 0, 0, 1].into()],
            usages: vec![Usage::Server],
            validity: Duration::from_secs(3600),
        };
        authority
            .issue(&request)
            .expect("a certificate")
            .write(&world.pki(""), &format!("mock-{port}"))
            .expect("written");
        let tls = xebec_pki::server_config(&ServerTls {
            cert: world.pki(&format!("mock-{port}.crt")),
            key: world.pki(&format!("mock-{port}.key")),
            client_ca: Some(world.pki("ca.crt")),
            require_client_cert: false,
            alpn: Vec::new(),
        });
        let acceptor = tls.expect("a configuration").into();
        let server = Arc::new(Server { acceptor, handler: Box::new(handler), received: Mutex::default() });
        let accepting = Arc::clone(&server);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                spawn_connection(Arc::clone(&accepting), stream);
            }
        });
        Self { port, ca_bundle: base64::engine::general_purpose::STANDARD.encode(authority.certificate_pem()), server }
    }

    /// A `clientConfig` that names a path of this server by URL.
    pub fn client_config(&self, path: &str) -> Value {
        json!({"url": format!("https://127.0.0.1:{}{path}", self.port), "caBundle": self.ca_bundle})
    }

    /// The requests since the last call.
    pub fn take(&self) -> Vec<Received> {
        std::mem::take(&mut self.server.received.lock())
    }
}

fn spawn_connection(server: Arc<Server>, stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) {
    tokio::spawn(async move {
        let Ok(stream) = server.acceptor.accept(stream).await else { return };
        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let client = certificate.map(|der| Identity::from_der(der).expect("a certificate").common_name);
        let service = hyper::service::service_fn(move |request| respond(Arc::clone(&server), client.clone(), request));
        let connection = hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service);
        if let Err(error) = connection.with_upgrades().await {
            eprintln!("mock: {error}");
        }
    });
}

async fn respond(
    server: Arc<Server>,
    client: Option<String>,
    mut request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let upgrade = hyper::upgrade::on(&mut request);
    let (head, body) = request.into_parts();
    let body = body.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
    let body = serde_json::from_slice(&body).unwrap_or_default();
    let received = Received { method: head.method, uri: head.uri, headers: head.headers, body, client };
    server.received.lock().push(received.clone());
    if received.method == Method::CONNECT {
        tokio::spawn(async move { spawn_connection(server, TokioIo::new(upgrade.await.expect("a tunnel"))) });
        return Ok(Response::default());
    }
    match (server.handler)(&received) {
        Some(response) => Ok(response.map(Full::new)),
        None => std::future::pending().await,
    }
}
