//! The audit events of one request. Its last event is emitted whatever happens: an error, a panic, a client that leaves.

use super::Auditor;
use super::bodies::{BodyCopy, RequestBody};
use crate::http::{Exchange, Reply, full_body};
use http::{HeaderMap, Request};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use jiff::Timestamp;
use serde_json::{Value, json};
use std::net::IpAddr;
use std::sync::Arc;
use xebec_api::Status;
use xebec_apiserver_core::audit::{Event, Stage};
use xebec_apiserver_core::rbac::Attributes;
use xebec_apiserver_core::{Recorder, User};

/// Characters of a User-Agent that are recorded (upstream's limit).
const USER_AGENT_CHARS_MAX: usize = 1024;
/// Addresses from `X-Forwarded-For` that are recorded.
const FORWARDED_ADDRESSES_MAX: usize = 32;
/// Upstream's annotation of an event that lacks a body.
const TRUNCATED_ANNOTATION: &str = "audit.k8s.io/truncated";

/// The audit of one request; it does nothing if the policy does not select the request.
#[derive(Default)]
pub struct RequestAudit(Option<Box<Audited>>);

struct Audited {
    auditor: Arc<Auditor>,
    recorder: Arc<Recorder>,
    event: Event,
    request_body: RequestBody,
    response_copy: Option<BodyCopy>,
    has_response: bool,
    is_complete: bool,
}

impl RequestAudit {
    /// Evaluates the policy for the result of authentication, and emits the first event.
    ///
    /// # Errors
    /// 500 if a strict backend fails.
    pub async fn begin<B>(
        &mut self,
        auditor: Option<&Arc<Auditor>>,
        exchange: &Exchange,
        received: Timestamp,
        user: Result<&User, &Status>,
        request: &mut Request<B>,
    ) -> Result<(), Status> {
        let Some(auditor) = auditor else { return Ok(()) };
        let unknown = User::default();
        let attributes = Attributes::of_request(user.unwrap_or(&unknown), &exchange.info);
        let Some(policy) = auditor.policy.evaluate(&attributes) else { return Ok(()) };

        let event = Event::new(policy, &exchange.info, attributes.user, received, request_fields(exchange, request));
        let audited = self.0.insert(Box::new(Audited {
            auditor: Arc::clone(auditor),
            recorder: Arc::clone(&exchange.recorder),
            request_body: RequestBody::new(event.wants_request_object()),
            event,
            response_copy: None,
            has_response: false,
            is_complete: false,
        }));
        request.extensions_mut().insert(audited.request_body.clone());

        if let Err(status) = user {
            // As upstream: a failed authentication has a single event, of this stage.
            audited.event.set_failure(status, false);
            audited.is_complete = true;
            auditor.emit(audited.encode(Stage::ResponseStarted)).await;
            self.0 = None;
        } else if !auditor.emit(audited.encode(Stage::RequestReceived)).await {
            return Err(Status::internal_error("failed to store audit event"));
        }
        Ok(())
    }

    /// Records that the request acts as another user, and under which constraint.
    pub fn impersonates(&mut self, user: &User, constraint: Option<&str>) {
        let Some(audited) = &mut self.0 else { return };
        audited.event.set_impersonated_user(user);
        if let Some(constraint) = constraint {
            audited.event.set_impersonation_constraint(constraint);
        }
    }

