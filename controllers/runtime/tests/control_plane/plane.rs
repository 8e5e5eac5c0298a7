//! A control plane in this process, and an administrator's client.

#[path = "../../../../apiserver/server/src/testing/member.rs"]
#[expect(dead_code, reason = "these tests never pause the store")]
mod member;

use std::{path::PathBuf, time::Duration};

use http::{Method, Request};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
};
use tokio_util::sync::{CancellationToken, DropGuard};
use xebec_client::{ConnectOptions, Connection, SharedCaches};
use xebec_pki::{ClusterAuthorities, MasterNames};

/// Longest wait for a condition.
const WAIT_MAX: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub const PODS: &str = "/api/v1/namespaces/default/pods";

/// Waits until `probe` returns a value.
pub async fn eventually<T>(what: &str, probe: impl AsyncFn() -> Option<T>) -> T {
    let mut polls = tokio::time::interval(POLL_INTERVAL);
    polls.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let found = async {
        loop {
            polls.tick().await;
            if let Some(value) = probe().await {
                return value;
            }
        }
    };
    tokio::time::timeout(WAIT_MAX, found).await.unwrap_or_else(|_| panic!("timed out waiting for {what}"))
}

fn parse<F: clap::Args>(arguments: &[String]) -> F {
    let command = F::augment_args(clap::Command::new("test").no_binary_name(true));
    F::from_arg_matches(&command.try_get_matches_from(arguments).expect("valid flags")).expect("valid flags")
}

/// A running scheduler or controller manager. It stops when it is dropped.
pub struct Component {
    health_port: u16,
    _stop: DropGuard,
}

impl Component {
    /// The response of a health or metrics endpoint, with its head.
    pub async fn scrape(&self, path: &str) -> String {
        let mut stream = TcpStream::connect(("127.0.0.1", self.health_port)).await.expect("the health port");
        stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await.expect("a request");
        let mut response = String::new();
        stream.read_to_string(&mut response).await.expect("a response");
        response
    }
}

pub struct Plane {
    url: String,
    admin: kube::Client,
    _stop: DropGuard,
    _store: member::TestStore,
    directory: tempfile::TempDir,
}

fn kubeconfig(directory: &tempfile::TempDir, url: &str, user: &str) -> PathBuf {
    let file = |name: &str| directory.path().join("pki").join(name);
    let credentials =
        json!({ "client-certificate": file(&format!("{user}.crt")), "client-key": file(&format!("{user}.key")) });
    let config = json!({
        "current-context": "test",
        "clusters": [{ "name": "test", "cluster": { "server": url, "certificate-authority": file("ca.crt") } }],
        "users": [{ "name": user, "user": credentials }],
        "contexts": [{ "name": "test", "context": { "cluster": "test", "user": user } }],
    });
    let path = file(&format!("{user}.kubeconfig"));
    std::fs::write(&path, config.to_string()).expect("a kubeconfig");
    path
}

