//! Get and list.

use super::continue_token::ContinueToken;
use super::{list_body, projection, respond};
use crate::cache::{Cache, Entry, Snapshot};
use crate::http::{Reply, options_status};
use crate::objects::Objects;
use crate::request::{Filter, ResourceRequest};
use crate::store::{Kv, prefix_end};
use http::StatusCode;
use std::sync::Arc;
use std::time::Duration;
use xebec_api::Status;
use xebec_apiserver_core::limits::NAME_BYTES_MAX;
use xebec_apiserver_core::request::{ListOptions, ResourceVersionMatch, Verb};
use xebec_failpoints::{Failpoint, is_enabled};

/// Time a consistent read waits for the cache before it goes to the store itself, as upstream.
const CACHE_WAIT: Duration = Duration::from_secs(3);
/// The same for the deletion of a collection. It leaves half of a request's time for the deletions.
const DELETION_CACHE_WAIT: Duration = Duration::from_secs(30);
/// Time a reader waits for a revision that is not there yet (upstream: 3 s).
const FUTURE_WAIT: Duration = Duration::from_secs(3);
/// Objects read from the store at once.
const STORE_PAGE_KEYS: usize = 500;
/// A page ends early with this much, as the API allows: its client holds all of it at once.
const PAGE_BYTES_MAX: usize = 16 << 20;
/// The `limit` of client-go's pager. A client with a higher one may count on getting everything.
const PAGER_LIMIT: usize = 500;
/// What one list may hold of objects that the watch cache does not share with it.
const COPIES_BYTES_MAX: usize = 64 << 20;
/// Most objects that are read from the store for a list with selectors or a projection, when the cache lags.
const SCAN_KEYS_MAX: usize = 5000;
/// Upstream's message for a continue token whose revision has been compacted.
const CONTINUE_EXPIRED: &str = "The provided continue parameter is too old to display a consistent list result. You can start a \
    new list without the continue parameter, or use the continue token in this response to retrieve the remainder of the \
    results. Continuing with the provided token results in an inconsistent list - objects that were created, modified, or \
    deleted between the time the first chunk was returned and now may show up in the list.";

/// An object and its key behind the resource's prefix.
type Keyed = (Arc<str>, Arc<Entry>);

/// Part of a collection.
pub struct Listed {
    /// Objects in key order.
    pub entries: Vec<Arc<Entry>>,
    /// Revision at which they were read.
    pub revision: i64,
    /// Continue token for the next page; empty on the last.
    pub rest: String,
    /// Objects in the rest, where that is known.
    pub remaining: Option<usize>,
}

/// GET of one object.
pub async fn get(request: &ResourceRequest) -> Result<Reply, Status> {
    let served = &request.served;
    let name = request.info.name.as_str();
    let not_found = || Status::not_found(&served.descriptor.resource, name);

    if request.query.get("resourceVersion") == Some("0") || is_enabled(Failpoint::StaleCacheRead) {
        let cache = request.objects.cache(served);
        if cache.wait(1, CACHE_WAIT).await {
            let key = served.local_key(&request.info.namespace, name);
            let entry = cache.get(&key).ok_or_else(not_found)?;
            return respond_converted(request, entry).await;
        }
    }

    if let Some(wanted) = revision_of(request.query.get("resourceVersion").unwrap_or_default())? {
        wait_for_revision(request, wanted).await?;
    }
    let stored = request.objects.get_entry(served, &request.info.namespace, name).await?.ok_or_else(not_found)?;
    respond_converted(request, stored).await
}

async fn respond_converted(request: &ResourceRequest, mut entry: Arc<Entry>) -> Result<Reply, Status> {
    request.objects.convert_entries(&request.served, std::slice::from_mut(&mut entry)).await?;
    respond::entry(request, &entry)
}

