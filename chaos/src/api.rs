//! A minimal JSON client of the Kubernetes API that distinguishes a definite failure from an unknown outcome, as the
//! checkers require.

use std::{io, path::Path, pin::Pin, time::Duration};

use anyhow::{Context as _, Result};
use futures::{AsyncBufReadExt as _, Stream, StreamExt as _};
use http::{Method, Request, header};
use http_body_util::BodyExt as _;
use kube::client::Body;
use serde_json::Value;
use xebec_client::{ConnectOptions, Connection, fence::FENCE_HEADER};

/// Default timeout of a request; its outcome is then unknown.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const MERGE_PATCH: &str = "application/merge-patch+json";

/// The outcome of a request.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// Success, with the response body.
    Done(Value),
    /// Definite failure: the server rejected it with this code and Status, or was never reached.
    Refused(u16, Value),
    /// No response, or a 5xx: the request may have taken effect.
    Unknown(String),
}

/// The lines of a watch or a campaign.
pub type Lines = Pin<Box<dyn Stream<Item = io::Result<String>> + Send>>;

/// A client of one server, or of whatever its kubeconfig names. Cheap to clone.
#[derive(Clone)]
pub struct ApiClient {
    client: kube::Client,
    /// The headers of impersonation.
    impersonated: Vec<(&'static str, String)>,
    /// The `Content-Type` of a PATCH.
    patch_type: &'static str,
    timeout: Duration,
}

impl ApiClient {
    /// A client with a kubeconfig's credentials, of `server` (`https://host:port`) or the one that the kubeconfig names. It
    /// has connections of its own.
    ///
    /// # Errors
    /// The kubeconfig is missing or malformed.
    pub async fn open(kubeconfig: &Path, server: Option<&str>) -> Result<Self> {
        Self::open_with_timeout(kubeconfig, server, REQUEST_TIMEOUT).await
    }

    /// As [`Self::open`], for a client that gives requests up after `timeout`.
    pub(crate) async fn open_with_timeout(kubeconfig: &Path, server: Option<&str>, timeout: Duration) -> Result<Self> {
        let options = ConnectOptions {
            kubeconfig: Some(kubeconfig.to_owned()),
            servers: server.map(str::to_owned).into_iter().collect(),
            component: "chaos".to_owned(),
            head_timeout: Some(timeout),
            // A cancelled HTTP/1 request closes its connection, so no later request waits on a dead master.
            http1_only: true,
            ..ConnectOptions::default()
        };
        let connection = Connection::open(options).await.context("cannot use the kubeconfig")?;
        Ok(Self { client: connection.client()?, impersonated: Vec::new(), patch_type: MERGE_PATCH, timeout })
    }

    /// The same client, whose requests other than streams are made as this user.
    pub(crate) fn impersonating(self, user: &str) -> Self {
        Self { impersonated: vec![("Impersonate-User", user.to_owned())], ..self }
    }

    /// As [`Self::impersonating`], with all permissions.
    pub(crate) fn impersonating_administrator(self, user: String) -> Self {
        let impersonated = vec![("Impersonate-User", user), ("Impersonate-Group", "system:masters".to_owned())];
        Self { impersonated, ..self }
    }

    /// Reads a path.
    pub async fn get(&self, path: &str) -> Outcome {
        self.send(Method::GET, path, None, None).await
    }

    /// Creates an object in a collection, or posts to a subresource.
    pub async fn create(&self, path: &str, object: &Value) -> Outcome {
        self.send(Method::POST, path, Some(object), None).await
    }

    /// Replaces an object.
    pub async fn replace(&self, path: &str, object: &Value) -> Outcome {
        self.send(Method::PUT, path, Some(object), None).await
    }

    /// Changes an object by a merge patch.
    pub async fn patch(&self, path: &str, change: &Value) -> Outcome {
        self.send(Method::PATCH, path, Some(change), None).await
    }

    /// Changes an object by a merge patch, under a leadership's token.
    pub async fn patch_fenced(&self, path: &str, change: &Value, fence: &str) -> Outcome {
        self.send(Method::PATCH, path, Some(change), Some(fence)).await
    }

    /// As `kubectl apply --server-side --force-conflicts`.
    pub(crate) async fn apply(&self, path: &str, manifest: &Value) -> Outcome {
        let applier = Self { patch_type: "application/apply-patch+yaml", ..self.clone() };
        applier.patch(&format!("{path}?fieldManager=chaos-apply&force=true"), manifest).await
    }

    /// Deletes an object or a collection.
    pub async fn delete(&self, path: &str) -> Outcome {
        self.send(Method::DELETE, path, None, None).await
    }

    /// Opens a streaming response: a watch (GET) or a campaign (POST).
    ///
    /// # Errors
    /// The server's error, or a transport error.
    pub async fn stream(&self, method: Method, path: &str) -> Result<Lines, kube::Error> {
        let request = Request::builder().method(method).uri(path).header(header::ACCEPT, "application/json");
        let request = request.body(Vec::new()).map_err(kube::Error::HttpError)?;
        Ok(self.client.request_stream(request).await?.lines().boxed())
    }

    async fn send(&self, method: Method, path: &str, body: Option<&Value>, fence: Option<&str>) -> Outcome {
        match tokio::time::timeout(self.timeout, self.exchange(method, path, body, fence)).await {
            Err(_) => Outcome::Unknown(format!("no answer within {:?}", self.timeout)),
            Ok(Err(error)) if never_sent(&error) => {
                Outcome::Refused(0, serde_json::json!({"message": format!("{error:#}")}))
            }
            Ok(Err(error)) => Outcome::Unknown(format!("{error:#}")),
            Ok(Ok((code, value))) if (200..300).contains(&code) => Outcome::Done(value),
            Ok(Ok((code, value))) if code < 500 => Outcome::Refused(code, value),
            Ok(Ok((code, value))) => Outcome::Unknown(format!("{code}: {}", value["message"])),
        }
    }

    async fn exchange(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
        fence: Option<&str>,
    ) -> Result<(u16, Value)> {
        let bytes = body.map(serde_json::to_vec).transpose()?.unwrap_or_default();
        let patches = method == Method::PATCH;
        let content = if patches { self.patch_type } else { "application/json" };

        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::CONTENT_TYPE, content)
            .header(header::ACCEPT, "application/json");
        for (name, value) in &self.impersonated {
            request = request.header(*name, value.as_str());
        }
        if let Some(fence) = fence {
            request = request.header(FENCE_HEADER, fence);
        }

        let response = self.client.send(request.body(Body::from(bytes))?).await.context("no connection")?;
        let code = response.status().as_u16();
        let bytes = response.into_body().collect().await.context("answer cut off")?.to_bytes();
        Ok((code, serde_json::from_slice(&bytes).unwrap_or(Value::Null)))
    }
}

/// Whether the connection was refused, so that nothing was sent.
fn never_sent(error: &anyhow::Error) -> bool {
    let refused = |cause: &(dyn std::error::Error + 'static)| {
        cause.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
    };
    error.chain().any(refused)
}
