//! Requests to the API server, as JSON.

use std::{io, sync::Arc};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream::BoxStream};
use http::{Method, Request, Response, header};
use http_body_util::{BodyExt as _, Limited};
use kube::client::Body;
use serde_json::Value;
use tokio::time::{Duration, timeout};
use tokio_util::{
    codec::{FramedRead, LinesCodec},
    io::StreamReader,
};
use xebec_client::{ConnectError, ConnectOptions, Connection};

pub const JSON: &str = "application/json";
/// Above the 30 s that an admission webhook may take.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(35);
/// Largest response, in bytes.
const RESPONSE_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Largest watch event, in bytes.
const EVENT_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The lines of a response that goes on.
pub type Lines = BoxStream<'static, Result<String, ApiError>>;

/// A failed request, by what the user can do about it.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum ApiError {
    /// No response; a retry may succeed.
    #[error("cannot reach the API server: {0}")]
    Unreachable(String),
    /// Rejected, by the API server or before it was sent.
    #[error("{message}")]
    Rejected {
        code: u16,
        message: String,
        /// `reason` of the server's Status, or nothing.
        reason: String,
        /// `details` of the server's Status, or null.
        details: Arc<Value>,
    },
}

impl ApiError {
    pub fn rejected(code: u16, message: impl Into<String>) -> Self {
        Self::Rejected { code, message: message.into(), reason: String::new(), details: Arc::default() }
    }

    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::rejected(400, message)
    }

    /// From a Status object.
    pub fn of_status(code: u16, status: &Value) -> Self {
        let message = status["message"].as_str().map_or_else(|| format!("HTTP status {code}"), str::to_owned);
        let reason = status["reason"].as_str().unwrap_or_default().to_owned();
        Self::Rejected { code, message, reason, details: Arc::new(status["details"].clone()) }
    }

    pub fn code(&self) -> u16 {
        match self {
            Self::Unreachable(_) => 503,
            Self::Rejected { code, .. } => *code,
        }
    }

    pub fn has_reason(&self, wanted: &str) -> bool {
        matches!(self, Self::Rejected { reason, .. } if reason == wanted)
    }

    /// Whether what was read before may still be shown. It may not after a permission was taken away.
    pub fn is_transient(&self) -> bool {
        matches!(self.code(), 410 | 429 | 500..)
    }

    fn unreachable(error: &(dyn std::error::Error + 'static)) -> Self {
        let innermost = std::iter::successors(Some(error), |error| error.source()).last();
        Self::Unreachable(innermost.unwrap_or(error).to_string())
    }
}

/// Connections with one user's credentials.
#[derive(Clone)]
pub struct Api {
    client: kube::Client,
    /// WebSocket upgrades need HTTP/1.1.
    upgrades: kube::Client,
}

impl Api {
    pub fn new(config: &kube::Config) -> Result<Self, ConnectError> {
        let client = |http1_only| {
            let component = "dashboard".to_owned();
            let head_timeout = Some(RESPONSE_TIMEOUT);
            let options = ConnectOptions { component, head_timeout, http1_only, ..ConnectOptions::default() };
            Connection::from_config(config.clone(), options)?.client()
        };
        Ok(Self { client: client(false)?, upgrades: client(true)? })
    }

    pub async fn get(&self, path: &str) -> Result<Value, ApiError> {
        self.get_as(path, JSON).await
    }

    pub async fn get_as(&self, path: &str, accept: &str) -> Result<Value, ApiError> {
        json(&self.get_bytes(path, accept, RESPONSE_BYTES_MAX).await?)
    }

    /// Tried twice: the first attempt may have used a connection to a master that has just died.
    pub async fn get_bytes(&self, path: &str, accept: &str, bytes_max: usize) -> Result<Bytes, ApiError> {
        let attempt = async || read(self.open(path, accept).await?, bytes_max).await;
        match attempt().await {
            Err(ApiError::Unreachable(_)) => attempt().await,
            result => result,
        }
    }

