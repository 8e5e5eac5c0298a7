//! Carries out StorageVersionMigrations (KEP-4192): it writes each object of a resource again that is stored in an earlier
//! version, or under an old encryption key.
//!
//! A migration is `Running`, and then `Succeeded` or `Failed` for good. An error that may pass, such as that of a conversion
//! webhook which is down, is shown in `Running`, and the migration begins again after the others have had their turn. Every API
//! server runs each migration. That is safe, because only stale objects are written, each by compare-and-set, and a server reports
//! success only after it has seen every object itself.
//!
//! A CRD shows its migration as `StorageMigrating`. If it has not changed meanwhile, a success leaves it one stored version.

use crate::registry::ServedResource;
use crate::storage::{ObjectUpdater, Pipeline, update_object, update_status};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use xebec_api::{Status, meta, time};
use xebec_apiserver_core::custom;
use xebec_apiserver_core::request::{Verb, WriteOptions};
use xebec_apiserver_core::subresource::set_condition;

const GROUP: &str = "storagemigration.k8s.io";
const RESOURCE: &str = "storageversionmigrations";
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// Time after a migration's creation in which its resource may still appear.
const RESOURCE_WAIT: jiff::SignedDuration = jiff::SignedDuration::from_mins(1);

/// Runs for ever, and rests while the feature is off.
pub async fn migrate_storage_versions(pipeline: Arc<Pipeline>) {
    let objects = &pipeline.objects;
    let registry = &objects.registry;
    let served = registry.preferred(GROUP, RESOURCE).expect("migrations are built in");
    let mut releases = registry.changes();

    loop {
        if !registry.features().is_on("StorageVersionMigrator") {
            releases.changed().await.expect("the registry lives as long as the server");
            continue;
        }

        let cache = objects.cache(served);
        if !cache.wait(1, RETRY_PAUSE).await {
            continue;
        }

        let (snapshot, _, mut events) = cache.snapshot_and_cursor();
        let mut is_done = true;
        for migration in snapshot.values().map(|entry| served.read(entry)).filter(|migration| !has_ended(migration)) {
            if let Err(status) = run(&pipeline, &migration).await {
                tracing::warn!(name = meta::name(&migration), error = status.message, "a storage migration is retried");
                is_done = false;
            }
        }

        if is_done { events.changed().await } else { tokio::time::sleep(RETRY_PAUSE).await }
    }
}

fn has_ended(migration: &Value) -> bool {
    let mut conditions = meta::list_at(migration, &["status", "conditions"]).iter();
    conditions.any(|one| (one["type"] == "Succeeded" || one["type"] == "Failed") && one["status"] == "True")
}

async fn run(pipeline: &Pipeline, migration: &Value) -> Result<(), Status> {
    let objects = &pipeline.objects;
    let [group, plural] = ["group", "resource"].map(|field| meta::str_at(migration, &["spec", "resource", field]));
    // Before the resource is looked up, so that an unchanged CRD proves which version was written.
    let crd = objects.get(objects.definitions(), "", &format!("{plural}.{group}")).await?.map(|stored| stored.object);
    let crds = objects.current_crd_registry().await;
    let served = objects.registry.preferred(group, plural).or_else(|| crds.stored(&format!("{plural}.{group}")));

    let Some(served) = served.filter(|served| served.is_stored()) else {
        let message = format!("there is no stored resource {plural:?} in the group {group:?}");
        let created = meta::creation_timestamp(migration).and_then(|text| text.parse::<jiff::Timestamp>().ok());
        if created.is_some_and(|created| jiff::Timestamp::now().duration_since(created) < RESOURCE_WAIT) {
            return Err(Status::service_unavailable(message));
        }
        return report(pipeline, migration, "Failed", &message).await;
    };

    let crd = if served.descriptor.custom.is_some() { crd } else { None };
    if crd.as_ref().is_some_and(|crd| custom::storage_version(crd) != Some(&served.storage.version)) {
        return Err(Status::service_unavailable("this server has not seen the resource's current definition yet"));
    }

    if meta::list_at(migration, &["status", "conditions"]).is_empty() {
        let message = format!("Migration {} is running", meta::name(migration));
        report_in_crd(pipeline, crd.as_ref(), served, "Running", &message).await?;
        report(pipeline, migration, "Running", "The objects are being written again").await?;
    }

    let (state, message) = match rewrite_stale(pipeline, served).await {
        Ok(()) => ("Succeeded", "Migration completed".to_owned()),
        Err(status) if status.code == 429 || status.code >= 500 => {
            report(pipeline, migration, "Running", &status.message).await?;
            return Err(status);
        }
        Err(status) => ("Failed", status.message.clone()),
    };

    // The CRD first, since nothing is retried after the migration's end.
    report_in_crd(pipeline, crd.as_ref(), served, state, &message).await?;
    report(pipeline, migration, state, &message).await
}

