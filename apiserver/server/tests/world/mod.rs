//! A world for tests: a store, certificates, API servers in this process, and a client.

#[path = "../../src/testing/member.rs"]
mod member;
mod mock;

pub use mock::{Mock, Received, json_response};

use base64::Engine as _;
use bytes::Bytes;
use clap::Parser as _;
use http::{HeaderMap, Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use xebec_apiserver::{Flags, run_on};
use xebec_pki::{ClientTls, ClusterAuthorities, MasterNames, TlsConnector};
use xebec_proto::etcdserverpb::kv_client::KvClient;
use xebec_proto::etcdserverpb::{AlarmRequest, AlarmType, CompactionRequest, PutRequest, RangeRequest};
use xebec_proto::etcdserverpb::{alarm_request::AlarmAction, maintenance_client::MaintenanceClient};

/// Longest wait for anything.
pub const PATIENCE: Duration = Duration::from_secs(60);
/// Pause between two looks at a condition that nothing announces.
const LOOK_AGAIN: Duration = Duration::from_millis(20);

#[derive(clap::Parser)]
struct Cli {
    #[command(flatten)]
    flags: Flags,
}

/// Waits until `condition` holds.
pub async fn eventually(what: &str, condition: impl AsyncFn() -> bool) {
    let mut looks = tokio::time::interval(LOOK_AGAIN);
    let holds = async {
        while !condition().await {
            looks.tick().await;
        }
    };
    tokio::time::timeout(PATIENCE, holds).await.unwrap_or_else(|_| panic!("waited for {PATIENCE:?}: {what}"));
}

/// Everything a test needs; ends with it.
pub struct World {
    store: member::TestStore,
    directory: tempfile::TempDir,
    stop: CancellationToken,
    initial_version_flag: Option<&'static str>,
}

impl World {
    /// Starts the store, and issues certificates. Its cluster starts at Kubernetes 1.35.
    pub fn new() -> Self {
        Self::with_store_flags(&[])
    }

    /// As [`Self::new`], with more flags for the store.
    pub fn with_store_flags(flags: &[&str]) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let store = member::TestStore::start(xebec_machine::free_ports(1)[0], flags);
        let authorities = ClusterAuthorities::load_or_create(&directory.path().join("ca")).expect("authorities");
        let names = MasterNames {
            host: "localhost".into(),
            addresses: ["127.0.0.1", "127.0.0.2"].map(|address| address.parse().expect("an address")).into(),
            api_addresses: Vec::new(),
            cluster_domain: "cluster.local".into(),
        };
        let pki = directory.path().join("pki");
        authorities.write_master(&names, &pki).expect("certificates");
        let alice = authorities.issue_client("alice", None).expect("a certificate");
        alice.write(&pki, "alice").expect("written");
        let initial_version_flag = Some("--initial-kubernetes-version=1.35");
        Self { store, directory, stop: CancellationToken::new(), initial_version_flag }
    }

    /// As [`Self::new`], but the servers choose the cluster's version.
    pub fn without_initial_version() -> Self {
        let mut world = Self::new();
        world.initial_version_flag = None;
        world
    }

    /// Tells the API servers to stop, as SIGTERM does.
    pub fn signal_shutdown(&self) {
        self.stop.cancel();
    }

    /// A file of the certificate directory, such as `ca.crt`.
    pub fn pki(&self, name: &str) -> PathBuf {
        self.directory.path().join("pki").join(name)
    }

    /// Starts an API server and waits until it is ready; its URL.
    pub async fn server(&self) -> String {
        self.server_with(&[]).await
    }

    /// As [`Self::server`], with more flags.
    pub async fn server_with(&self, flags: &[&str]) -> String {
        let url = self.start(flags).await;
        let client = self.client(&url, None);
        eventually("the API server is ready", async || client.get("/readyz").await.0 == StatusCode::OK).await;
        url
    }

    /// Starts an API server; its URL.
    pub async fn starting_server(&self) -> String {
        self.start(&[]).await
    }

    /// As [`Self::starting_server`], with more flags.
    pub async fn start(&self, flags: &[&str]) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("https://{}", listener.local_addr().expect("bound"));
        tokio::spawn(run_on(self.flags(flags).expect("valid flags"), listener, self.stop.clone()));
        url
    }

    /// As [`Self::server_with`], for a server that others reach at `host`, which is 127.0.0.1 or 127.0.0.2, and that can stop alone.
    pub async fn master(&self, host: &str, flags: &[&str]) -> Master {
        let listener = TcpListener::bind((host, 0)).await.expect("a port");
        let url = format!("https://{}", listener.local_addr().expect("bound"));
        let advertised = format!("--advertise-address={host}");
        let flags = self.flags(&[flags, &[advertised.as_str()][..]].concat()).expect("valid flags");

        let stop = self.stop.child_token();
        let task = tokio::spawn(run_on(flags, listener, stop.clone()));
        let admin = self.client(&url, Some("admin"));
        eventually("the API server is ready", async || admin.get("/readyz").await.0 == StatusCode::OK).await;
        Master { url, admin, stop, task }
    }

    /// Why an API server does not start with these flags.
    pub async fn startup_error(&self, flags: &[&str]) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let running = match self.flags(flags) {
            Ok(flags) => run_on(flags, listener, self.stop.clone()),
            Err(usage) => return usage.to_string(),
        };
        tokio::time::timeout(PATIENCE, running).await.expect("it stops").expect_err("it fails").to_string()
    }

    fn flags(&self, flags: &[&str]) -> Result<Flags, clap::Error> {
        let path = |name: &str| self.pki(name).display().to_string();
        let key_files = [
            format!("--service-account-key-file={}", path("sa.pub")),
            format!("--service-account-signing-key-file={}", path("sa.key")),
        ];
        let mut flags = flags.to_vec();
        if !flags.iter().any(|flag| flag.starts_with("--service-account-signing-endpoint")) {
            flags.extend(key_files.iter().map(String::as_str));
        }
        if !flags.iter().any(|flag| flag.starts_with("--advertise-address")) {
            flags.push("--advertise-address=10.77.0.11");
        }

        let cli = Cli::try_parse_from(
            [
                "apiserver",
                "--bind-address=127.0.0.1",
                &format!("--etcd-servers={}", self.store.url),
                &format!("--tls-cert-file={}", path("apiserver.crt")),
                &format!("--tls-private-key-file={}", path("apiserver.key")),
                &format!("--client-ca-file={}", path("ca.crt")),
                &format!("--kubelet-client-certificate={}", path("apiserver-kubelet-client.crt")),
                &format!("--kubelet-client-key={}", path("apiserver-kubelet-client.key")),
                "--shutdown-grace-seconds=0",
            ]
            .iter()
            .chain(&self.initial_version_flag)
            .chain(&flags),
        );
        cli.map(|cli| cli.flags)
    }

    /// Makes the store stop responding, or resume. Its connections stay open, as those of a member without a quorum do.
    pub fn silence(&self, is_silent: bool) {
        self.store.pause(is_silent);
    }

    /// What the store holds under `key`.
    pub async fn stored(&self, key: &str) -> Option<Vec<u8>> {
        let channel = tonic::transport::Endpoint::from_shared(self.store.url.clone()).expect("a URL").connect_lazy();
        let key = Bytes::copy_from_slice(key.as_bytes());
        let answer = KvClient::new(channel).range(RangeRequest { key, ..Default::default() }).await.expect("an answer");
        answer.into_inner().kvs.pop().map(|kv| kv.value.to_vec())
    }

    /// Compacts the store's history up to `revision`.
    pub async fn compact(&self, revision: i64) {
        let channel = tonic::transport::Endpoint::from_shared(self.store.url.clone()).expect("a URL").connect_lazy();
        KvClient::new(channel).compact(CompactionRequest { revision, physical: true }).await.expect("a response");
    }

    /// Raises or clears the store's NOSPACE alarm.
    pub async fn set_full(&self, is_full: bool) {
        let channel = tonic::transport::Endpoint::from_shared(self.store.url.clone()).expect("a URL").connect_lazy();
        let action = if is_full { AlarmAction::Activate } else { AlarmAction::Deactivate };
        let request = AlarmRequest { action: action.into(), member_id: 1, alarm: AlarmType::Nospace.into() };
        MaintenanceClient::new(channel).alarm(request).await.expect("a response");
    }

    /// Puts a value into the store, as another release might have.
    pub async fn store(&self, key: &str, value: Bytes) {
        let channel = tonic::transport::Endpoint::from_shared(self.store.url.clone()).expect("a URL").connect_lazy();
        let key = Bytes::copy_from_slice(key.as_bytes());
        KvClient::new(channel).put(PutRequest { key, value, ..Default::default() }).await.expect("a response");
    }

    /// Lets the store's revision grow by `count`, through writes that no API server sees.
    pub async fn advance_revision(&self, count: usize) {
        let channel = tonic::transport::Endpoint::from_shared(self.store.url.clone()).expect("a URL").connect_lazy();
        let put = async |_| {
            let request = PutRequest { key: Bytes::from_static(b"/other"), ..Default::default() };
            KvClient::new(channel.clone()).put(request).await.expect("a response");
        };
        futures::StreamExt::for_each_concurrent(futures::stream::iter(0..count), 64, put).await;
    }

    /// Node ports that the store holds claims on, read as upstream reads them: bit `i` of a big-endian number in
    /// `RangeAllocation.data` is port 30000 + `i`.
    pub async fn claimed_node_ports(&self) -> BTreeSet<String> {
        let value = self.stored("/registry/ranges/servicenodeports").await.expect("claims");
        let object = xebec_api::codec::decode_any(&value).expect("a RangeAllocation");
        assert_eq!((&object["kind"], &object["range"]), (&"RangeAllocation".into(), &"30000-32767".into()));
        let data = base64::engine::general_purpose::STANDARD.decode(object["data"].as_str().expect("data"));
        let bytes = data.expect("base64");
        let bits = bytes
            .iter()
            .rev()
            .enumerate()
            .flat_map(|(byte, bits)| (0..8).map(move |bit| (byte * 8 + bit, bits >> bit & 1)));
        bits.filter(|(_, set)| *set == 1).map(|(offset, _)| (30_000 + offset).to_string()).collect()
    }

    /// What makes connections with this certificate, or with none.
    pub fn connector(&self, certificate: Option<&str>) -> TlsConnector {
        let config = xebec_pki::client_config(&ClientTls {
            ca: self.pki("ca.crt"),
            cert: certificate.map(|name| self.pki(&format!("{name}.crt"))),
            key: certificate.map(|name| self.pki(&format!("{name}.key"))),
            alpn: vec![b"h2".to_vec()],
        });
        TlsConnector::new(config.expect("a configuration"))
    }

    /// A client with this certificate (`admin`, `alice`, `scheduler`), or none.
    pub fn client(&self, url: &str, certificate: Option<&str>) -> Api {
        let http = Client::builder(TokioExecutor::new()).http2_only(true).build(self.connector(certificate));
        Api { http, url: url.to_owned(), headers: HeaderMap::new() }
    }

    /// The connection of one of Xebec's own components, with this certificate.
    pub async fn connection(&self, url: &str, certificate: &str) -> xebec_client::Connection {
        let options = xebec_client::ConnectOptions {
            servers: vec![url.to_owned()],
            ca_file: Some(self.pki("ca.crt")),
            cert_file: Some(self.pki(&format!("{certificate}.crt"))),
            key_file: Some(self.pki(&format!("{certificate}.key"))),
            ..Default::default()
        };
        xebec_client::Connection::open(options).await.expect("valid options").with_ping_timeout(PATIENCE)
    }

    /// A client that creates namespaces' default accounts as the controllers would.
    pub async fn with_account(&self, api: &Api) {
        let account =
            serde_json::json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}});
        let (code, _) = api.post("/api/v1/namespaces/default/serviceaccounts", &account).await;
        assert_eq!(code, StatusCode::CREATED);
    }
}

