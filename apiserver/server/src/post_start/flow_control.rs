//! Keeps API Priority and Fairness configured as the stored FlowSchemas and PriorityLevelConfigurations say.

use crate::bootstrapped::Bootstrapped;
use crate::cache::Cursor;
use crate::filters::Fairness;
use crate::objects::Objects;
use crate::storage::{Pipeline, ensure, update_status};
use futures::future::try_join_all;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use xebec_api::{Status, meta};
use xebec_apiserver_core::flow_control::{Configuration, dangling_condition, default_configuration};
use xebec_apiserver_core::subresource::set_condition;

const GROUP: &str = "flowcontrol.apiserver.k8s.io";
const LEVELS: &str = "prioritylevelconfigurations";
const SCHEMAS: &str = "flowschemas";
/// Pause after a failure, and the time that one wait for the server to start, or a cache to fill, may take.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Creates the default objects where they are missing, then follows every change.
pub async fn run_flow_control(pipeline: Arc<Pipeline>, fairness: Arc<Fairness>, bootstrapped: Bootstrapped) {
    while !bootstrapped.wait(RETRY_PAUSE).await {}
    loop {
        if let Err(status) = sync(&pipeline, &fairness).await {
            tracing::warn!(
                code = status.code,
                message = status.message,
                "failed to sync the flow control configuration"
            );
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

/// Returns when something has changed.
async fn sync(pipeline: &Pipeline, fairness: &Fairness) -> Result<(), Status> {
    let objects = &pipeline.objects;
    let (levels, mut level_changes) = read(objects, LEVELS).await?;
    let (schemas, mut schema_changes) = read(objects, SCHEMAS).await?;

    let (default_levels, default_schemas) = default_configuration();
    let mut is_complete = true;
    for (resource, stored, defaults) in [(LEVELS, &levels, default_levels), (SCHEMAS, &schemas, default_schemas)] {
        let missing = defaults.iter().filter(|one| !stored.iter().any(|other| meta::name(other) == meta::name(one)));
        let creations: Vec<_> = missing.map(|one| ensure(pipeline, GROUP, resource, one)).collect();
        is_complete &= try_join_all(creations).await?.is_empty();
    }

    // Half of the defaults would send nodes and controllers to the smallest level.
    if is_complete {
        fairness.configure(Configuration::new(levels.clone(), schemas.clone()));
        for schema in &schemas {
            report_dangling(pipeline, schema, dangling_condition(schema, &levels)).await?;
        }
    }

    tokio::select! {
        () = changed(&mut level_changes) => Ok(()),
        () = changed(&mut schema_changes) => Ok(()),
    }
}

async fn read(objects: &Objects, resource: &str) -> Result<(Vec<Value>, Cursor), Status> {
    let served = objects.registry.preferred(GROUP, resource).ok_or_else(Status::path_not_found)?;
    let cache = objects.cache(served);
    while !cache.wait(1, RETRY_PAUSE).await {}
    let (snapshot, _, cursor) = cache.snapshot_and_cursor();
    Ok((snapshot.values().map(|entry| served.read(entry)).collect(), cursor))
}

async fn changed(cursor: &mut Cursor) {
    while cursor.next().await.is_ok_and(|batch| batch.events.is_empty()) {}
}

async fn report_dangling(pipeline: &Pipeline, schema: &Value, mut condition: Value) -> Result<(), Status> {
    let is_same = |other: &Value| ["type", "status", "message"].iter().all(|key| other[key] == condition[key]);
    if meta::list_at(schema, &["status", "conditions"]).iter().any(is_same) {
        return Ok(());
    }

    condition["lastTransitionTime"] = xebec_api::time::format_time(jiff::Timestamp::now()).into();
    let with_condition = |stored: &Value| {
        let mut new = stored.clone();
        set_condition(&mut new, condition.clone());
        Some(new)
    };
    match update_status(pipeline, GROUP, SCHEMAS, schema, with_condition).await {
        Err(status) if status.code != 404 => Err(status),
        _ => Ok(()),
    }
}