/// GET of a collection.
pub async fn list(request: &ResourceRequest) -> Result<Reply, Status> {
    let options = ListOptions::parse(&request.query, false).map_err(options_status)?;
    match collect(request, &options).await {
        Ok(listed) => list_body::list(request, listed),
        Err(status) if status.code == 410 && !options.continue_token.is_empty() => {
            let mut status = Status::expired(CONTINUE_EXPIRED).to_value();
            status["metadata"]["continue"] =
                ContinueToken::decode(&options.continue_token)?.inconsistent().encode().into();
            respond::value(request, StatusCode::GONE, &status)
        }
        Err(status) => Err(status),
    }
}

/// The objects of a collection that the options select, in the version served.
pub async fn collect(request: &ResourceRequest, options: &ListOptions) -> Result<Listed, Status> {
    let mut listed = select(request, options).await?;
    request.objects.convert_entries(&request.served, &mut listed.entries).await?;
    Ok(listed)
}

/// The keys that the request's namespace and name select.
pub fn scope(request: &ResourceRequest) -> impl Fn(&str) -> bool + Send + Sync + use<> {
    let prefix = request.served.local_prefix(&request.info.namespace);
    let name = request.info.name.clone();
    move |key| key.starts_with(&prefix) && (name.is_empty() || key.rsplit('/').next() == Some(&name))
}

/// Converts `candidates` if a selector has to see them: a conversion webhook may change fields and labels. Without a selector
/// only the page that is sent needs converting.
async fn convert_for_selectors(request: &ResourceRequest, candidates: &mut [Keyed]) -> Result<(), Status> {
    if !selects_converted(request) {
        return Ok(());
    }

    let in_scope = scope(request);
    let mut slots: Vec<&mut Arc<Entry>> = Vec::new();
    for (key, entry) in candidates {
        if in_scope(key) {
            slots.push(entry);
        }
    }

    let mut entries: Vec<Arc<Entry>> = slots.iter().map(|entry| Arc::clone(entry)).collect();
    request.objects.convert_entries(&request.served, &mut entries).await?;
    for (slot, entry) in slots.into_iter().zip(entries) {
        *slot = entry;
    }
    Ok(())
}

fn selects_converted(request: &ResourceRequest) -> bool {
    request.served.conversion_webhook().is_some() && request.has_selector()
}

/// The request's part of a snapshot, ready for its selectors.
pub async fn selectable(request: &ResourceRequest, snapshot: Snapshot) -> Result<Snapshot, Status> {
    if !selects_converted(request) {
        return Ok(snapshot);
    }

    let in_scope = scope(request);
    let mut candidates: Vec<_> = snapshot
        .iter()
        .filter(|(key, _)| in_scope(key))
        .map(|(key, entry)| (Arc::clone(key), Arc::clone(entry)))
        .collect();
    convert_for_selectors(request, &mut candidates).await?;
    Ok(candidates.into_iter().collect())
}