    /// Records the result. The last event of a streamed response is emitted when its body ends.
    pub async fn finish(self, is_long_running: bool, result: Result<Reply, Status>) -> Result<Reply, Status> {
        let Some(mut audited) = self.0 else { return result };
        let auditor = Arc::clone(&audited.auditor);
        audited.has_response = true;
        match &result {
            Ok(reply) => audited.event.set_response_code(reply.status().as_u16()),
            Err(status) => audited.event.set_failure(status, audited.request_body.was_read()),
        }
        if is_long_running {
            auditor.emit(audited.encode(Stage::ResponseStarted)).await;
        }

        let (head, body) = match result {
            Ok(reply) => reply.into_parts(),
            Err(status) => {
                auditor.emit(audited.complete(Stage::ResponseComplete)).await;
                return Err(status);
            }
        };
        if !is_long_running && audited.event.wants_response_object() {
            audited.response_copy = Some(BodyCopy::new(&head.headers));
        }

        if is_long_running || body.size_hint().exact().is_none() {
            let copied = body.map_frame(move |frame| {
                audited.copy(frame.data_ref().map_or(&[], |data| data));
                frame
            });
            return Ok(Reply::from_parts(head, copied.boxed_unsync()));
        }

        let body = if audited.response_copy.is_some() {
            let bytes = body.collect().await.map_err(|error| Status::internal_error(&error.to_string()))?.to_bytes();
            audited.copy(&bytes);
            full_body(bytes)
        } else {
            body
        };
        auditor.emit(audited.complete(Stage::ResponseComplete)).await;
        Ok(Reply::from_parts(head, body))
    }
}

impl Audited {
    fn copy(&mut self, response_data: &[u8]) {
        if let Some(copy) = &mut self.response_copy {
            copy.extend(response_data);
        }
    }

    fn encode(&mut self, stage: Stage) -> Option<Arc<str>> {
        self.event.encode(stage, Timestamp::now(), &self.recorder.annotations()).map(Arc::from)
    }

    /// The last event, with the bodies.
    fn complete(&mut self, stage: Stage) -> Option<Arc<str>> {
        self.is_complete = true;
        if self.request_body.is_expected() {
            match self.request_body.take() {
                Some(object) => self.event.set_request_object(object),
                None => self.recorder.annotate(TRUNCATED_ANNOTATION, "true"),
            }
        }
        if let Some(copy) = self.response_copy.take_if(|copy| !copy.is_empty()) {
            match copy.decode() {
                Some(object) => self.event.set_response_object(object),
                None => self.recorder.annotate(TRUNCATED_ANNOTATION, "true"),
            }
        }

        self.encode(stage)
    }
}

impl Drop for Audited {
    fn drop(&mut self) {
        if self.is_complete {
            return;
        }

        let is_panic = std::thread::panicking();
        if is_panic {
            self.event.set_failure(&Status::internal_error("the handler panicked"), false);
        } else if !self.has_response {
            self.event.set_failure(&Status::timeout("the client closed the connection before the response", 0), false);
        }

        if let Some(event) = self.complete(if is_panic { Stage::Panic } else { Stage::ResponseComplete }) {
            for backend in &self.auditor.backends {
                backend.try_emit(&event);
            }
        }
    }
}

fn request_fields<B>(exchange: &Exchange, request: &Request<B>) -> Value {
    let mut fields = json!({
        "auditID": exchange.audit_id,
        "requestURI": request.uri().path_and_query().map_or("", |target| target.as_str()),
        "sourceIPs": source_addresses(request.headers(), exchange.peer.address.ip().to_canonical()),
    });
    if let Some(agent) = request.headers().get("user-agent") {
        let agent: String = String::from_utf8_lossy(agent.as_bytes()).chars().take(USER_AGENT_CHARS_MAX).collect();
        fields["userAgent"] = json!(agent);
    }
    fields
}

/// The addresses that the client claims, then the connection's. Only the last one can be trusted.
fn source_addresses(headers: &HeaderMap, peer: IpAddr) -> Vec<IpAddr> {
    let claimed = |name: &str| -> Vec<IpAddr> {
        let text = headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        text.split(',').filter_map(|address| address.trim().parse().ok()).take(FORWARDED_ADDRESSES_MAX).collect()
    };

    let mut addresses = claimed("x-forwarded-for");
    if let Some(&real_ip) = claimed("x-real-ip").first()
        && !addresses.contains(&real_ip)
    {
        addresses.push(real_ip);
    }
    if addresses.last() != Some(&peer) {
        addresses.push(peer);
    }
    addresses
}
