//! An admission webhook in the run's own process. It allows everything, and no ConfigMap of the clients changes without it.

use std::{
    fs,
    net::Ipv4Addr,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use anyhow::{Context as _, Result, ensure};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader},
    net::TcpListener,
};
use tokio_rustls::TlsAcceptor;
use tokio_util::task::AbortOnDropHandle;
use xebec_machine::shell;
use xebec_pki::ServerTls;

use crate::installed::testbed::{Api, workloads::NAMESPACE};

/// The run's own address, on the hosts' bridge.
const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);
/// Its certificate outlasts the longest run.
const VALIDITY_DAYS: u32 = 40_000;
const REVIEW_BYTES_MAX: usize = 1 << 20;

pub(super) struct Webhook {
    calls: Arc<AtomicU64>,
    _server: AbortOnDropHandle<()>,
}

impl Webhook {
    /// Keeps its key in `dir`.
    pub(super) fn start(api: &Api, dir: &Path) -> Result<Self> {
        let script = format!(
            "cd \"$0\" && openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout webhook.key -out webhook.crt \
             -subj /CN=webhook -days {VALIDITY_DAYS} -addext subjectAltName=IP:{ADDRESS}"
        );
        shell::run("sh", &["-c", &script, &dir.to_string_lossy()])?;

        let cert = dir.join("webhook.crt");
        let bundle = STANDARD.encode(fs::read(&cert)?);
        let tls = ServerTls {
            cert,
            key: dir.join("webhook.key"),
            client_ca: None,
            require_client_cert: false,
            alpn: Vec::new(),
        };
        let acceptor = TlsAcceptor::from(xebec_pki::server_config(&tls)?);

        let listener = api.runtime().block_on(TcpListener::bind((ADDRESS, 0)))?;
        let url = format!("https://{}", listener.local_addr()?);
        let calls = Arc::<AtomicU64>::default();
        let server = AbortOnDropHandle::new(api.runtime().spawn(accept(listener, acceptor, calls.clone())));

        let webhook = json!({
            "name": "allow.example.test",
            "clientConfig": {"url": url, "caBundle": bundle},
            "rules": [{"operations": ["UPDATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]}],
            "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": NAMESPACE}},
            "failurePolicy": "Fail",
            "sideEffects": "None",
            "admissionReviewVersions": ["v1"],
        });
        let configuration = json!({"metadata": {"name": "allow"}, "webhooks": [webhook]});
        api.create("/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations", &configuration)?;
        Ok(Self { calls, _server: server })
    }

    pub(super) fn calls(&self) -> u64 {
        self.calls.load(Ordering::Relaxed)
    }
}

async fn accept(listener: TcpListener, acceptor: TlsAcceptor, calls: Arc<AtomicU64>) {
    while let Ok((stream, _)) = listener.accept().await {
        let handshake = acceptor.accept(stream);
        let calls = calls.clone();
        tokio::spawn(async move {
            let Ok(stream) = handshake.await else { return };
            // The connection stays open, as a real webhook's does.
            let mut stream = BufReader::new(stream);
            while respond(&mut stream).await.is_ok() {
                calls.fetch_add(1, Ordering::Relaxed);
            }
        });
    }
}

async fn respond(stream: &mut BufReader<impl AsyncRead + AsyncWrite + Unpin>) -> Result<()> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        ensure!(stream.read_line(&mut head).await? > 0, "the connection is closed");
    }
    let length: usize =
        head.lines().find_map(|line| line.strip_prefix("content-length: ")).context("no length")?.parse()?;

    let mut body = vec![0; length.min(REVIEW_BYTES_MAX)];
    stream.read_exact(&mut body).await?;
    let review: Value = serde_json::from_slice(&body)?;

    let response = json!({"uid": review["request"]["uid"], "allowed": true});
    let body = json!({"apiVersion": review["apiVersion"], "kind": "AdmissionReview", "response": response}).to_string();
    let head = format!("HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n", body.len());
    stream.write_all(format!("{head}{body}").as_bytes()).await?;
    Ok(stream.flush().await?)
}