impl Plane {
    /// Starts a store and an API server, and waits until pods can be created in `default`.
    pub async fn start() -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let store = member::TestStore::start(xebec_machine::free_ports(1)[0], &[]);
        let names = MasterNames {
            host: "localhost".into(),
            addresses: vec![[127, 0, 0, 1].into()],
            api_addresses: Vec::new(),
            cluster_domain: "cluster.local".into(),
        };
        let pki = directory.path().join("pki");
        let authorities = ClusterAuthorities::load_or_create(&directory.path().join("ca")).expect("CAs");
        authorities.write_master(&names, &pki).expect("certificates");
        let files = [
            ("tls-cert-file", "apiserver.crt"),
            ("tls-private-key-file", "apiserver.key"),
            ("client-ca-file", "ca.crt"),
            ("service-account-key-file", "sa.pub"),
            ("service-account-signing-key-file", "sa.key"),
        ];
        let mut flags = files.map(|(flag, file)| format!("--{flag}={}", pki.join(file).display())).to_vec();
        flags.extend(
            ["--bind-address=127.0.0.1", "--advertise-address=192.0.2.1", "--shutdown-grace-seconds=0"]
                .map(String::from),
        );
        flags.push(format!("--etcd-servers={}", store.url));
        flags.push("--initial-kubernetes-version=1.35".to_owned());
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let (url, stop) = (format!("https://{}", listener.local_addr().expect("an address")), CancellationToken::new());
        tokio::spawn(xebec_apiserver::run_on(parse(&flags), listener, stop.clone()));
        let options =
            ConnectOptions { kubeconfig: Some(kubeconfig(&directory, &url, "admin")), ..ConnectOptions::default() };
        let admin = Connection::open(options).await.and_then(|connection| connection.client()).expect("a client");
        let plane = Self { url, admin, _stop: stop.drop_guard(), _store: store, directory };
        let ready = || Request::get("/readyz").body(Vec::new()).expect("a request");
        eventually("the API server", async || plane.admin.request_text(ready()).await.ok()).await;
        plane.create("/api/v1/namespaces/default/serviceaccounts", json!({ "metadata": { "name": "default" } })).await;
        plane
    }

    fn component<F: clap::Args>(&self, user: &str, extra: &[&str]) -> (F, CancellationToken, Component) {
        let (health_port, stop) = (xebec_machine::free_ports(1)[0], CancellationToken::new());
        let mut flags = vec![
            format!("--kubeconfig={}", kubeconfig(&self.directory, &self.url, user).display()),
            format!("--health-address=127.0.0.1:{health_port}"),
        ];
        flags.extend(extra.iter().map(|flag| (*flag).to_owned()));
        (parse(&flags), stop.clone(), Component { health_port, _stop: stop.drop_guard() })
    }

    /// Starts all controllers, each under its own ServiceAccount.
    pub fn controllers(&self) -> Component {
        let (flags, stop, component) = self.component("controller-manager", &["--use-service-account-credentials"]);
        tokio::spawn(async {
            xebec_controllers::run(flags, SharedCaches::default(), stop).await.expect("the controllers start")
        });
        component
    }

    /// Starts a scheduler with a configuration file that has these further lines.
    pub fn scheduler(&self, config: &str) -> (Component, tokio::task::JoinHandle<Result<(), xebec_scheduler::Error>>) {
        let path = self.directory.path().join("scheduler.yaml");
        let head = "apiVersion: kubescheduler.config.k8s.io/v1\nkind: KubeSchedulerConfiguration";
        std::fs::write(&path, format!("{head}\n{config}")).expect("a configuration file");
        let (flags, stop, component) = self.component("scheduler", &[&format!("--config={}", path.display())]);
        (component, tokio::spawn(xebec_scheduler::run(flags, SharedCaches::default(), stop)))
    }

    async fn send(&self, method: Method, path: &str, body: &Value) -> Result<Value, kube::Error> {
        let content_type = if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
        let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
        let request = Request::builder().method(method).uri(path).header(http::header::CONTENT_TYPE, content_type);
        self.admin.request(request.body(body).expect("a request")).await
    }

    pub async fn create(&self, collection: &str, object: Value) -> Value {
        self.send(Method::POST, collection, &object).await.expect(collection)
    }

    pub async fn patch(&self, path: &str, patch: Value) -> Value {
        self.send(Method::PATCH, path, &patch).await.expect(path)
    }

    pub async fn delete(&self, path_and_query: &str) {
        self.send(Method::DELETE, path_and_query, &Value::Null).await.expect(path_and_query);
    }

    /// Waits until an object or a list is as `is_wanted` says, and returns it. One that does not exist is null.
    pub async fn wait_for(&self, path: &str, is_wanted: impl Fn(&Value) -> bool) -> Value {
        let probe = async || match self.send(Method::GET, path, &Value::Null).await {
            Err(error) if xebec_client::failure::is_not_found(&error) => Some(Value::Null).filter(&is_wanted),
            response => response.ok().filter(&is_wanted),
        };
        eventually(path, probe).await
    }

    /// Sets the cluster's Kubernetes version, before a node is added.
    pub async fn raise_to(&self, version: &str) {
        let path = format!("/xebec.io/v1/kubernetes?version={version}");
        self.send(Method::PUT, &path, &json!({})).await.expect("a new version");
    }

    /// Registers a ready node with two CPUs.
    pub async fn add_node(&self, name: &str) {
        self.create("/api/v1/nodes", json!({ "metadata": { "name": name } })).await;
        let resources = json!({ "cpu": "2", "memory": "4Gi", "pods": "20" });
        let status = json!({ "capacity": resources, "allocatable": resources, "conditions": [{ "type": "Ready", "status": "True" }] });
        self.patch(&format!("/api/v1/nodes/{name}/status"), json!({ "status": status })).await;
        self.patch(&format!("/api/v1/nodes/{name}"), json!({ "spec": { "taints": null } })).await;
    }
}
