//! /openapi/v2 and /openapi/v3. Documents are made when asked for, since clients keep them and memory is dear.

use super::GIT_VERSION;
use crate::app::App;
use crate::cache::{Entry, Snapshot};
use crate::http::{Reply, compressed, json_reply};
use bytes::Bytes;
use http::header::{ACCEPT, CACHE_CONTROL, ETAG, IF_NONE_MATCH};
use http::{HeaderMap, HeaderValue, StatusCode};
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use std::sync::Arc;
use xebec_api::Status;
use xebec_apiserver_core::openapi;

/// What a client may keep a document for: its URL names its hash.
const IMMUTABLE: &str = "public, immutable, max-age=31536000";

/// `/openapi/v2`, in JSON only.
pub async fn v2(app: &App, headers: &HeaderMap) -> Result<Reply, Status> {
    accepts_json(headers)?;
    let defined = Defined::now(app).await;
    document(headers, &defined.hash("v2"), move || Some(openapi::v2_document(&defined.objects("v2")))).await
}

/// `/openapi/v3`.
pub async fn v3_index(app: &App) -> Reply {
    let defined = Defined::now(app).await;
    let crd_registry = app.objects.crd_registry();
    let paths = openapi::v3_paths(crd_registry.all().map(|served| served.descriptor.gvk.group_version()));
    let paths: Vec<(String, String)> = paths.into_iter().map(|path| (defined.hash(&path), path)).collect();
    let index = openapi::v3_index(paths.iter().map(|(hash, path)| (path.as_str(), hash.as_str())));
    json_reply(StatusCode::OK, &index)
}

/// `/openapi/v3/{path}`.
pub async fn v3(app: &App, headers: &HeaderMap, path: &str) -> Result<Reply, Status> {
    accepts_json(headers)?;
    let defined = Defined::now(app).await;
    let (wanted, hash) = (path.to_owned(), defined.hash(path));
    document(headers, &hash, move || openapi::v3_document(&wanted, &defined.objects(&wanted))).await
}

/// The definitions at one time, by name.
struct Defined(Snapshot);

impl Defined {
    async fn now(app: &App) -> Self {
        // Waits until the cache is as new as the store.
        app.objects.current_crd_registry().await;
        Self(app.objects.cache(app.objects.definitions()).snapshot().0)
    }

    /// Those that are in a document: in `v2` all, in `apis/example.com/v1` those of the group.
    fn of(&self, path: &str) -> impl Iterator<Item = (&Arc<str>, &Arc<Entry>)> {
        let group = path.split('/').nth(1).map(str::to_owned);
        let is_in = move |name: &str| match &group {
            Some(group) => name.split_once('.').is_some_and(|(_, own)| own == group),
            None => true,
        };
        self.0.iter().filter(move |(name, _)| is_in(name))
    }

    fn objects(&self, path: &str) -> Vec<Value> {
        self.of(path).map(|(_, entry)| entry.value()).collect()
    }

    /// Documents change with the program and with the definitions that are in them.
    fn hash(&self, path: &str) -> String {
        let mut digest = Sha256::new_with_prefix(format!("{GIT_VERSION} {} {path}", env!("CARGO_PKG_VERSION")));
        for (name, entry) in self.of(path) {
            digest.update(format!(" {name} {}", entry.revision));
        }
        digest.finalize().iter().take(16).map(|byte| format!("{byte:02X}")).collect()
    }
}

async fn document(
    headers: &HeaderMap,
    hash: &str,
    make: impl FnOnce() -> Option<Value> + Send + 'static,
) -> Result<Reply, Status> {
    let tag = format!("\"{hash}\"");
    if headers.get(IF_NONE_MATCH).is_some_and(|known| known.as_bytes() == tag.as_bytes()) {
        let mut reply = json_reply(StatusCode::NOT_MODIFIED, &Value::Null);
        *reply.body_mut() = crate::http::empty_body();
        return Ok(reply);
    }
    let made = tokio::task::spawn_blocking(move || make().map(|value| Bytes::from(value.to_string()))).await;
    let bytes = made.map_err(|error| Status::internal_error(&error.to_string()))?.ok_or_else(Status::path_not_found)?;
    let mut reply = compressed(headers, "application/json", bytes);
    reply.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static(IMMUTABLE));
    if let Ok(tag) = HeaderValue::from_str(&tag) {
        reply.headers_mut().insert(ETAG, tag);
    }
    Ok(reply)
}

fn accepts_json(headers: &HeaderMap) -> Result<(), Status> {
    let accept = headers.get(ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    if accept.is_empty() || accept.contains("json") || accept.contains("*/*") {
        return Ok(());
    }
    Err(Status::not_acceptable(&["application/json"]))
}