impl Drop for World {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// One running API server.
pub struct Master {
    pub url: String,
    pub admin: Api,
    stop: CancellationToken,
    task: tokio::task::JoinHandle<Result<(), xebec_apiserver::Error>>,
}

impl Master {
    /// Stops it as SIGTERM does, and waits for that.
    pub async fn stop(self) {
        self.stop.cancel();
        let ended = tokio::time::timeout(PATIENCE, self.task).await.expect("it stops");
        ended.expect("no panic").expect("no error");
    }
}

/// A client of one API server.
#[derive(Clone)]
pub struct Api {
    http: Client<TlsConnector, Full<Bytes>>,
    url: String,
    headers: HeaderMap,
}

impl Api {
    /// The same client with one more header.
    pub fn with(&self, name: &'static str, value: &str) -> Self {
        let mut other = self.clone();
        other.headers.insert(name, value.parse().expect("a header"));
        other
    }

    /// The same client, impersonating a user of these groups.
    pub fn as_user(&self, user: &str, groups: &[&str]) -> Self {
        let mut other = self.with("impersonate-user", user);
        for group in groups {
            other.headers.append("impersonate-group", group.parse().expect("a header"));
        }
        other
    }

    /// Creates an object, which must succeed.
    pub async fn create(&self, path: &str, body: &Value) -> Value {
        let (code, created) = self.post(path, body).await;
        assert_eq!(code, StatusCode::CREATED, "{path}: {created}");
        created
    }

