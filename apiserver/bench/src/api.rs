//! Requests with bodies that are encoded already, so that the client costs less than the server.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Error, Result};
use http::{Method, Request, StatusCode, header};
use http_body_util::BodyExt as _;
use kube::client::Body;
use serde_json::Value;

pub const JSON: &str = "application/json";
pub const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
pub const JSON_PATCH: &str = "application/json-patch+json";
pub const MERGE: &str = "application/merge-patch+json";
pub const STRATEGIC: &str = "application/strategic-merge-patch+json";
pub const APPLY: &str = "application/apply-patch+yaml";

/// Pause between two polls of a condition.
pub const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Time for which a write is retried, a deletion may last, and a server may be unready.
const RETRY_MAX: Duration = Duration::from_secs(180);

/// One HTTP/2 connection.
#[derive(Clone)]
pub struct Api(pub kube::Client);

impl Api {
    /// The body of a 2xx response in the encoding `accept`.
    async fn open(
        &self,
        method: Method,
        path: &str,
        accept: &str,
        (content_type, body): (&str, String),
    ) -> Result<Body> {
        let request = Request::builder().method(&method).uri(path);
        let request = request.header(header::ACCEPT, accept).header(header::CONTENT_TYPE, content_type);
        let response = self.0.send(request.body(body.into_bytes().into())?).await?;

        let (head, body) = response.into_parts();
        let encoding = head.headers.get(header::CONTENT_TYPE);
        if !head.status.is_success() || !encoding.is_some_and(|found| found.as_bytes().starts_with(accept.as_bytes())) {
            let text = body.collect().await?.to_bytes();
            let message = format!("{method} {path}: {} {:.500}", head.status, String::from_utf8_lossy(&text));
            return Err(Error::msg(head.status).context(message));
        }
        Ok(body)
    }

    pub async fn stream(&self, path: &str, accept: &str) -> Result<Body> {
        self.open(Method::GET, path, accept, (JSON, String::new())).await
    }

    /// Reads a response to its end, and returns its size.
    pub async fn download(&self, path: &str, accept: &str) -> Result<usize> {
        drain(self.stream(path, accept).await?).await
    }

    pub async fn get(&self, path: &str) -> Result<Value> {
        Ok(serde_json::from_slice(&self.stream(path, JSON).await?.collect().await?.to_bytes())?)
    }

    /// Returns the response's JSON text.
    pub async fn write(&self, method: Method, path: &str, content_type: &str, body: String) -> Result<Vec<u8>> {
        Ok(self.open(method, path, JSON, (content_type, body)).await?.collect().await?.to_bytes().into())
    }

    pub async fn create(&self, path: &str, body: String) -> Result<()> {
        self.write(Method::POST, path, JSON, body).await.map(drop)
    }

    /// Retries until the object exists: a master may be overloaded, or be killed before it responds.
    pub async fn create_with_retries(&self, path: &str, body: String) -> Result<()> {
        let attempt = async || match self.create(path, body.clone()).await {
            Err(error) if has_status(&error, StatusCode::CONFLICT) => Ok(()),
            result => result,
        };
        until("an object is created", RETRY_MAX, attempt).await
    }

    /// Deletes an object and waits until it is gone. The garbage collector deletes its dependents.
    pub async fn delete(&self, path: &str) -> Result<()> {
        self.delete_within(path, RETRY_MAX).await
    }

    pub async fn delete_within(&self, path: &str, limit: Duration) -> Result<()> {
        let options = r#"{"apiVersion":"v1","kind":"DeleteOptions","propagationPolicy":"Background"}"#;
        let attempt = async || match self.write(Method::DELETE, path, JSON, options.into()).await {
            Err(error) if has_status(&error, StatusCode::NOT_FOUND) => Ok(()),
            result => result.map(drop),
        };
        until("a deletion is accepted", RETRY_MAX, attempt).await?;

        let is_gone = async || match self.download(path, JSON).await {
            Err(error) if has_status(&error, StatusCode::NOT_FOUND) => Ok(()),
            Err(error) => Err(error),
            Ok(_) => Err(Error::msg("it still exists")),
        };
        until(&format!("{path} is gone"), limit, is_gone).await
    }

    pub async fn patch(&self, path: &str, content_type: &str, body: String) -> Result<()> {
        self.write(Method::PATCH, path, content_type, body).await.map(drop)
    }

    pub async fn until_ready(&self) -> Result<()> {
        let is_ready = async || self.download("/readyz", "text/plain").await;
        until("the API server is ready", RETRY_MAX, is_ready).await.map(drop)
    }
}

/// Reads a body to its end, and returns its size.
pub async fn drain(mut body: Body) -> Result<usize> {
    let mut size = 0;
    while let Some(frame) = body.frame().await {
        size += frame?.data_ref().map_or(0, |data| data.len());
    }
    Ok(size)
}

pub fn has_status(error: &Error, status: StatusCode) -> bool {
    error.downcast_ref::<StatusCode>() == Some(&status)
}

/// Repeats `attempt` until it succeeds.
pub async fn until<T>(what: &str, limit: Duration, attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    loop {
        match attempt().await {
            Err(_) if started.elapsed() < limit => tokio::time::sleep(POLL_INTERVAL).await,
            result => return result.with_context(|| format!("timed out after {limit:?} waiting until {what}")),
        }
    }
}
