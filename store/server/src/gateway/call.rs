//! Unary RPCs through the gateway.

use std::convert::Infallible;

use axum::{body::Body, extract::Request, response::Response};
use futures::stream;
use http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use prost_reflect::{DynamicMessage, MethodDescriptor};
use tonic::Status;
use tower::ServiceExt;

use super::{
    Gateway,
    codec::{self, Frames},
    failure::Failure,
};
use crate::{encode::CONTENT_TYPE, response_budget::covered};

/// Headers with this prefix become metadata without it (grpc-gateway `runtime.MetadataHeaderPrefix`).
const METADATA_PREFIX: &str = "grpc-metadata-";
/// Response bytes passed to the connection at a time. HTTP/1.1 copies each piece, and the response budget does not
/// cover the copy.
const PIECE_BYTES: usize = 64 << 10;

/// The gRPC headers for a client's HTTP headers. `Authorization` is etcd's token.
fn metadata(headers: &HeaderMap) -> HeaderMap {
    let mut metadata = HeaderMap::new();
    for (name, value) in headers {
        if let Some(name) = name.as_str().strip_prefix(METADATA_PREFIX)
            && let Ok(name) = HeaderName::try_from(name)
        {
            metadata.append(name, value.clone());
        }
    }
    if let Some(token) = headers.get(header::AUTHORIZATION) {
        metadata.insert(header::AUTHORIZATION, token.clone());
        metadata.insert("token", token.clone());
    }
    metadata.insert(header::CONTENT_TYPE, CONTENT_TYPE.clone());
    metadata.insert(header::TE, HeaderValue::from_static("trailers"));
    metadata
}

impl Gateway {
    /// Calls a method. Connection extensions are dropped on purpose: as in etcd, a certificate's common name does not
    /// authenticate gateway requests.
    pub(super) async fn call(
        &self,
        method: &MethodDescriptor,
        headers: &HeaderMap,
        body: Body,
    ) -> Result<Frames, Failure> {
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        let mut request = Request::builder()
            .method(Method::POST)
            .uri(path)
            .body(body)
            .map_err(|error| Failure(Status::internal(error.to_string())))?;
        *request.headers_mut() = metadata(headers);
        let response = match self.services.clone().oneshot(request).await {
            Ok(response) => response,
            Err(never) => match never {},
        };
        Ok(Frames::new(response, method.output()))
    }

    /// One message in the whole body; an empty one is a message without fields.
    pub(super) async fn read_message(&self, method: &MethodDescriptor, body: Body) -> Result<DynamicMessage, Failure> {
        let read = Limited::new(body, self.json_bytes_max).collect().await;
        let json = read.map_err(|error| {
            Failure(match error.is::<LengthLimitError>() {
                true => crate::status::request_too_large(),
                false => Status::invalid_argument(error.to_string()),
            })
        })?;
        let json = json.to_bytes();
        match json.iter().all(u8::is_ascii_whitespace) {
            true => Ok(DynamicMessage::new(method.input())),
            false => codec::parse(&method.input(), &json),
        }
    }
}

/// A response with grpc-gateway's headers.
pub(super) fn respond(body: Body) -> Response {
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert("grpc-metadata-content-type", CONTENT_TYPE.clone());
    response
}

pub(super) async fn unary(gateway: &Gateway, method: &MethodDescriptor, request: Request) -> Result<Response, Failure> {
    let (head, body) = request.into_parts();
    let message = gateway.read_message(method, body).await?;
    let framed = codec::frame(&message)?;
    let mut frames = gateway.call(method, &head.headers, Body::from(framed)).await?;
    let message = frames.next().await?.ok_or_else(|| Failure(Status::internal("the RPC returned no response")))?;
    let mut text = Vec::new();
    codec::print(&message, &mut text)?;
    // The status follows the message.
    frames.next().await?;
    // The response keeps its budget reservation until the JSON is sent.
    let text = covered(text.into(), Some(frames));
    let length = text.len();
    let pieces = (0..length).step_by(PIECE_BYTES).map(move |at| text.slice(at..length.min(at + PIECE_BYTES)));
    let mut response = respond(Body::from_stream(stream::iter(pieces.map(Ok::<_, Infallible>))));
    response.headers_mut().insert(header::CONTENT_LENGTH, length.into());
    Ok(response)
}