/// Reads one page: from the watch cache if it can serve the requested revision, otherwise from the store.
async fn select(request: &ResourceRequest, options: &ListOptions) -> Result<Listed, Status> {
    let filter = request.filter(options)?;
    let limit = usize::try_from(options.limit).unwrap_or(usize::MAX);

    if !options.continue_token.is_empty() {
        if !matches!(options.resource_version.as_str(), "" | "0") {
            return Err(Status::bad_request("specifying resource version is not allowed when using continue"));
        }

        let token = ContinueToken::decode(&options.continue_token)?;
        let page = Page { filter: &filter, limit, start: token.start(), revision: token.revision().max(0) };
        if let Some(cache) = cache_of_list(request)
            && let Some(snapshot) = cache.snapshot_at(page.revision)
            && !selects_converted(request)
        {
            return Ok(from_snapshot(request, &cache, (&snapshot, None), &page));
        }
        return from_store(request, page).await;
    }

    let wanted = revision_of(&options.resource_version)?.or(is_enabled(Failpoint::StaleCacheRead).then_some(0));
    let exact = options.resource_version_match == Some(ResourceVersionMatch::Exact)
        || (options.resource_version_match.is_none() && limit > 0 && wanted.is_some_and(|revision| revision > 0));
    if exact && let Some(revision) = wanted {
        return from_store(request, Page { filter: &filter, limit, start: "", revision }).await;
    }

    if wanted.is_none_or(|revision| revision == 0) && cache_of_list(request).is_none() {
        return from_store(request, Page { filter: &filter, limit, start: "", revision: 0 }).await;
    }

    let cache = projection::cache_for(request);
    let is_cache_fresh = match wanted {
        Some(0) => cache.wait(1, FUTURE_WAIT).await,
        Some(revision) => wait_for_revision(request, revision).await?,
        None => {
            let consistent = cache.is_exact() && {
                let now = request.objects.store.current_revision().await?;
                cache.wait(now, consistent_wait(request, &cache)).await
            };
            // Reading a large collection from the store for a few objects or fields would add to the load that made the cache lag.
            if !consistent
                && cache.is_exact()
                && (request.has_selector() || projection::is_requested(request))
                && is_too_large_to_scan(&cache.snapshot().0, &request.served.local_prefix(&request.info.namespace))
            {
                return Err(Status::too_many_requests("the watch cache lags behind the store", 1));
            }
            consistent
        }
    };
    if !is_cache_fresh {
        return from_store(request, Page { filter: &filter, limit, start: "", revision: 0 }).await;
    }

    let (snapshot, revision, mut candidates) = cache.candidates(&request.index_keys(options));
    let spans_namespaces = request.served.descriptor.namespaced && request.info.namespace.is_empty();
    if !request.info.name.is_empty() && !spans_namespaces {
        candidates = Some(vec![request.served.local_key(&request.info.namespace, &request.info.name).into()]);
    }

    let snapshot = selectable(request, snapshot).await?;
    // As upstream for informers, and also for nodes: when thousands list, their further pages would be read from the store.
    let is_unpaged = options.resource_version == "0" || projection::is_requested(request);
    let limit = if is_unpaged { 0 } else { limit };
    let page = Page { filter: &filter, limit, start: "", revision };
    Ok(from_snapshot(request, &cache, (&snapshot, candidates.as_deref()), &page))
}

/// Whether a list starts no watch cache. Events outnumber all other objects, and few clients read them (ADR 0202).
pub fn is_listed_from_store(request: &ResourceRequest) -> bool {
    let descriptor = &request.served.descriptor;
    descriptor.is("", "Event") || descriptor.is("events.k8s.io", "Event")
}

fn cache_of_list(request: &ResourceRequest) -> Option<Arc<Cache>> {
    if is_listed_from_store(request) {
        return request.objects.caches.running(&request.objects.prefix_of(&request.served));
    }
    Some(projection::cache_for(request))
}

/// The deletion of a collection has no pages, so it cannot read a large one from the store, and waits for a cache that fills.
fn consistent_wait(request: &ResourceRequest, cache: &Cache) -> Duration {
    let is_deletion = request.info.verb == Verb::DeleteCollection;
    if is_deletion && cache.decryption_error().is_none() { DELETION_CACHE_WAIT } else { CACHE_WAIT }
}

/// Only the keys below `prefix` are read, so another namespace's objects do not count.
fn is_too_large_to_scan(snapshot: &Snapshot, prefix: &str) -> bool {
    let from_prefix = snapshot.range(Arc::<str>::from(prefix)..);
    from_prefix.take_while(|(key, _)| key.starts_with(prefix)).nth(SCAN_KEYS_MAX).is_some()
}

/// Waits for a revision: whether the cache has it; if only the store has, it is `false`.
///
/// # Errors
/// 504: there is no such revision yet (upstream's cacher, `waitUntilFreshAndBlock`).
async fn wait_for_revision(request: &ResourceRequest, revision: i64) -> Result<bool, Status> {
    if projection::cache_for(request).wait(revision, FUTURE_WAIT).await {
        return Ok(true);
    }
    let now = request.objects.store.current_revision().await?;
    if revision > now { Err(too_large(revision, now)) } else { Ok(false) }
}

