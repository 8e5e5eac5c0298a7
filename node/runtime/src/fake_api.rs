//! An API server for unit tests: objects by path, and watches that send what the test gives them.

use std::{collections::HashMap, convert::Infallible, sync::Arc};

use axum::body::Body;
use http::{Method, Request, Response};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;

#[derive(Default)]
pub(crate) struct FakeApi {
    pub(crate) objects: HashMap<String, Value>,
    /// The bodies of all patches. They are not applied.
    pub(crate) patches: Vec<Value>,
    /// The bodies of all creates and updates. They are not stored.
    pub(crate) writes: Vec<Value>,
    /// The URIs of all deletions. They are not applied.
    pub(crate) deletions: Vec<String>,
    pub(crate) forbids_all: bool,
    pub(crate) forbids_patches: bool,
    pub(crate) forbids_lists: bool,
    /// What `/version` reports, to everybody.
    pub(crate) git_version: Option<&'static str>,
    /// The headers of responses that have an object.
    pub(crate) headers: http::HeaderMap,
    pub(crate) watches: Vec<mpsc::UnboundedSender<Result<String, Infallible>>>,
}

impl FakeApi {
    pub(crate) fn start() -> (Arc<Mutex<Self>>, kube::Client) {
        let api = Arc::<Mutex<Self>>::default();
        let shared = api.clone();
        let service = tower::service_fn(move |request: Request<kube::client::Body>| {
            let api = shared.clone();
            async move {
                let (parts, body) = request.into_parts();
                let body = body.collect_bytes().await.unwrap();
                if parts.method == Method::DELETE {
                    api.lock().deletions.push(parts.uri.to_string());
                } else if parts.method == Method::PATCH {
                    api.lock().patches.push(serde_json::from_slice(&body).unwrap());
                } else if [Method::POST, Method::PUT].contains(&parts.method) {
                    api.lock().writes.push(serde_json::from_slice(&body).unwrap());
                }
                Ok::<_, Infallible>(api.lock().respond(&parts.method, &parts.uri))
            }
        });
        (api, kube::Client::new(service, "default"))
    }

    fn respond(&mut self, method: &Method, uri: &http::Uri) -> Response<Body> {
        let query = uri.query().unwrap_or_default();
        if query.contains("watch=") {
            let (events, stream) = mpsc::unbounded_channel();
            self.watches.push(events);
            return Response::new(Body::from_stream(UnboundedReceiverStream::new(stream)));
        }

        if let ("/version", Some(version)) = (uri.path(), self.git_version) {
            let info =
                k8s_openapi::apimachinery::pkg::version::Info { git_version: version.to_owned(), ..Default::default() };
            return Response::new(Body::from(json!(info).to_string()));
        }

        let path = uri.path().trim_end_matches("/status");
        let below = self.objects.iter().filter(|(own, _)| own.starts_with(path)).map(|(_, object)| object.clone());
        let is_forbidden = self.forbids_all
            || (self.forbids_patches && method == Method::PATCH)
            || (self.forbids_lists && query.contains("fieldSelector"));
        let (code, body) = match self.objects.get(path) {
            _ if is_forbidden => (403, json!({"status": "Failure", "reason": "Forbidden", "code": 403})),
            Some(object) => (200, object.clone()),
            None if query.contains("fieldSelector") => {
                (200, json!({"metadata": {"resourceVersion": "1"}, "items": Value::from_iter(below)}))
            }
            None => (404, json!({"status": "Failure", "reason": "NotFound", "code": 404})),
        };
        let mut response = Response::builder().status(code).body(body.to_string().into()).unwrap();
        *response.headers_mut() = self.headers.clone();
        response
    }
}
