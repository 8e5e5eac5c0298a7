//! Watch.

use super::read::{is_listed_from_store, revision_of, scope, selectable, too_large};
use super::{projection, respond};
use crate::app::App;
use crate::cache::{Cache, Cursor, Entry, IndexKey, Snapshot};
use crate::http::websocket::is_websocket;
use crate::http::{Charge, Reply, accepts_gzip, bytes_reply, options_status};
use crate::request::{Filter, ResourceRequest};
use crate::watch::{WatchPlan, body, compressed};
use bytes::Bytes;
use http::StatusCode;
use prometheus_client::metrics::gauge::Gauge;
use rand::RngExt as _;
use std::sync::Arc;
use std::time::Duration;
use xebec_api::Status;
use xebec_api::endpoint_differences::{HEADER, NAME};
use xebec_apiserver_core::request::{ListOptions, MediaType, Transform};

/// Time a watcher waits for the cache, or for a revision that is not there yet.
const CACHE_WAIT: Duration = Duration::from_secs(3);
/// Further time for a cache that is only slow. How long it takes to fill depends on the objects of all tenants.
const SLOW_CACHE_WAIT: Duration = Duration::from_secs(30);

/// Decrements the gauge of open watches when the watch closes.
struct WatchGaugeGuard(Gauge);

impl Drop for WatchGaugeGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// GET of a collection's changes.
pub async fn watch(app: &App, request: &ResourceRequest) -> Result<Reply, Status> {
    let options = ListOptions::parse(&request.query, true).map_err(options_status)?;
    let filter = request.filter(&options)?;
    let since = revision_of(&options.resource_version)?;
    let takes_differences = takes_differences(request)?;

    // A server that cannot reach the store has no events to send.
    let stop = app.store_health.watches().ok_or_else(unavailable)?;
    let cache = projection::cache_for(request);
    if let Some(since) = since.filter(|since| *since > 0 && is_listed_from_store(request)) {
        cache.start_at_or_before(since);
    }
    let initial_wanted = options.send_initial_events;
    let synthetic = initial_wanted.unwrap_or(matches!(since, None | Some(0)));
    stop.run_until_cancelled(wait_for(request, &cache, since, synthetic)).await.ok_or_else(unavailable)??;

    let (content_type, encoder) = respond::watch_encoder(request)?;
    let prefix = request.served.local_prefix(&request.info.namespace);
    let (cursor, initial, revision) = if synthetic {
        let (snapshot, revision, cursor) = cache.snapshot_and_cursor();
        let mut initial = initial(&selectable(request, snapshot).await?, &prefix, &filter);
        request.objects.convert_entries(&request.served, &mut initial).await?;
        (cursor, initial, revision)
    } else {
        let since = since.unwrap_or(0);
        // sendInitialEvents=false without a version begins now.
        let (snapshot, now, cursor_now) = cache.snapshot_and_cursor();
        drop(snapshot);
        let cursor = if since == 0 { Ok(cursor_now) } else { cache.cursor(since) };
        match cursor {
            Ok(cursor) => (cursor, Vec::new(), now),
            Err(lost) => return Ok(respond::gone_watch(request, since, lost.oldest)),
        }
    };

    app.metrics.watches.inc();
    let guard = WatchGaugeGuard(app.metrics.watches.clone());
    let plan = WatchPlan {
        cursor: restrict(request, &options, &cache, cursor),
        initial,
        initial_end: (initial_wanted == Some(true)).then_some(revision),
        bookmarks: options.allow_watch_bookmarks,
        takes_turns: takes_turns(request),
        takes_differences,
        lifetime: lifetime(app.settings.min_watch_seconds, &options),
        scope: Box::new(scope(request)),
        filter,
        encoder,
        stop,
        objects: Arc::clone(&request.objects),
        served: Arc::clone(&request.served),
        _guard: Box::new(guard),
    };

    let mut reply = bytes_reply(StatusCode::OK, content_type, Bytes::new());
    let charge = Charge::default();
    reply.extensions_mut().insert(charge.clone());
    *reply.body_mut() = body(plan, charge);
    Ok(if is_compressed(request, &options) { compressed(reply) } else { reply })
}