async fn rewrite_stale(pipeline: &Pipeline, served: &Arc<ServedResource>) -> Result<(), Status> {
    struct Unchanged;
    impl ObjectUpdater for Unchanged {
        fn apply(&mut self, stored: &Value) -> Result<Value, Status> {
            Ok(stored.clone())
        }
    }

    let mut next = Some(pipeline.objects.prefix_of(served));
    while let Some(start) = next {
        let page;
        (page, next) = pipeline.objects.page(served, &start).await?;

        for stored in page.iter().filter(|stored| stored.is_stale) {
            let name = meta::name(&stored.object);
            let request = pipeline.own_request(served, Verb::Update, meta::namespace(&stored.object), name);
            match update_object(pipeline, &request, name, &WriteOptions::default(), &mut Unchanged).await {
                Err(status) if status.code != 404 => return Err(status),
                _ => {}
            }
        }
    }

    // The objects would be in the version that its CRD stored before.
    if served.retired.is_cancelled() {
        return Err(Status::service_unavailable("the resource's definition has changed during the migration"));
    }
    Ok(())
}

async fn report(pipeline: &Pipeline, migration: &Value, state: &str, message: &str) -> Result<(), Status> {
    let now = time::format_time(jiff::Timestamp::now());
    let condition = |kind: &str| {
        let status = if kind == state { "True" } else { "False" };
        let reason = format!("StorageVersionMigration{}", if state == "Running" { "InProgress" } else { state });
        json!({"type": kind, "status": status, "reason": reason, "message": message, "lastTransitionTime": now})
    };

    update_status(pipeline, GROUP, RESOURCE, migration, |stored| {
        if meta::uid(stored) != meta::uid(migration) || has_ended(stored) {
            return None;
        }

        let mut new = stored.clone();
        set_condition(&mut new, condition("Running"));
        set_condition(&mut new, condition(state));
        if meta::str_at(stored, &["status", "resourceVersion"]).is_empty() {
            new["status"]["resourceVersion"] = meta::resource_version(stored).into();
        }
        Some(new)
    })
    .await
}

/// `crd` is as it was when this attempt began; a built-in resource has none.
async fn report_in_crd(
    pipeline: &Pipeline,
    crd: Option<&Value>,
    served: &ServedResource,
    state: &str,
    message: &str,
) -> Result<(), Status> {
    let Some(crd) = crd else { return Ok(()) };
    let generation = &crd["metadata"]["generation"];
    let condition = json!({"type": "StorageMigrating", "status": if state == "Running" { "True" } else { "False" },
        "reason": format!("Migration{state}"), "message": message, "observedGeneration": generation,
        "lastTransitionTime": time::format_time(jiff::Timestamp::now())});

    update_status(pipeline, "apiextensions.k8s.io", "customresourcedefinitions", crd, |stored| {
        if meta::uid(stored) != meta::uid(crd) {
            return None;
        }

        let mut new = stored.clone();
        set_condition(&mut new, condition.clone());
        if state == "Succeeded" && stored["metadata"]["generation"] == *generation {
            new["status"]["storedVersions"] = json!([served.storage.version]);
        }
        Some(new)
    })
    .await
}