    /// Sends a request; the response's head and body as they come.
    pub async fn send(&self, method: Method, path: &str, content_type: &str, body: Bytes) -> http::Response<Incoming> {
        let mut request = Request::new(Full::new(body));
        *request.method_mut() = method;
        *request.uri_mut() = format!("{}{path}", self.url).parse().expect("a URL");
        request.headers_mut().extend(self.headers.clone());
        if !content_type.is_empty() {
            request.headers_mut().insert("content-type", content_type.parse().expect("a type"));
        }
        let answer = tokio::time::timeout(PATIENCE, self.http.request(request)).await.expect("an answer in time");
        answer.expect("an answer")
    }

    /// Sends a request; the response's code and body as JSON (a string where it is none).
    pub async fn call(
        &self,
        method: Method,
        path: &str,
        content_type: &str,
        body: impl Into<Bytes>,
    ) -> (StatusCode, Value) {
        let answer = self.send(method, path, content_type, body.into()).await;
        let code = answer.status();
        let bytes = answer.into_body().collect().await.expect("a body").to_bytes();
        let text = || Value::String(String::from_utf8_lossy(&bytes).into_owned());
        (code, serde_json::from_slice(&bytes).unwrap_or_else(|_| text()))
    }

    pub async fn get(&self, path: &str) -> (StatusCode, Value) {
        self.call(Method::GET, path, "", Bytes::new()).await
    }