fn takes_turns(request: &ResourceRequest) -> bool {
    request.ctx.user.node_name().is_some()
        // A container's variables are built once, from the Services that its node has when the pod arrives.
        && !request.served.descriptor.is("", "Service")
}

/// Whether the watch asks for differences; 400 for those that are not served.
fn takes_differences(request: &ResourceRequest) -> Result<bool, Status> {
    let Some(format) = request.headers.get(HEADER) else { return Ok(false) };

    let is_plain_json = request.wanted.media == MediaType::Json && request.wanted.transform == Transform::None;
    if format == NAME && is_plain_json && request.served.descriptor.is("discovery.k8s.io", "EndpointSlice") {
        return Ok(true);
    }
    Err(Status::bad_request(format!("{HEADER} must be {NAME}, on a watch of endpointslices in JSON")))
}

/// Only a watch that replaces a list is compressed, as the list would have been.
fn is_compressed(request: &ResourceRequest, options: &ListOptions) -> bool {
    options.send_initial_events == Some(true)
        && options.allow_watch_bookmarks
        && accepts_gzip(&request.headers)
        && !is_websocket(&request.headers)
        && request.objects.registry.features().is_on("WatchListCompression")
}

/// Restricts the cursor to one index key, so that the watch skips events that it cannot match.
fn restrict(request: &ResourceRequest, options: &ListOptions, cache: &Cache, cursor: Cursor) -> Cursor {
    let name = request.info.name.as_str();
    let namespace = request.info.namespace.as_str();
    let by_name = (!name.is_empty()).then(|| IndexKey::name(name));
    let by_namespace =
        (request.served.descriptor.namespaced && !namespace.is_empty()).then(|| IndexKey::namespace(namespace));
    match by_name.or_else(|| cache.narrowest(&request.index_keys(options))).or(by_namespace) {
        Some(key) => cursor.restricted(key),
        None => cursor,
    }
}

/// Upstream's response while its cache has no connection to the store.
fn unavailable() -> Status {
    Status::too_many_requests("storage is (re)initializing", 1)
}

/// Waits until the cache is as new as the watch needs it.
async fn wait_for(request: &ResourceRequest, cache: &Cache, since: Option<i64>, synthetic: bool) -> Result<(), Status> {
    if !cache.wait(1, CACHE_WAIT).await && !wait_if_slow(cache, 1).await {
        return Err(unavailable());
    }

    let wanted = match since {
        // "Most recent" means consistent when the state comes along (KEP-3157).
        None if synthetic && cache.is_exact() => request.objects.store.current_revision().await?,
        Some(revision) if synthetic || cache.is_exact() => revision,
        _ => return Ok(()),
    };

    let (_, known) = cache.snapshot();
    if wanted <= known || cache.wait(wanted, CACHE_WAIT).await {
        return Ok(());
    }

    let now = request.objects.store.current_revision().await?;
    if wanted > now {
        return Err(too_large(wanted, now));
    }
    if cache.is_exact() && wait_if_slow(cache, wanted).await { Ok(()) } else { Err(unavailable()) }
}

async fn wait_if_slow(cache: &Cache, revision: i64) -> bool {
    !cache.has_failed_to_fill() && cache.wait(revision, SLOW_CACHE_WAIT).await
}

fn initial(snapshot: &Snapshot, prefix: &str, filter: &Filter) -> Vec<Arc<Entry>> {
    snapshot
        .range(Arc::<str>::from(prefix)..)
        .take_while(|(key, _)| key.starts_with(prefix))
        .filter(|(key, entry)| filter(key, entry))
        .map(|(_, entry)| Arc::clone(entry))
        .collect()
}

/// The client's timeout, or between once and twice the server's minimum, so that watches do not end together.
fn lifetime(min_seconds: u64, options: &ListOptions) -> Duration {
    let least = min_seconds.max(1);
    let seconds = options.timeout_seconds.unwrap_or_else(|| rand::rng().random_range(least..=least * 2));
    Duration::from_secs(seconds)
}
