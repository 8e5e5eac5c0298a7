//! Requests to the cluster's API, as JSON.

use std::time::Duration;

use anyhow::{Context as _, Result};
use http::{Method, Request, header::CONTENT_TYPE};
use serde_json::{Value, json};
use xebec_client::{ConnectOptions, Connection};
use xebec_cluster::Cluster;

/// Attempts of one request: the masters share the machine with hundreds of starting containers.
const ATTEMPTS_MAX: usize = 10;
const RETRY: Duration = Duration::from_secs(1);
const CLUSTER_SCOPED: [&str; 7] = [
    "CSIDriver",
    "ClusterRole",
    "ClusterRoleBinding",
    "DeviceClass",
    "PersistentVolume",
    "ResourceSlice",
    "ValidatingWebhookConfiguration",
];

pub(crate) struct Api(kube::Client);

/// The path of a core resource, or of something below it, in the namespace `default`.
pub(crate) fn path(rest: &str) -> String {
    format!("/api/v1/namespaces/default/{rest}")
}

pub(crate) fn path_of(object: &Value) -> String {
    let version = text(&object["apiVersion"]);
    let kind = text(&object["kind"]);
    let root = if version == "v1" { "api" } else { "apis" };
    let scope = if CLUSTER_SCOPED.contains(&kind) { "" } else { "namespaces/default/" };
    let plural = match kind.to_lowercase() {
        kind if kind.ends_with('s') => kind + "es",
        kind if kind.ends_with("policy") => kind.replace("policy", "policies"),
        kind => kind + "s",
    };
    format!("/{root}/{version}/{scope}{plural}/{}", text(&object["metadata"]["name"]))
}

/// An object with these further top-level fields.
pub(crate) fn object(version: &str, kind: &str, name: &str, mut fields: Value) -> Value {
    fields["apiVersion"] = version.into();
    fields["kind"] = kind.into();
    fields["metadata"]["name"] = name.into();
    fields
}

/// The items of a list that may be absent.
pub(crate) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

impl Api {
    pub(crate) async fn connect(cluster: &Cluster) -> Result<Self> {
        let options =
            ConnectOptions { kubeconfig: Some(cluster.kubeconfig()), component: "parity".into(), ..Default::default() };
        Ok(Self(Connection::open(options).await?.client()?))
    }

    pub(crate) async fn get(&self, path: &str) -> Result<Value> {
        self.send(Method::GET, path, "application/json", &Value::Null).await
    }

    /// A path of a node's kubelet, through the API server.
    pub(crate) async fn of_kubelet(&self, node: &str, path: &str) -> Result<String> {
        let request = Request::get(format!("/api/v1/nodes/{node}/proxy/{path}")).body(Vec::new())?;
        self.0.request_text(request).await.with_context(|| format!("/{path} of {node}"))
    }

    /// Creates or updates an object by server-side apply, which can be retried.
    pub(crate) async fn apply(&self, object: &Value) -> Result<()> {
        let path = format!("{}?fieldManager=parity&force=true", path_of(object));
        self.send(Method::PATCH, &path, "application/apply-patch+yaml", object).await.map(drop)
    }

    /// One attempt, unlike all other requests.
    pub(crate) async fn create(&self, path: &str, object: &Value) -> Result<Value> {
        let request = Request::post(path).header(CONTENT_TYPE, "application/json").body(serde_json::to_vec(object)?)?;
        self.0.request(request).await.with_context(|| format!("POST {path}"))
    }

    pub(crate) async fn patch(&self, path: &str, patch: &Value) -> Result<()> {
        self.send(Method::PATCH, path, "application/strategic-merge-patch+json", patch).await.map(drop)
    }

    pub(crate) async fn delete(&self, path: &str) -> Result<()> {
        self.send(Method::DELETE, path, "application/json", &json!({})).await.map(drop)
    }

    async fn send(&self, method: Method, path: &str, content_type: &str, body: &Value) -> Result<Value> {
        let body = if body.is_null() { Vec::new() } else { serde_json::to_vec(body)? };
        let request = Request::builder().method(&method).uri(path).header(CONTENT_TYPE, content_type).body(body)?;

        let mut attempt = 1;
        loop {
            let result = self.0.request(request.clone()).await;
            let is_rejected = matches!(&result, Err(kube::Error::Api(status)) if status.code < 429);
            if result.is_ok() || is_rejected || attempt == ATTEMPTS_MAX {
                return result.with_context(|| format!("{method} {path}"));
            }
            attempt += 1;
            tokio::time::sleep(RETRY).await;
        }
    }
}
