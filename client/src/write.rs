//! Writes whose responses are decoded no further than the caller needs.

use bytes::Bytes;
use http::header::ACCEPT;
use http::{HeaderValue, Request, Response};
use kube::client::Body;
use kube::core::Status;
use serde_json::Value;
use xebec_api::codec;

use crate::list_watch::PROTOBUF_OR_JSON;

/// Sends a write. The response has the object in protobuf, or else in JSON.
pub async fn write_undecoded(client: &kube::Client, mut request: Request<Vec<u8>>) -> kube::Result<Response<Bytes>> {
    // In protobuf, the API server responds with the bytes that it has stored.
    request.headers_mut().insert(ACCEPT, HeaderValue::from_static(PROTOBUF_OR_JSON));

    let (head, body) = client.send(request.map(Body::from)).await?.into_parts();
    let body = body.collect_bytes().await?;
    if !head.status.is_success() {
        return Err(kube::Error::Api(status_of(&body, head.status.as_u16()).boxed()));
    }

    Ok(Response::from_parts(head, body))
}

/// Sends a write. The object that it returns may have only its `metadata`.
pub async fn write(client: &kube::Client, request: Request<Vec<u8>>) -> kube::Result<Value> {
    let body = write_undecoded(client, request).await?.into_body();
    if !body.starts_with(codec::MAGIC) {
        return codec::decode_stored_json(&body).map_err(|error| kube::Error::Service(error.into()));
    }

    // The metadata has the same form in every kind, so one that only a newer API server knows can be read too.
    let metadata = codec::decode_envelope(&body).and_then(|object| {
        if object.kind == "Status" {
            return Ok(Value::Null);
        }
        let partial = xebec_api::GroupVersionKind::new("meta.k8s.io", "v1", "PartialObjectMetadata");
        codec::decode_without(&codec::wrap(&partial, object.raw), &["managedFields"])
    });
    metadata.map_err(|error| kube::Error::Service(error.into()))
}

/// A load balancer's error is no Status.
fn status_of(body: &[u8], code: u16) -> Status {
    let status = codec::decode_any(body).ok().and_then(|status| serde_json::from_value::<Status>(status).ok());
    status.unwrap_or_else(|| Status::failure(String::from_utf8_lossy(body).trim(), "Unknown")).with_code(code)
}
