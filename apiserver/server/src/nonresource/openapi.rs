//! `/openapi/v2` and `/openapi/v3`. Documents are built on request and kept only briefly: they are megabytes, and clients cache them.

use crate::aggregation::Aggregator;
use crate::cache::{Entry, Snapshot};
use crate::http::{Reply, bytes_reply, chunked_reply, json_reply};
use crate::objects::Objects;
use bytes::Bytes;
use http::header::{ACCEPT, CACHE_CONTROL, ETAG, IF_NONE_MATCH, VARY};
use http::{HeaderMap, HeaderValue, StatusCode};
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use xebec_api::{Release, Status};
use xebec_apiserver_core::aggregation::openapi::merge_v2;
use xebec_apiserver_core::openapi;
use xebec_apiserver_core::openapi::document::{v2_document, v3_document, v3_paths};

/// The `Cache-Control` of a document whose URL has its hash.
const IMMUTABLE: &str = "public, immutable, max-age=31536000";
const JSON: &str = "application/json";
const PROTOBUF: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";
/// What client-go asks for. It is no valid media type, so the response names [`PROTOBUF`].
const PROTOBUF_DEPRECATED: &str = "application/com.github.proto-openapi.spec.v2@v1.0+protobuf";
/// Time for which the last document is kept.
const KEPT: Duration = Duration::from_secs(20);

/// The last document that was built, and its ETag. Locked while one is built, which takes tens of megabytes.
#[derive(Default)]
pub struct LastDocument(Arc<Mutex<Option<(String, Bytes)>>>);

/// `/openapi/v2`, in JSON or protobuf.
pub async fn v2(
    objects: &Objects,
    aggregator: &Aggregator,
    last: &LastDocument,
    headers: &HeaderMap,
) -> Result<Reply, Status> {
    let media = negotiate(headers, &[JSON, PROTOBUF_DEPRECATED, PROTOBUF])?;
    let media = if media == JSON { JSON } else { PROTOBUF };

    let crds = Crds::now(objects).await;
    let shares: Vec<Bytes> =
        aggregator.backends().await?.values().filter_map(|one| one.observed().openapi_v2).collect();
    let mut digest = Sha256::new_with_prefix(crds.hash("v2") + media);
    for share in &shares {
        digest.update(share);
    }

    let build = move || {
        let mut document = v2_document(crds.release, &crds.objects("v2"));
        for share in shares.iter().filter_map(|share| serde_json::from_slice(share).ok()) {
            merge_v2(&mut document, share);
        }
        Some(if media == JSON { document.to_string().into() } else { openapi::v2_protobuf(&document).into() })
    };
    document(last, headers, media, &hex(digest), build).await
}

/// `/openapi/v3`.
pub async fn v3_index(objects: &Objects, aggregator: &Aggregator) -> Result<Reply, Status> {
    let crds = Crds::now(objects).await;
    let paths =
        v3_paths(crds.release, objects.crd_registry().all().map(|served| served.descriptor.gvk.group_version()));
    let mut hashes: BTreeMap<String, String> = paths.into_iter().map(|path| (path.clone(), crds.hash(&path))).collect();

    for (served, backend) in aggregator.backends().await?.iter() {
        match backend.observed().openapi_v3_hash {
            Some(hash) => hashes.insert(format!("apis/{served}"), hash),
            None => hashes.remove(&format!("apis/{served}")),
        };
    }

    let index = openapi::v3_index(hashes.iter().map(|(path, hash)| (path.as_str(), hash.as_str())));
    Ok(json_reply(StatusCode::OK, &index))
}

/// `/openapi/v3/{path}` of a group version that this server serves itself.
pub async fn v3(
    objects: &Objects,
    last: &LastDocument,
    headers: &HeaderMap,
    path: &str,
    query: &str,
) -> Result<Reply, Status> {
    negotiate(headers, &[JSON])?;
    let crds = Crds::now(objects).await;
    let wanted = path.to_owned();
    let hash = crds.hash(path);
    let build = move || Some(v3_document(crds.release, &wanted, &crds.objects(&wanted))?.to_string().into());
    let mut reply = document(last, headers, JSON, &hash, build).await?;

    if query.split('&').any(|pair| pair.strip_prefix("hash=") == Some(&hash)) {
        reply.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static(IMMUTABLE));
    }
    Ok(reply)
}