/// Reads a page from a snapshot of `cache`; of its objects only the candidates, if there are any.
fn from_snapshot(
    request: &ResourceRequest,
    cache: &Cache,
    (snapshot, candidates): (&Snapshot, Option<&[Arc<str>]>),
    &Page { filter, limit, start, revision }: &Page<'_>,
) -> Listed {
    let prefix = request.served.local_prefix(&request.info.namespace);
    let first = Arc::<str>::from(format!("{prefix}{start}"));
    let range: Box<dyn Iterator<Item = (&Arc<str>, &Arc<Entry>)>> = match candidates {
        Some(keys) => {
            let keys = &keys[keys.partition_point(|key| *key < first)..];
            Box::new(keys.iter().filter_map(|key| snapshot.get_key_value(key)))
        }
        None => Box::new(snapshot.range(first..)),
    };
    let mut matching = range.take_while(|(key, _)| key.starts_with(&prefix)).filter(|(key, entry)| filter(key, entry));

    let mut listed = Listed { entries: Vec::new(), revision, rest: String::new(), remaining: None };
    let mut last = None;
    let mut bytes = 0;
    for (key, entry) in matching.by_ref() {
        listed.entries.push(Arc::clone(entry));
        bytes += entry.size_bytes();
        if is_full(request, limit, listed.entries.len(), bytes) && can_end_page(key) {
            last = Some(Arc::clone(key));
            break;
        }
    }

    if let Some(last) = last {
        // With a selector upstream does not say how many remain.
        let remaining = if request.has_selector() { matching.take(1).count() } else { matching.count() };
        if remaining > 0 {
            if snapshot.len() > STORE_PAGE_KEYS && !selects_converted(request) {
                cache.keep_for_paging(snapshot, revision);
            }
            listed.rest = ContinueToken::after(revision, &last[prefix.len()..]).encode();
            listed.remaining = (!request.has_selector()).then_some(remaining);
        }
    }
    listed
}

/// The deletion of a collection has no further pages, and bounds its own memory.
fn is_full(request: &ResourceRequest, limit: usize, objects: usize, bytes: usize) -> bool {
    let is_paging = request.info.verb == Verb::List && limit <= PAGER_LIMIT;
    limit > 0 && (objects >= limit || (is_paging && bytes >= PAGE_BYTES_MAX))
}

/// The continue token holds the key. An earlier release may have stored a name that is too long for a URL.
fn can_end_page(key: &str) -> bool {
    key.len() <= 2 * NAME_BYTES_MAX
}

struct Page<'a> {
    filter: &'a Filter,
    limit: usize,
    start: &'a str,
    revision: i64,
}

/// Reads from the store itself: old revisions, further pages, and whenever the cache is behind.
async fn from_store(request: &ResourceRequest, page: Page<'_>) -> Result<Listed, Status> {
    let objects = &request.objects;
    let local = request.served.local_prefix(&request.info.namespace);
    let prefix = format!("{}{local}", objects.prefix_of(&request.served));
    let end = prefix_end(prefix.as_bytes());
    let mut start = format!("{prefix}{}", page.start).into_bytes();

    let mut listed = Listed { entries: Vec::new(), revision: page.revision, rest: String::new(), remaining: None };
    let keys =
        if page.limit == 0 || request.has_selector() { STORE_PAGE_KEYS } else { page.limit.min(STORE_PAGE_KEYS) };

    let cache = cache_of_list(request);
    let mut bytes = 0;
    let mut copied_bytes = 0;
    loop {
        let read = objects.store.list(&start, &end, keys as i64, listed.revision).await?;
        if listed.revision == 0 {
            listed.revision = read.revision;
        }

        let mut left = usize::try_from(read.count).unwrap_or(0);
        let mut candidates = entries_of(request, cache.as_deref(), &read.kvs)?;
        convert_for_selectors(request, &mut candidates).await?;
        for (key, entry) in candidates {
            left = left.saturating_sub(1);
            if !(page.filter)(&key, &entry) {
                continue;
            }
            if cache.as_ref().and_then(|cache| cache.get(&key)).is_none_or(|cached| cached.revision != entry.revision) {
                copied_bytes += entry.size_bytes();
                reserve_copies(request, copied_bytes)?;
            }

            bytes += entry.size_bytes();
            listed.entries.push(entry);
            if is_full(request, page.limit, listed.entries.len(), bytes) && can_end_page(&key) && left > 0 {
                listed.rest = ContinueToken::after(listed.revision, key.strip_prefix(&local).unwrap_or(&key)).encode();
                listed.remaining = (!request.has_selector()).then_some(left);
                return Ok(listed);
            }
        }

        match read.kvs.last() {
            Some(last) if read.more => {
                start = last.key.to_vec();
                start.push(0);
            }
            _ => return Ok(listed),
        }
    }
}

