//! `GET /xebec.io/v1/selfcheck`: what only this server knows of its work, as evidence for `xebec status` (ADR 195).
//!
//! It starts no watch cache, since that would hold a resource in memory which no client reads here. Instead each request reads a
//! few objects of every resource from the store, and the next request goes on behind them. It stays at one that cannot be read.

use crate::Flags;
use crate::app::App;
use crate::audit::InheritedLogs;
use crate::egress::Failures;
use crate::http::{Reply, json_reply};
use crate::objects::Objects;
use crate::post_start::incomplete_control_loop_roles;
use crate::registry::ServedResource;
use crate::store::{StoreError, prefix_end};
use futures::{StreamExt as _, TryStreamExt as _, future::join_all, stream};
use http::StatusCode;
use parking_lot::Mutex;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use xebec_api::Status;

/// The path, as RBAC's `nonResourceURLs` name it.
pub const PATH: &str = "/xebec.io/v1/selfcheck";
/// Objects of one resource that a request reads, and resources that it reads at once. Together they bound its memory.
const SAMPLE_KEYS: i64 = 4;
const READS_MAX: usize = 16;
/// Time for a cache to reach the store's revision, as a consistent list gives it. A slow store gets more.
const CACHE_WAIT_MIN: Duration = Duration::from_secs(3);

/// By prefix.
type Resources = BTreeMap<String, Arc<ServedResource>>;

pub struct SelfCheck {
    inherited_logs: Option<InheritedLogs>,
    /// By prefix, the key at which the next sample begins, unless that is the first.
    cursors: Mutex<BTreeMap<String, Vec<u8>>>,
}

impl SelfCheck {
    pub fn new(flags: &Flags) -> Self {
        Self { inherited_logs: InheritedLogs::of(&flags.audit), cursors: Mutex::default() }
    }

    pub async fn serve(&self, app: &App) -> Result<Reply, Status> {
        let objects = &app.objects;
        let resources = objects.stored_resources();
        self.cursors.lock().retain(|prefix, _| resources.contains_key(prefix));

        let (stale_caches, unreadable, kubelets, incomplete_roles) = tokio::join!(
            stale_caches(objects, &resources),
            self.unreadable(objects, &resources),
            app.egress.check_kubelets(),
            incomplete_control_loop_roles(objects),
        );

        let old_audit_logs = match self.inherited_logs.clone() {
            Some(logs) => logs.overdue().await.map(|path| path.display().to_string()),
            None => None,
        };

        let now = jiff::Timestamp::now();
        let document = json!({
            "staleCaches": stale_caches?,
            "unfilledCaches": unfilled_caches(objects, &resources),
            "unreadable": unreadable?,
            "kubelets": kubelets?,
            "space": app.pipeline.space.ledger().report(),
            "oldAuditLogs": old_audit_logs,
            "journal": app.journal.as_ref().map(|journal| journal.self_check()),
            "deniedWrites": app.denied_writes.lasting(now),
            "incompleteRoles": incomplete_roles?,
            "failingConversions": failing_conversions(app, &resources, now),
            "failingWebhooks": app.pipeline.admission.failing_webhooks(now),
            "expiringNodes": app.authenticator.expiring_nodes.current(now.as_second()),
            "revokedNodes": app.authenticator.revoked_nodes.current(now.as_second()),
        });
        Ok(json_reply(StatusCode::OK, &document))
    }

    /// By resource, why one of its objects cannot be read.
    async fn unreadable(&self, objects: &Objects, all: &Resources) -> Result<BTreeMap<String, String>, StoreError> {
        let mut reads = Vec::new();
        for (prefix, served) in all {
            reads.push(async move {
                let of_cache = objects.caches.running(prefix).and_then(|cache| cache.decryption_error());
                let error = of_cache.or(self.read_sample(objects, prefix, served).await?);
                Ok::<_, StoreError>(error.map(|error| (served.descriptor.resource.to_string(), error)))
            });
        }

        let errors: Vec<_> = stream::iter(reads).buffer_unordered(READS_MAX).try_collect().await?;
        Ok(errors.into_iter().flatten().collect())
    }

    /// Returns why one of the next objects cannot be decrypted or decoded.
    async fn read_sample(
        &self,
        objects: &Objects,
        prefix: &str,
        served: &ServedResource,
    ) -> Result<Option<String>, StoreError> {
        let start = self.cursors.lock().get(prefix).cloned().unwrap_or_else(|| prefix.into());
        let page = match objects.store.list(&start, &prefix_end(prefix.as_bytes()), SAMPLE_KEYS, 0).await {
            Err(StoreError::Encryption(error)) => return Ok(Some(error)),
            page => page?,
        };

        for kv in &page.kvs {
            // The decoder's own error may quote the object, and this path needs no permission to read that.
            let key = String::from_utf8_lossy(&kv.key);
            if Objects::entry(served, None, &key, kv).is_err() {
                return Ok(Some(format!("failed to decode {key}")));
            }
        }

        match page.kvs.last() {
            Some(last) if page.more => self.cursors.lock().insert(prefix.to_owned(), [&last.key[..], &[0]].concat()),
            _ => self.cursors.lock().remove(prefix),
        };
        Ok(None)
    }
}

/// By the name of the CRD.
fn failing_conversions(app: &App, resources: &Resources, now: jiff::Timestamp) -> BTreeMap<String, Failures> {
    let failing = |served: &Arc<ServedResource>| {
        let failures = app.converter.failures(served.conversion_webhook()?, now)?;
        Some((served.descriptor.resource.to_string(), failures))
    };
    resources.values().filter_map(failing).collect()
}

/// By resource, why its cache keeps failing to fill. Its watches are refused meanwhile.
fn unfilled_caches(objects: &Objects, resources: &Resources) -> BTreeMap<String, String> {
    let unfilled = |(prefix, served): (&String, &Arc<ServedResource>)| {
        let error = objects.caches.running(prefix)?.fill_error()?;
        Some((served.descriptor.resource.to_string(), error))
    };
    resources.iter().filter_map(unfilled).collect()
}

/// The resources whose cache does not reach the store's revision. One that is still filling serves no client.
async fn stale_caches(objects: &Objects, resources: &Resources) -> Result<Vec<String>, StoreError> {
    let revision = objects.store.current_revision().await?;
    let limit = CACHE_WAIT_MIN.max(objects.store.timeouts.silence());

    let mut waits = Vec::new();
    for (prefix, served) in resources {
        if let Some(cache) = objects.caches.running(prefix)
            && cache.is_exact()
            && cache.has_reached(1)
        {
            waits.push(
                async move { (!cache.wait(revision, limit).await).then(|| served.descriptor.resource.to_string()) },
            );
        }
    }
    Ok(join_all(waits).await.into_iter().flatten().collect())
}
