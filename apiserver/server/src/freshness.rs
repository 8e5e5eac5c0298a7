//! Makes admission see what was just written through any master.
//!
//! Admission reads watch caches, which lag the store. Every write to a resource that configures admission also puts one
//! key, in the same transaction. A request reads that key's revision, linearizably, and waits until the caches that it
//! uses have reached it. They nearly always have, so the cost is one point read, which concurrent requests share.
//!
//! A [`Speculation`] saves that read: it assumes the last revision that was read, and its transaction compares the key.

use crate::cache::Cache;
use crate::objects::Objects;
use crate::registry::ServedResource;
use crate::store::{Compare, Txn};
use bytes::Bytes;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OnceCell;
use xebec_api::Status;

const KEY: &str = "/xebec.io/admission-revision";
/// Time a request waits for a cache to fill or catch up.
const CACHE_WAIT: Duration = Duration::from_secs(15);

/// Whether a change of this resource is announced.
fn is_announced(served: &ServedResource) -> bool {
    let resource = &served.descriptor.resource;
    matches!(
        (resource.group.as_str(), resource.resource.as_str()),
        ("admissionregistration.k8s.io", _)
            | ("", "namespaces" | "limitranges" | "resourcequotas")
            | ("networking.k8s.io", "ingressclasses")
            | ("node.k8s.io", "runtimeclasses")
            | ("scheduling.k8s.io", "priorityclasses")
            | ("storage.k8s.io", "storageclasses")
    )
}

/// Adds the announcement to a transaction that writes an object of `served`, if admission depends on that resource.
pub fn announce_change(served: &ServedResource, txn: &mut Txn) {
    if is_announced(served) {
        txn.puts.push((KEY.to_owned(), Bytes::new()));
    }
}

/// An attempt to write that counts only if it commits, and so must have no other effect. It ends when this is dropped.
pub struct Speculation<'a> {
    freshness: &'a Freshness,
    /// Proves the assumed revision, if one is assumed.
    pub check: Option<Compare>,
}

impl Drop for Speculation<'_> {
    fn drop(&mut self) {
        *self.freshness.speculative.lock() = None;
    }
}

/// The revision of the last announced change before one request; read once, when first needed.
#[derive(Default)]
pub struct Freshness {
    read: OnceCell<i64>,
    /// The revision during a [`Speculation`].
    speculative: Mutex<Option<i64>>,
}

impl Freshness {
    /// Reads the revision.
    pub async fn revision(&self, objects: &Objects) -> Result<i64, Status> {
        if let Some(revision) = *self.speculative.lock() {
            return Ok(revision);
        }

        let read = async || {
            let revision = objects.admission_reads.get(KEY).await?.map(|kv| kv.mod_revision);
            objects.last_announcement.record(revision);
            Ok(revision.unwrap_or(1))
        };
        self.read.get_or_try_init(read).await.copied()
    }

    /// Begins a speculative write of an object of `served`.
    pub async fn speculate(&self, objects: &Objects, served: &ServedResource) -> Result<Speculation<'_>, Status> {
        let may_assume = !self.read.initialized() && !is_announced(served);
        let assumed = if may_assume { objects.last_announcement.if_quiet() } else { None };
        let revision = match assumed {
            Some(revision) => revision,
            None => self.revision(objects).await?,
        };

        *self.speculative.lock() = Some(revision);
        let check = assumed.map(|mod_revision| Compare::Unchanged { key: KEY.to_owned(), mod_revision });
        Ok(Speculation { freshness: self, check })
    }

    /// Fails a speculative attempt, which is then repeated in earnest. Webhooks and policies see only whole objects, and once.
    pub fn reject_speculation(&self) -> Result<(), Status> {
        match *self.speculative.lock() {
            Some(_) => Err(Status::internal_error("a webhook or a policy matches a speculative write")),
            None => Ok(()),
        }
    }

    /// The cache of a resource, once it is as fresh as admission needs it.
    ///
    /// # Errors
    /// 503 if it does not catch up in time.
    pub async fn cache(&self, objects: &Objects, served: &Arc<ServedResource>) -> Result<Arc<Cache>, Status> {
        let cache = objects.cache(served);
        let revision = guaranteed_revision(served, &cache, self.revision(objects).await?);
        if cache.wait(revision.unwrap_or(1), CACHE_WAIT).await {
            return Ok(cache);
        }

        let why = format!("the watch cache of {} is not ready for admission", served.descriptor.resource);
        Err(Status::service_unavailable(why).with_retry_after_seconds(1))
    }
}

/// The revision from which `cache` has every change made before the request; `None` if there is none that it could be
/// waited for: changes of the resource are not announced, or the store cannot report a watch's progress.
pub fn guaranteed_revision(served: &ServedResource, cache: &Cache, announced: i64) -> Option<i64> {
    (is_announced(served) && cache.is_exact()).then_some(announced)
}