    pub async fn post(&self, path: &str, body: &Value) -> (StatusCode, Value) {
        self.call(Method::POST, path, "application/json", body.to_string()).await
    }

    pub async fn put(&self, path: &str, body: &Value) -> (StatusCode, Value) {
        self.call(Method::PUT, path, "application/json", body.to_string()).await
    }

    pub async fn merge(&self, path: &str, body: &Value) -> (StatusCode, Value) {
        self.call(Method::PATCH, path, "application/merge-patch+json", body.to_string()).await
    }

    pub async fn delete(&self, path: &str) -> (StatusCode, Value) {
        self.call(Method::DELETE, path, "", Bytes::new()).await
    }

    /// Opens a stream of JSON lines.
    pub async fn lines(&self, method: Method, path: &str) -> Lines {
        let answer = self.send(method, path, "", Bytes::new()).await;
        assert_eq!(answer.status(), StatusCode::OK, "{path}");
        Lines { body: answer.into_body(), buffer: Vec::new() }
    }
}

/// A stream of JSON lines.
pub struct Lines {
    body: Incoming,
    buffer: Vec<u8>,
}

impl Lines {
    /// The next line; `None` at the end.
    pub async fn next(&mut self) -> Option<Value> {
        loop {
            if let Some(at) = self.buffer.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.buffer.drain(..=at).collect();
                return Some(serde_json::from_slice(&line).expect("JSON"));
            }
            let frame = tokio::time::timeout(PATIENCE, self.body.frame()).await.expect("a line in time")?;
            let Ok(frame) = frame else { return None };
            if let Ok(data) = frame.into_data() {
                self.buffer.extend_from_slice(&data);
            }
        }
    }
}
