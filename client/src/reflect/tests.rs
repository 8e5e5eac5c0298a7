use std::{convert::Infallible, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http::{Request, Response};
use http_body_util::StreamBody;
use hyper::body::Frame;
use k8s_openapi::api::core::v1::Namespace;
use kube::client::Body;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::Cache;

/// An API server whose long watches deliver nothing.
#[derive(Default)]
struct Server {
    revision: u64,
    names: Vec<&'static str>,
    /// What a short watch gets.
    events: Vec<Value>,
    whole_lists: usize,
}

fn object(name: &str, revision: u64) -> Value {
    json!({"metadata": {"name": name, "resourceVersion": revision.to_string()}})
}

fn event(event_type: &str, name: &str, revision: u64) -> Value {
    json!({"type": event_type, "object": object(name, revision)})
}

impl Server {
    fn body(&mut self, query: &str) -> String {
        let has = |pair: &str| query.split('&').any(|found| found == pair);
        if has("timeoutSeconds=2") {
            return self.events.drain(..).map(|event| event.to_string() + "\n").collect();
        }
        if has("watch=true") {
            return String::new();
        }

        self.whole_lists += usize::from(!has("limit=1"));
        let items: Vec<_> = self.names.iter().map(|name| object(name, 1)).collect();
        json!({"metadata": {"resourceVersion": self.revision.to_string()}, "items": items}).to_string()
    }
}

/// A cache that has listed `gone` and `kept` at revision 10.
async fn warm_cache() -> (Cache<Namespace>, Arc<Mutex<Server>>) {
    let server = Arc::new(Mutex::new(Server { revision: 10, names: vec!["gone", "kept"], ..Server::default() }));
    let shared = Arc::clone(&server);
    let service = tower::service_fn(move |request: Request<Body>| {
        let query = request.uri().query().unwrap();
        let body = stream::iter([Ok::<_, Infallible>(Frame::data(Bytes::from(shared.lock().body(query))))]);
        let silence = stream::pending().take(usize::from(query.contains("watch=true")));
        std::future::ready(Ok::<_, Infallible>(Response::new(StreamBody::new(body.chain(silence)))))
    });

    let cache = Cache::start(kube::Client::new(service, "default"), CancellationToken::new());
    cache.synced().await;
    (cache, server)
}

async fn names_after_catching_up(cache: &Cache<Namespace>) -> Vec<String> {
    cache.catch_up();
    cache.caught_up().await;
    cache.keys().into_iter().map(|key| key.name).collect()
}

#[tokio::test(start_paused = true)]
async fn a_cache_says_why_it_has_no_watch_until_it_has_one_again() {
    let is_forbidden = Arc::new(Mutex::new(true));
    let shared = Arc::clone(&is_forbidden);
    let service = tower::service_fn(move |request: Request<Body>| {
        let query = request.uri().query().unwrap();
        let is_watch = query.contains("watch=true");
        let (code, text) = match is_watch && *shared.lock() {
            true => (403, json!({"status": "Failure", "code": 403, "message": "forbidden"}).to_string()),
            false => (200, Server { revision: 10, ..Server::default() }.body(query)),
        };
        let body = stream::iter([Ok::<_, Infallible>(Frame::data(Bytes::from(text)))]);
        let silence = stream::pending().take(usize::from(is_watch && code == 200));
        std::future::ready(Response::builder().status(code).body(StreamBody::new(body.chain(silence))))
    });
    let cache = Cache::<Namespace>::start(kube::Client::new(service, "default"), CancellationToken::new());
    let failure_after_retries = async || {
        tokio::time::timeout(super::BACKOFF_MAX * 2, std::future::pending::<()>()).await.unwrap_err();
        cache.last_failure().get()
    };

    assert!(failure_after_retries().await.is_some_and(|error| error.contains("forbidden")));

    *is_forbidden.lock() = false;
    assert_eq!(failure_after_retries().await, None);
}

#[tokio::test(start_paused = true)]
async fn a_cache_catches_up_with_a_deletion_at_once_and_without_a_list() {
    let (cache, server) = warm_cache().await;
    let started = Instant::now();

    server.lock().revision = 20;
    server.lock().events = vec![event("DELETED", "gone", 15), event("BOOKMARK", "", 20)];

    assert_eq!(names_after_catching_up(&cache).await, ["kept"]);
    assert_eq!((server.lock().whole_lists, started.elapsed()), (1, Duration::ZERO));
}

#[tokio::test(start_paused = true)]
async fn a_cache_lists_again_if_no_bookmark_has_the_stores_revision() {
    for events in [Vec::new(), vec![event("BOOKMARK", "", 14)]] {
        let (cache, server) = warm_cache().await;
        *server.lock() = Server { revision: 20, names: vec!["kept"], events, whole_lists: 0 };

        assert_eq!(names_after_catching_up(&cache).await, ["kept"]);
        assert_eq!(server.lock().whole_lists, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_cache_lists_again_if_the_store_went_back() {
    let (cache, server) = warm_cache().await;
    *server.lock() = Server { revision: 5, names: vec!["restored"], ..Server::default() };

    assert_eq!(names_after_catching_up(&cache).await, ["restored"]);
}

#[tokio::test(start_paused = true)]
async fn a_throttled_cache_waits_a_second_for_its_next_attempt() {
    let (attempts, mut attempted) = tokio::sync::mpsc::unbounded_channel();
    let service = tower::service_fn(move |_: Request<Body>| {
        attempts.send(Instant::now()).ok();
        std::future::ready(Response::builder().status(429).body(Body::empty()))
    });
    let _cache = Cache::<Namespace>::start(kube::Client::new(service, "default"), CancellationToken::new());

    let first = attempted.recv().await.unwrap();
    let second = attempted.recv().await.unwrap();
    assert!(second - first >= Duration::from_secs(1));
}

#[test]
fn neither_an_expired_resource_version_nor_throttling_is_cause_for_a_warning() {
    let is_routine =
        |code| super::is_routine(super::Format::Json, &super::Error::Status { code, message: String::new() });

    assert_eq!([410, 429, 503].map(is_routine), [true, true, false]);
}
