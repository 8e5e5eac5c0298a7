//! The default ServiceCIDR, which publishes `--service-cluster-ip-range` (kubernetes
//! `pkg/controlplane/controller/defaultservicecidr`), and the first `Ready` condition of each ServiceCIDR.

use crate::bootstrapped::Bootstrapped;
use crate::storage::{Pipeline, ensure, update_status};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use xebec_api::{Status, meta, time};
use xebec_apiserver_core::subresource::set_condition;

const GROUP: &str = "networking.k8s.io";
const RESOURCE: &str = "servicecidrs";
const DEFAULT_NAME: &str = "kubernetes";
/// Pause after a failure, and the time of one wait for the server to start or the cache to fill.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Follows the ServiceCIDRs for ever.
pub async fn run_service_cidrs(pipeline: Arc<Pipeline>, bootstrapped: Bootstrapped) {
    let objects = &pipeline.objects;
    let Some(served) = objects.registry.preferred(GROUP, RESOURCE) else { return };
    let cache = objects.cache(served);
    while !(bootstrapped.wait(RETRY_PAUSE).await && cache.wait(1, RETRY_PAUSE).await) {}

    loop {
        let (snapshot, _, mut cursor) = cache.snapshot_and_cursor();
        match sync(&pipeline, snapshot.values().map(|entry| entry.value()).collect()).await {
            Ok(()) => cursor.changed().await,
            Err(status) => {
                tracing::warn!(code = status.code, error = status.message, "failed to sync the ServiceCIDRs");
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}

async fn sync(pipeline: &Pipeline, existing: Vec<Value>) -> Result<(), Status> {
    let ranges: Vec<String> = pipeline.allocator.ranges.iter().map(|range| range.trunc().to_string()).collect();
    if !existing.iter().any(|cidr| meta::name(cidr) == DEFAULT_NAME) {
        ensure(pipeline, GROUP, RESOURCE, &json!({"metadata": {"name": DEFAULT_NAME}, "spec": {"cidrs": ranges}}))
            .await?;
    }

    for cidr in existing.iter().filter(|cidr| with_ready(cidr).is_some()) {
        update_status(pipeline, GROUP, RESOURCE, cidr, with_ready).await?;
    }
    Ok(())
}

/// The ServiceCIDR with a `Ready` condition; `None` if it has one, which the controller manager then maintains.
fn with_ready(cidr: &Value) -> Option<Value> {
    // Release 0.2 gave further ServiceCIDRs this reason.
    let is_current = |condition: &Value| condition["type"] == "Ready" && condition["reason"] != "NotSupported";
    if meta::list_at(cidr, &["status", "conditions"]).iter().any(is_current) {
        return None;
    }

    let condition = json!({
        "type": "Ready", "status": "True", "reason": "Allocatable", "message": "Kubernetes Service CIDR is ready",
        "lastTransitionTime": time::format_time(jiff::Timestamp::now()),
    });
    let mut new = cidr.clone();
    set_condition(&mut new, condition);
    Some(new)
}
