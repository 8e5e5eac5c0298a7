//! Registers a Local APIService for every built-in group version and every one that a CRD serves.

use crate::aggregation::API_SERVICES;
use crate::bootstrapped::Bootstrapped;
use crate::crd_registry::CrdRegistry;
use crate::registry::ServedResource;
use crate::storage::{Cause, Pipeline, delete_object, ensure, update, update_status};
use futures::{StreamExt as _, stream};
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use xebec_api::resource::releases::group_versions_of;
use xebec_api::{Status, meta, time};
use xebec_apiserver_core::aggregation::availability::Availability;
use xebec_apiserver_core::aggregation::registration::{Change, plan};
use xebec_apiserver_core::request::{DeleteOptions, Verb};

/// Pause after a failure, and the time of one wait for the server to start or a cache to fill.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Writes in flight at once.
const WRITES_MAX: usize = 8;

/// Follows the CRDs and the APIServices for ever.
pub async fn register_api_services(pipeline: Arc<Pipeline>, bootstrapped: Bootstrapped) {
    let objects = &pipeline.objects;
    let Some(served) = objects.registry.preferred(API_SERVICES.0, API_SERVICES.1) else { return };
    let api_services = objects.cache(served);
    let crds = objects.cache(objects.definitions());
    while !(bootstrapped.wait(RETRY_PAUSE).await
        && api_services.wait(1, RETRY_PAUSE).await
        && crds.wait(1, RETRY_PAUSE).await)
    {}

    let mut releases = objects.registry.changes();
    loop {
        let (snapshot, _, mut api_service_events) = api_services.snapshot_and_cursor();
        let (_, _, mut crd_events) = crds.snapshot_and_cursor();
        let existing = snapshot.values().map(|entry| served.read(entry)).collect();
        if let Err(status) = sync(&pipeline, served, existing).await {
            tracing::warn!(code = status.code, error = status.message, "failed to register local APIServices");
            tokio::time::sleep(RETRY_PAUSE).await;
            continue;
        }

        tokio::select! {
            () = api_service_events.changed() => {}
            () = crd_events.changed() => {}
            _ = releases.changed() => {}
        }
    }
}

async fn sync(pipeline: &Pipeline, served: &Arc<ServedResource>, existing: Vec<Value>) -> Result<(), Status> {
    let objects = &pipeline.objects;
    // A group version that a later release adds comes and goes like a CRD's.
    let later = group_versions_of(objects.registry.features().release);
    let changes = |crds: Arc<CrdRegistry>| {
        plan(crds.all().map(|custom| custom.descriptor.gvk.group_version()).chain(later.iter().cloned()), &existing)
    };
    if changes(objects.crd_registry()).is_empty() {
        return Ok(());
    }

    // Another master may have registered a CRD that this one's cache does not have yet.
    let writes: Vec<_> = changes(objects.current_crd_registry().await)
        .into_iter()
        .map(|change| apply(pipeline, served, change))
        .collect();
    let results: Vec<_> = stream::iter(writes).buffer_unordered(WRITES_MAX).collect().await;

    // After a 404 or 409 another client wrote first, and the watch triggers the next sync.
    match results.into_iter().filter_map(Result::err).find(|status| !matches!(status.code, 404 | 409)) {
        Some(status) => Err(status),
        None => Ok(()),
    }
}

async fn apply(pipeline: &Pipeline, served: &Arc<ServedResource>, change: Change) -> Result<(), Status> {
    let (group, resource) = API_SERVICES;
    let unless_changed = |stored: &Value, new: &Value| {
        (meta::resource_version(stored) == meta::resource_version(new)).then(|| new.clone())
    };
    match change {
        Change::Create(object) => ensure(pipeline, group, resource, &object).await,
        Change::Update(object) => {
            update(pipeline, (group, resource, ""), &object, |stored| unless_changed(stored, &object)).await
        }
        Change::MarkLocal(mut object) => {
            Availability::local().record(&mut object, &time::format_time(jiff::Timestamp::now()));
            update_status(pipeline, group, resource, &object, |stored| unless_changed(stored, &object)).await
        }
        Change::Delete(object) => {
            let request = pipeline.own_request(served, Verb::Delete, "", meta::name(&object));
            let resource_version = Some(meta::resource_version(&object).to_owned());
            let options = DeleteOptions { resource_version, ..DeleteOptions::default() };
            delete_object(pipeline, &request, meta::name(&object), &options, &Cause::Request).await.map(drop)
        }
    }
}
