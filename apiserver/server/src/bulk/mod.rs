//! The bulk request, which the components of release 0.4 send: several writes in one HTTP request (ADR 0130).
//!
//! It grants nothing. Each write becomes a request with the bulk request's headers, and passes all filters by itself: it has its
//! own deadline, audit event, seat, authorization and admission. The bulk request holds a seat only while its body is read, so
//! its writes never wait for that seat. A request that is malformed anywhere runs none of its writes.

pub mod wire;

use crate::http::{BodyBudget, InboundBody, Reply, attributes, bytes_reply, is_proxied, read_body, stream_body};
use bytes::{Bytes, BytesMut};
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use http::header::{ACCEPT, ACCEPT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderMap, Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Full};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use xebec_api::Status;
use xebec_apiserver_core::request::Verb;
use xebec_apiserver_core::{SYSTEM_MASTERS, User};

pub use wire::PATH;
use wire::{RequestHead, ResponseHead};

/// The extension of a bulk request that has its headers as they arrived. Authentication and impersonation remove theirs.
#[derive(Clone)]
pub struct OriginalHeaders(pub HeaderMap);

/// Starts the writes, and streams their responses. `handle` passes one write through all filters.
pub async fn serve(
    bodies: &BodyBudget,
    user: &User,
    request: Request<InboundBody>,
    handle: impl Fn(Request<InboundBody>) -> BoxFuture<'static, Reply>,
) -> Result<Reply, Status> {
    if !is_component(user) {
        return Err(Status::failure(403, "Forbidden", "only nodes and the control plane may send bulk requests"));
    }
    if request.method() != Method::POST {
        return Err(Status::method_not_allowed());
    }
    if request.headers().get(CONTENT_TYPE).is_none_or(|given| given != wire::CONTENT_TYPE) {
        return Err(Status::unsupported_media_type(&[wire::CONTENT_TYPE]));
    }
    if request.uri().query().is_some_and(|query| !query.is_empty()) {
        return Err(Status::bad_request("a bulk request takes no parameters: give dryRun or timeout to each write"));
    }

    let (mut head, body) = request.into_parts();
    let OriginalHeaders(headers) = head.extensions.remove().expect("the router adds them for this path");
    let mut memory = bodies.reserve(&user.name);
    let body = read_body(body, &mut memory).await?;
    let mut held_bytes = body.len();
    let writes = parse(body, headers)?;

    // A task of its own, and room for all responses: a client that does not read must not halt writes that hold seats or locks.
    let (sender, responses) = mpsc::channel(wire::WRITES_MAX);
    let mut running: FuturesUnordered<_> =
        writes.into_iter().enumerate().map(|(index, write)| response_frame(index, handle(write))).collect();
    let task = AbortOnDropHandle::new(tokio::spawn(async move {
        while let Some((index, mut frame)) = running.next().await {
            held_bytes += frame.len();
            if let Err(exceeded) = memory.grow_to(held_bytes) {
                frame = without_response(index, &exceeded.message);
            }
            if sender.send(frame).await.is_err() {
                break;
            }
        }

        // The task's handle keeps it until the client has read the responses.
        memory
    }));

    let mut reply = bytes_reply(StatusCode::OK, wire::CONTENT_TYPE, Bytes::new());
    *reply.body_mut() = stream_body(ReceiverStream::new(responses).ready_chunks(wire::WRITES_MAX).map(move |frames| {
        let _ends_with_the_response = &task;
        frames.concat().into()
    }));
    Ok(reply)
}

/// One stream of a bulk request can hold many responses in memory, so tenants get none.
fn is_component(user: &User) -> bool {
    user.node_name().is_some()
        || user.in_group(SYSTEM_MASTERS)
        || matches!(user.name.as_str(), "system:kube-controller-manager" | "system:kube-scheduler")
        || user.service_account().is_some_and(|(namespace, _)| namespace == "kube-system")
}

fn parse(body: Bytes, mut headers: HeaderMap) -> Result<Vec<Request<InboundBody>>, Status> {
    let invalid = |why: &dyn std::fmt::Display| Status::bad_request(format!("invalid bulk request: {why}"));
    for of_the_whole in [ACCEPT, ACCEPT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE] {
        headers.remove(of_the_whole);
    }

    let mut rest = BytesMut::from(body);
    let mut writes = Vec::new();
    while !rest.is_empty() {
        if writes.len() == wire::WRITES_MAX {
            return Err(invalid(&format!("it has more than {} writes", wire::WRITES_MAX)));
        }
        let frame = wire::take_frame::<RequestHead>(&mut rest).map_err(|error| invalid(&error))?;
        let (head, body) = frame.ok_or_else(|| invalid(&"its last frame is incomplete"))?;

        let write = Request::builder().method(head.method.as_str()).uri(&head.path);
        let write = write.header(CONTENT_TYPE, head.content_type).header(ACCEPT, head.accept);
        let mut write = write.body(InboundBody::Buffered(Full::new(body))).map_err(|error| invalid(&error))?;
        write.headers_mut().extend(headers.clone());

        if !writes_one_object(&write) {
            return Err(invalid(&format!("{} {} is not a write of one object", head.method, head.path)));
        }
        writes.push(write);
    }
    Ok(writes)
}

/// Whatever else could respond with a list or a stream, or be a bulk request itself.
fn writes_one_object(request: &Request<InboundBody>) -> bool {
    let (info, _) = attributes(request);
    let is_write = matches!(info.verb, Verb::Create | Verb::Update | Verb::Patch | Verb::Delete);
    info.is_resource && is_write && !is_proxied(&info)
}

/// The frame of a write's response.
async fn response_frame(index: usize, reply: BoxFuture<'static, Reply>) -> (usize, BytesMut) {
    let (head, body) = reply.await.into_parts();
    let content_type = head.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let head = ResponseHead { index, code: head.status.as_u16(), content_type: content_type.to_owned() };

    match collect(body).await {
        Some(body) => (index, frame(&head, &body)),
        None => (index, without_response(index, "it broke off, or is too large")),
    }
}

/// Only an aggregated server's response can fail here.
async fn collect(mut body: crate::http::Body) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        bytes.extend_from_slice(frame.ok()?.data_ref().map_or(&[][..], |data| data));
        if bytes.len() > wire::BODY_BYTES_MAX {
            return None;
        }
    }
    Some(bytes)
}

/// A 504, after which clients know that the write may have been applied.
fn without_response(index: usize, why: &str) -> BytesMut {
    let status = Status::timeout(&format!("failed to send the write's response: {why}"), 0);
    let head = ResponseHead { index, code: status.code, content_type: "application/json".to_owned() };
    frame(&head, status.to_value().to_string().as_bytes())
}

fn frame(head: &ResponseHead, body: &[u8]) -> BytesMut {
    let mut frame = BytesMut::new();
    wire::put_frame(&mut frame, head, body);
    frame
}