/// What documents are made of: the CRDs at one revision, by name, and the cluster's release.
struct Crds {
    snapshot: Snapshot,
    release: Release,
}

impl Crds {
    async fn now(objects: &Objects) -> Self {
        // Waits until the cache has caught up with the store.
        objects.current_crd_registry().await;
        let snapshot = objects.cache(objects.definitions()).snapshot().0;
        Self { snapshot, release: objects.registry.features().release }
    }

    /// Those that are in a document: in `v2` all, in `apis/example.com/v1` those of the group.
    fn of(&self, path: &str) -> impl Iterator<Item = (&Arc<str>, &Arc<Entry>)> {
        let group = path.split('/').nth(1).map(str::to_owned);
        let is_in = move |name: &str| match &group {
            Some(group) => name.split_once('.').is_some_and(|(_, own)| own == group),
            None => true,
        };
        self.snapshot.iter().filter(move |(name, _)| is_in(name))
    }

    fn objects(&self, path: &str) -> Vec<Value> {
        self.of(path).map(|(_, entry)| entry.value()).collect()
    }

    /// Changes with the program, the release and the CRDs that are in the document.
    fn hash(&self, path: &str) -> String {
        let mut digest =
            Sha256::new_with_prefix(format!("{} {} {path}", self.release.git_version(), env!("CARGO_PKG_VERSION")));
        for (name, entry) in self.of(path) {
            digest.update(format!(" {name} {}", entry.revision));
        }
        hex(digest)
    }
}

fn hex(digest: Sha256) -> String {
    digest.finalize().iter().take(16).map(|byte| format!("{byte:02X}")).collect()
}

async fn document(
    last: &LastDocument,
    headers: &HeaderMap,
    media: &str,
    hash: &str,
    build: impl FnOnce() -> Option<Bytes> + Send + 'static,
) -> Result<Reply, Status> {
    let tag = format!("\"{hash}\"");
    let mut reply = if headers.get(IF_NONE_MATCH).is_some_and(|known| known.as_bytes() == tag.as_bytes()) {
        bytes_reply(StatusCode::NOT_MODIFIED, media, Bytes::new())
    } else {
        chunked_reply(headers, media, std::iter::once(last.get_or_build(&tag, build).await?))
    };

    reply.headers_mut().append(VARY, HeaderValue::from_static("Accept"));
    if let Ok(etag) = HeaderValue::from_str(&tag) {
        reply.headers_mut().insert(ETAG, etag);
    }
    Ok(reply)
}

impl LastDocument {
    async fn get_or_build(
        &self,
        tag: &str,
        build: impl FnOnce() -> Option<Bytes> + Send + 'static,
    ) -> Result<Bytes, Status> {
        let mut last = Arc::clone(&self.0).lock_owned().await;
        if let Some((_, bytes)) = last.as_ref().filter(|(known, _)| known == tag) {
            return Ok(bytes.clone());
        }

        let slot = Arc::clone(&self.0);
        let tag = tag.to_owned();
        // The lock moves along, so that it is held even if the client goes away.
        let built = tokio::task::spawn_blocking(move || {
            let bytes = build()?;
            *last = Some((tag.clone(), bytes.clone()));
            tokio::spawn(async move {
                tokio::time::sleep(KEPT).await;
                slot.lock().await.take_if(|(known, _)| *known == tag);
            });
            Some(bytes)
        });
        built.await.map_err(|error| Status::internal_error(&error.to_string()))?.ok_or_else(Status::path_not_found)
    }
}

/// The first media type of the Accept header that is offered; a wildcard means the first offer.
fn negotiate(headers: &HeaderMap, offered: &[&'static str]) -> Result<&'static str, Status> {
    let accept = headers.get(ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let choose = |clause: &str| match clause.split(';').next().unwrap_or_default().trim() {
        "" | "*/*" | "application/*" => offered.first().copied(),
        name => offered.iter().copied().find(|offer| *offer == name),
    };
    accept.split(',').find_map(choose).ok_or_else(|| Status::not_acceptable(offered))
}
