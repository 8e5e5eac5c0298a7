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

pub(crate) struct Api(kube::Client);

/// The path of a core resource, or of something below it, in the namespace `default`.
pub(crate) fn path(rest: &str) -> String {
    format!("/api/v1/namespaces/default/{rest}")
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

    /// Creates or updates an object by server-side apply, which can be retried.
    pub(crate) async fn apply(&self, object: &Value) -> Result<()> {
        let collection = match text(&object["kind"]) {
            "PersistentVolume" => "/api/v1/persistentvolumes".to_owned(),
            "EndpointSlice" => "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices".to_owned(),
            kind => path(&format!("{}s", kind.to_lowercase())),
        };
        let path = format!("{collection}/{}?fieldManager=parity", text(&object["metadata"]["name"]));
        self.send(Method::PATCH, &path, "application/apply-patch+yaml", object).await.map(drop)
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
