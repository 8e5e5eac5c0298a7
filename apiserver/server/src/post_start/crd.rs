//! The CRD controller: accepts names, establishes CRDs, and deletes a CRD's objects before the CRD itself. Every master runs
//! it; a decision commits only if no CRD has changed since it was made.
//!
//! A CRD is pending until its names conflict with no other in its group, then established, and terminating once it has
//! a deletion timestamp (apiextensions-apiserver's naming, establishing and finalizer controllers). Each terminating
//! CRD has a task that deletes its objects and waits for their finalizers. The CRD's own finalizer is removed only by a
//! transaction that finds no object left. A CRD that shares its key prefix with a built-in resource must delete no
//! objects. An undo may cancel the deletion, so each object's transaction compares the CRD.

use crate::cache::Snapshot;
use crate::http::Metrics;
use crate::objects::{Objects, Stored};
use crate::registry::ServedResource;
use crate::storage::{Cause, Pipeline, commit, delete_object};
use crate::store::{Compare, Txn, own_author};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use xebec_api::deletion_cause::REASON_CHANGED;
use xebec_api::{Status, meta};
use xebec_apiserver_core::RequestContext;
use xebec_apiserver_core::custom::{CLEANUP, is_true, naming};
use xebec_apiserver_core::patch::apply::{Writer, track_update};
use xebec_apiserver_core::request::{DeleteOptions, Verb};

/// Pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Time to wait for the cache before asking again.
const FILL_WAIT: Duration = Duration::from_secs(5);
/// CRD statuses written in one transaction; etcd allows 128 operations.
const SETTLED_MAX: usize = 50;
/// Interval at which a terminating CRD's objects are listed again without an event: another master may have created one before
/// it saw the deletion.
const RELIST_INTERVAL: Duration = Duration::from_secs(5);

