//! A client whose certificate is renewed, against a server that, as an API server does, judges every request by the certificate
//! of its connection.

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::convert::Infallible;
use std::path::Path;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::time::{interval, timeout};
use xebec_client::{ConnectOptions, Connection};
use xebec_pki::{Authority, CertificateRequest, Identity, ServerTls, Usage};

use super::LIMIT;

const VALIDITY: Duration = Duration::from_secs(3600);

/// Starts a server that responds with the common name of the connection's certificate, and returns its URL.
async fn name_echo(ca: &Authority, dir: &Path) -> String {
    let request = CertificateRequest {
        common_name: "server".into(),
        organization: None,
        dns_names: Vec::new(),
        addresses: vec![[127, 0, 0, 1].into()],
        usages: vec![Usage::Server],
        validity: VALIDITY,
    };
    ca.write(dir).unwrap();
    ca.issue(&request).unwrap().write(dir, "server").unwrap();
    let tls = ServerTls {
        cert: dir.join("server.crt"),
        key: dir.join("server.key"),
        client_ca: Some(dir.join("ca.crt")),
        require_client_cert: true,
        alpn: vec![b"h2".to_vec()],
    };
    let acceptor = tokio_rustls::TlsAcceptor::from(xebec_pki::server_config(&tls).unwrap());

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        loop {
            let stream = acceptor.accept(listener.accept().await.unwrap().0).await.unwrap();
            let leaf = &stream.get_ref().1.peer_certificates().unwrap()[0];
            let name = Bytes::from(Identity::from_der(leaf).unwrap().common_name);

            let respond = move |_| std::future::ready(Ok::<_, Infallible>(Response::new(Full::new(name.clone()))));
            let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            tokio::spawn(server.serve_connection(TokioIo::new(stream), service_fn(respond)));
        }
    });
    url
}

/// Connects with the options that `options` gives for the server's URL and the files' directory, and renews the certificate.
async fn later_requests_use_the_renewed_certificate(options: impl FnOnce(String, &Path) -> ConnectOptions) {
    let dir = tempfile::tempdir().unwrap();
    let ca = Authority::create("ca").unwrap();
    let url = name_echo(&ca, dir.path()).await;
    let issue = |name: &str| ca.issue_user(name, &[], VALIDITY).unwrap().write(dir.path(), "client").unwrap();

    issue("old");
    let client = Connection::open(options(url, dir.path())).await.unwrap().client().unwrap();
    let name_seen = async || client.request_text(Request::get("/").body(Vec::new()).unwrap()).await.unwrap();
    assert_eq!(name_seen().await, "old");

    // The requests keep the first connection from becoming idle, as a node's do.
    issue("renewed");
    let mut ticks = interval(Duration::from_millis(50));
    let renewed = async {
        while name_seen().await != "renewed" {
            ticks.tick().await;
        }
    };
    timeout(LIMIT, renewed).await.expect("a request with the renewed certificate");
}

#[tokio::test]
async fn a_renewed_certificate_replaces_the_connections_of_the_old_one() {
    later_requests_use_the_renewed_certificate(|url, dir| ConnectOptions {
        servers: vec![url],
        ca_file: Some(dir.join("ca.crt")),
        cert_file: Some(dir.join("client.crt")),
        key_file: Some(dir.join("client.key")),
        ..ConnectOptions::default()
    })
    .await;
}

#[tokio::test]
async fn the_certificate_files_of_a_kubeconfig_are_followed_too() {
    later_requests_use_the_renewed_certificate(|url, dir| {
        let kubeconfig = serde_json::json!({
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "clusters": [{"name": "test", "cluster": {"server": url, "certificate-authority": "ca.crt"}}],
            "users": [{"name": "test", "user": {"client-certificate": "client.crt", "client-key": "client.key"}}],
        });
        std::fs::write(dir.join("kubeconfig"), kubeconfig.to_string()).unwrap();
        ConnectOptions { kubeconfig: Some(dir.join("kubeconfig")), ..ConnectOptions::default() }
    })
    .await;
}