/// While a cache fills, each list would hold its own copy of the collection. A retry gains nothing where the cache cannot fill,
/// and the list may be that of the deletion which repairs it.
fn reserve_copies(request: &ResourceRequest, bytes: usize) -> Result<(), Status> {
    // This also starts the cache of Events, for the retry.
    if bytes > COPIES_BYTES_MAX && projection::cache_for(request).decryption_error().is_none() {
        let mib = COPIES_BYTES_MAX >> 20;
        let message =
            format!("over {mib} MiB of this list are not in the watch cache: retry, or list with limit={PAGER_LIMIT}");
        return Err(Status::too_many_requests(message, 1));
    }
    request.memory.reserve_copies(bytes)
}

/// Keys and entries of stored values.
fn entries_of(request: &ResourceRequest, cache: Option<&Cache>, kvs: &[Kv]) -> Result<Vec<Keyed>, Status> {
    let objects = &request.objects;
    let served = &request.served;
    let prefix = objects.prefix_of(served);

    let mut entries = Vec::with_capacity(kvs.len());
    for kv in kvs {
        let key = String::from_utf8_lossy(&kv.key);
        let Some(key) = key.strip_prefix(&prefix) else { continue };
        let entry = if projection::is_requested(request) {
            Arc::new(projection::decode(served, &kv.value, kv.mod_revision)?)
        } else {
            Objects::entry(served, cache, key, kv)?
        };
        entries.push((Arc::from(key), entry));
    }
    Ok(entries)
}

/// A resourceVersion as a revision; `None`: not given.
pub fn revision_of(version: &str) -> Result<Option<i64>, Status> {
    if version.is_empty() {
        return Ok(None);
    }

    let invalid = || {
        Status::bad_request(format!(
            "resourceVersion: Invalid value: {version:?}: strconv.ParseUint: parsing {version:?}: invalid syntax"
        ))
    };
    version.parse::<i64>().ok().filter(|revision| *revision >= 0).map(Some).ok_or_else(invalid)
}

/// 504 of a revision that is not there yet, in upstream's words.
pub fn too_large(wanted: i64, current: i64) -> Status {
    let status = Status::timeout(&format!("Too large resource version: {wanted}, current: {current}"), 1);
    status.with_cause(xebec_api::status::Cause {
        reason: "ResourceVersionTooLarge".into(),
        message: "Too large resource version".into(),
        field: String::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_namespace_keeps_no_other_from_being_read_from_the_store() {
        let entry = Arc::new(Entry::new(1, Default::default(), Default::default(), Default::default()));
        let mut snapshot = Snapshot::default();
        snapshot.insert("a/only".into(), Arc::clone(&entry));
        for number in 0..=SCAN_KEYS_MAX {
            snapshot.insert(format!("b/{number}").into(), Arc::clone(&entry));
        }

        assert_eq!(
            ["a/", "b/", "c/", ""].map(|prefix| is_too_large_to_scan(&snapshot, prefix)),
            [false, true, false, true]
        );
    }
}