    /// A response's bytes as they arrive.
    pub async fn stream(&self, path: &str, accept: &str) -> Result<BoxStream<'static, io::Result<Bytes>>, ApiError> {
        Ok(self.open(path, accept).await?.into_body().into_data_stream().map_err(io::Error::other).boxed())
    }

    pub async fn lines(&self, path: &str, accept: &str) -> Result<Lines, ApiError> {
        let reader = StreamReader::new(self.stream(path, accept).await?);
        let lines = FramedRead::new(reader, LinesCodec::new_with_max_length(EVENT_BYTES_MAX));
        Ok(lines.map_err(|error| ApiError::unreachable(&error)).boxed())
    }

    pub async fn post(&self, path: &str, body: &Value) -> Result<Value, ApiError> {
        Ok(self.write(Method::POST, path, JSON, body).await?.0)
    }

    /// Returns the response and the server's warnings.
    pub async fn write(
        &self,
        method: Method,
        path: &str,
        content_type: &str,
        body: &Value,
    ) -> Result<(Value, Vec<String>), ApiError> {
        let request = Request::builder().method(method).uri(path);
        let request = request.header(header::ACCEPT, JSON).header(header::CONTENT_TYPE, content_type);
        let response = self.send(request, body.to_string().into_bytes().into()).await?;

        let warnings = response.headers().get_all(header::WARNING).iter();
        let warnings = warnings.map(|value| warning_text(&String::from_utf8_lossy(value.as_bytes()))).collect();
        Ok((json(&read(response, RESPONSE_BYTES_MAX).await?)?, warnings))
    }

    /// Opens the WebSocket of an `exec`.
    pub async fn connect(&self, path: &str) -> Result<kube::client::Connection, ApiError> {
        let request = Request::get(path).body(Vec::new()).map_err(|error| ApiError::bad_request(error.to_string()))?;
        self.upgrades.connect(request).await.map_err(|error| match error {
            kube::Error::Api(status) => ApiError::rejected(status.code, status.message),
            other => ApiError::Unreachable(xebec_client::error_text::with_causes(&other)),
        })
    }

    async fn open(&self, path: &str, accept: &str) -> Result<Response<Body>, ApiError> {
        self.send(Request::get(path).header(header::ACCEPT, accept), Body::empty()).await
    }

    async fn send(&self, request: http::request::Builder, body: Body) -> Result<Response<Body>, ApiError> {
        let request = request.body(body).map_err(|error| ApiError::bad_request(error.to_string()))?;
        let response = self.client.send(request).await.map_err(|error| ApiError::unreachable(&error))?;
        if response.status().is_success() {
            return Ok(response);
        }

        let code = response.status().as_u16();
        let body = read(response, RESPONSE_BYTES_MAX).await?;
        Err(match serde_json::from_slice(&body) {
            Ok(status) => ApiError::of_status(code, &status),
            Err(_) => {
                ApiError::rejected(code, format!("HTTP status {code}: {}", String::from_utf8_lossy(&body).trim()))
            }
        })
    }
}

async fn read(response: Response<Body>, bytes_max: usize) -> Result<Bytes, ApiError> {
    let body = timeout(RESPONSE_TIMEOUT, Limited::new(response.into_body(), bytes_max).collect()).await;
    let body = body.map_err(|elapsed| ApiError::unreachable(&elapsed))?;
    Ok(body.map_err(|error| ApiError::unreachable(&*error))?.to_bytes())
}

fn json(body: &[u8]) -> Result<Value, ApiError> {
    serde_json::from_slice(body)
        .map_err(|error| ApiError::rejected(502, format!("the API server's response is not JSON: {error}")))
}

/// The text of `299 - "text"` (RFC 7234, section 5.5).
fn warning_text(header: &str) -> String {
    let quoted = header.find('"').map_or(header, |start| &header[start..]);
    serde_json::from_str(quoted).unwrap_or_else(|_| header.to_owned())
}