/// Reconciles all CRDs, for ever.
pub async fn run_crd_controller(pipeline: Arc<Pipeline>, metrics: Arc<Metrics>) {
    let objects = &pipeline.objects;
    let cache = objects.cache(objects.definitions());
    while !cache.wait(1, FILL_WAIT).await {}

    let mut finalizers = Finalizers::default();
    let mut names = CrdNames::default();
    loop {
        let (snapshot, revision, mut cursor) = cache.snapshot_and_cursor();
        for gone in names.follow(objects, &snapshot) {
            if let Some(prefix) = prefix_of_objects(objects, &gone) {
                objects.caches.end(&prefix, revision).await;
            }
        }

        // Rebuilding the registry ends the watches of CRDs that have changed.
        let defined = objects.crd_registry();
        metrics.retain_resources(|labels| {
            let built_in = objects.registry.find(&labels.group, &labels.version, &labels.resource);
            built_in.or_else(|| defined.find(&labels.group, &labels.version, &labels.resource)).is_some()
        });
        finalizers.follow(&pipeline, &names);

        match settle(&pipeline, &snapshot, &names, revision).await {
            // The next change, perhaps the one just made, says when to look again.
            Ok(()) => {
                if cursor.next().await.is_err() {
                    tracing::debug!("the CRD controller's watch fell behind");
                }
            }
            Err(status) => {
                tracing::warn!(code = status.code, message = status.message, "failed to update CRD statuses; retrying");
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// The key prefix of a CRD's objects: `/registry/example.com/widgets/` for `widgets.example.com`. `None` if that is the prefix
/// of a built-in resource (apiextensions-apiserver `pkg/apiserver/helpers.go`, `OverlappingBuiltInResources`).
fn prefix_of_objects(objects: &Objects, definition: &str) -> Option<String> {
    let (plural, group) = definition.split_once('.').unwrap_or((definition, ""));
    let prefix = objects.path(&format!("{group}/{plural}/"));
    let is_built_in = objects.registry.all().any(|served| objects.prefix_of(served) == prefix);
    (!is_built_in).then_some(prefix)
}

/// The CRDs by name, with their revisions, without their schemas and managed fields.
#[derive(Default)]
struct CrdNames(BTreeMap<Arc<str>, (i64, Value)>);

impl CrdNames {
    /// Applies a new snapshot; returns the names of deleted CRDs.
    fn follow(&mut self, objects: &Objects, snapshot: &Snapshot) -> Vec<Arc<str>> {
        let gone: Vec<Arc<str>> = self.0.keys().filter(|name| !snapshot.contains_key(*name)).cloned().collect();
        self.0.retain(|name, _| snapshot.contains_key(name));

        for (name, entry) in snapshot {
            if self.0.get(name).is_none_or(|(revision, _)| *revision != entry.revision) {
                let mut definition = objects.definitions().read(entry);
                meta::remove(&mut definition, &["spec", "versions"]);
                meta::remove(&mut definition, &["metadata", "managedFields"]);
                self.0.insert(Arc::clone(name), (entry.revision, definition));
            }
        }
        gone
    }
}

/// Writes accepted names and conditions in one transaction, which commits only if no CRD has changed since `revision`.
async fn settle(pipeline: &Pipeline, snapshot: &Snapshot, names: &CrdNames, revision: i64) -> Result<(), Status> {
    let objects = &pipeline.objects;
    let definitions = objects.definitions();
    let all: Vec<Value> = names.0.values().map(|(_, definition)| definition.clone()).collect();
    let ctx = context(pipeline, definitions);
    let changed = naming::settle(&all, &ctx.now_text());
    if changed.is_empty() {
        return Ok(());
    }

    let checks = vec![Compare::Quiet { prefix: objects.prefix_of(definitions), revision }];
    let mut txn = Txn { checks, author: Some(own_author("update", "status")), ..Txn::default() };
    for settled in changed.into_iter().take(SETTLED_MAX) {
        let name = meta::name(&settled);
        let Some(entry) = snapshot.get(name) else { continue };
        let old = definitions.read(entry);
        let mut new = old.clone();
        new["status"] = settled["status"].clone();

        let writer = Writer { manager: &ctx.field_manager, subresource: "status" };
        track_update(&definitions.descriptor, &mut new, Some(&old), writer, &ctx);

        let key = objects.key(definitions, "", name);
        txn.checks.push(Compare::Unchanged { key: key.clone(), mod_revision: entry.revision });
        txn.puts.push((key, definitions.encode(&new)?));
        tracing::debug!(name, established = is_true(&new, "Established"), "updating a CRD's status");
    }

    // If a compare fails, a CRD has changed, and the watch triggers the next round.
    commit::commit(objects, txn, None).await.map(drop)
}

fn context(pipeline: &Pipeline, served: &Arc<ServedResource>) -> RequestContext {
    pipeline.own_request(served, Verb::Update, "", "").ctx
}

/// The finalizer tasks of terminating CRDs, by UID and generation. An undo raises that, so the task of a deletion that it has
/// cancelled never stands in for the next one's.
#[derive(Default)]
struct Finalizers {
    tasks: JoinSet<()>,
    in_flight: BTreeMap<(String, i64), tokio::task::AbortHandle>,
}

impl Finalizers {
    fn follow(&mut self, pipeline: &Arc<Pipeline>, names: &CrdNames) {
        while self.tasks.try_join_next().is_some() {}
        self.in_flight.retain(|_, task| !task.is_finished());

        for (name, (_, definition)) in &names.0 {
            let deletion = (meta::uid(definition).to_owned(), meta::generation(definition));
            if !awaits_cleanup(definition) || self.in_flight.contains_key(&deletion) {
                continue;
            }
            let task = self.tasks.spawn(finalize(Arc::clone(pipeline), name.to_string(), deletion.0.clone()));
            self.in_flight.insert(deletion, task);
        }
    }
}

fn awaits_cleanup(definition: &Value) -> bool {
    meta::deletion_timestamp(definition).is_some() && meta::finalizers(definition).contains(&CLEANUP)
}

/// Deletes a CRD's objects, then removes its finalizer.
async fn finalize(pipeline: Arc<Pipeline>, name: String, uid: String) {
    let objects = &pipeline.objects;
    loop {
        match try_finalize(&pipeline, &name, &uid).await {
            Ok(true) => return,
            // Objects with finalizers of their own are still there: their cache tells when they change.
            Ok(false) => {
                if let Some(stored) = objects.crd_registry().stored(&name) {
                    let (_, _, mut cursor) = objects.cache(stored).snapshot_and_cursor();
                    let change = tokio::time::timeout(RELIST_INTERVAL, cursor.next()).await;
                    tracing::trace!(name, changed = change.is_ok(), "CRD is waiting for its objects' finalizers");
                } else {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
            Err(status) => {
                tracing::warn!(
                    name,
                    code = status.code,
                    message = status.message,
                    "failed to finalize a CRD; retrying"
                );
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// One attempt; `true` once the finalizer is gone.
async fn try_finalize(pipeline: &Pipeline, name: &str, uid: &str) -> Result<bool, Status> {
    let objects = &pipeline.objects;
    let prefix = prefix_of_objects(objects, name);
    let registry = objects.crd_registry();
    let served = if prefix.is_some() { registry.stored(name) } else { None };
    let definitions = objects.definitions();

    let mut next = served.map(|served| objects.prefix_of(served));
    let stored = loop {
        // Listed before the CRD is read: if that still has its UID, none of these belongs to a later CRD of the same name.
        let mut page = Vec::new();
        if let (Some(served), Some(start)) = (served, next.take()) {
            (page, next) = objects.page(served, &start).await?;
        }

        let Some(stored) = objects.get(definitions, "", name).await? else { return Ok(true) };
        if meta::uid(&stored.object) != uid || !awaits_cleanup(&stored.object) {
            return Ok(true);
        }

        let cause = Cause::Container(Compare::Unchanged { key: stored.key.clone(), mod_revision: stored.revision });
        if let Some(served) = served {
            delete_listed(pipeline, served, &page, &cause).await?;
        }
        if next.is_none() {
            break stored;
        }
    };

    let mut new = stored.object.clone();
    let mut finalizers: Vec<String> = meta::finalizers(&new).into_iter().map(str::to_owned).collect();
    finalizers.retain(|finalizer| finalizer != CLEANUP);
    meta::set_finalizers(&mut new, &finalizers);

    let mut txn = Txn {
        checks: vec![Compare::Unchanged { key: stored.key.clone(), mod_revision: stored.revision }],
        author: Some(own_author("update", "")),
        ..Txn::default()
    };
    // The finalizer is removed only if no object is left.
    if let Some(prefix) = prefix {
        txn.checks.push(Compare::Quiet { prefix, revision: 0 });
    }
    if finalizers.is_empty() {
        txn.deletes.push(stored.key);
    } else {
        txn.puts.push((stored.key, definitions.encode(&new)?));
    }
    Ok(matches!(commit::commit(objects, txn, None).await?, commit::Commit::Done(_)))
}

/// Deletes these objects, and no later one that has the name of one of them.
async fn delete_listed(
    pipeline: &Pipeline,
    served: &Arc<ServedResource>,
    listed: &[Stored],
    cause: &Cause,
) -> Result<(), Status> {
    for Stored { object, .. } in listed {
        let request = pipeline.own_request(served, Verb::Delete, meta::namespace(object), meta::name(object));
        let options = DeleteOptions { uid: Some(meta::uid(object).to_owned()), ..DeleteOptions::default() };
        match delete_object(pipeline, &request, meta::name(object), &options, cause).await {
            Ok(_) => {}
            // Another master was faster.
            Err(status) if matches!(status.code, 404 | 409) && status.reason != REASON_CHANGED => {}
            Err(status) => return Err(status),
        }
    }
    Ok(())
}
