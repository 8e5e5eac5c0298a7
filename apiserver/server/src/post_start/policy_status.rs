//! Writes `status.typeChecking` and `status.observedGeneration` of ValidatingAdmissionPolicies. Every master does; an
//! update that changes nothing is not stored.

use crate::admission::served_kind;
use crate::registry::ServedResource;
use crate::storage::{Pipeline, update_status};
use serde_json::Value;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use xebec_api::{Status, meta};
use xebec_apiserver_core::admission::policy::{KindSchema, param_kind, type_checked_resources, type_checking};

const GROUP: &str = "admissionregistration.k8s.io";
const RESOURCE: &str = "validatingadmissionpolicies";
/// Pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Time to wait for the cache before asking again.
const FILL_WAIT: Duration = Duration::from_secs(5);

/// Type-checks each new generation of each policy, for ever.
pub async fn run_policy_status_controller(pipeline: Arc<Pipeline>) {
    let objects = &pipeline.objects;
    let cache = objects.cache(objects.registry.preferred(GROUP, RESOURCE).expect("policies are built in"));
    while !cache.wait(1, FILL_WAIT).await {}

    let mut synced: HashMap<Arc<str>, i64> = HashMap::new();
    loop {
        let (snapshot, _, mut cursor) = cache.snapshot_and_cursor();
        synced.retain(|name, revision| snapshot.get(name).is_some_and(|entry| entry.revision == *revision));
        for (name, entry) in &snapshot {
            if synced.contains_key(name) {
                continue;
            }
            match sync(&pipeline, &entry.value()).await {
                Err(status) if status.code != 404 => {
                    tracing::warn!(policy = &**name, error = status.message, "failed to update the status of a policy");
                }
                _ => drop(synced.insert(Arc::clone(name), entry.revision)),
            }
        }

        if synced.len() < snapshot.len() {
            tokio::time::sleep(RETRY_PAUSE).await;
        } else if cursor.next().await.is_err() {
            tracing::debug!("listing admission policies again");
        }
    }
}

async fn sync(pipeline: &Pipeline, policy: &Value) -> Result<(), Status> {
    let objects = &pipeline.objects;
    let generation = meta::generation(policy);
    if meta::i64_at(policy, &["status", "observedGeneration"]) >= Some(generation) {
        return Ok(());
    }

    let params = match param_kind(&policy["spec"]) {
        Some(kind) => served_kind(objects, &kind).await,
        None => None,
    };
    let built_in = &objects.registry;
    let crds = objects.current_crd_registry().await;
    let kinds = type_checked_resources(policy).into_iter().filter_map(|gvr| {
        let group = &gvr.group;
        let version = &gvr.version;
        let plural = &gvr.resource;
        built_in.find(group, version, plural).or_else(|| crds.find(group, version, plural)).map(kind_schema)
    });
    let checked = type_checking(policy, kinds.collect(), params.as_ref().map(kind_schema));

    update_status(pipeline, GROUP, RESOURCE, policy, |stored| {
        let mut updated = stored.clone();
        meta::set(&mut updated, &["status", "observedGeneration"], generation.into());
        meta::set(&mut updated, &["status", "typeChecking"], checked.clone());
        // A later generation is checked when the cache has it.
        (meta::uid(stored) == meta::uid(policy) && meta::generation(stored) == generation).then_some(updated)
    })
    .await
}

fn kind_schema(served: &Arc<ServedResource>) -> KindSchema<'_> {
    let descriptor = &served.descriptor;
    KindSchema { gvk: &descriptor.gvk, schema: descriptor.custom.as_ref().and_then(|kind| kind.schema()) }
}
