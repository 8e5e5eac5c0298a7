//! Deletes PodCertificateRequests 15 minutes after their creation, whatever their state (upstream's
//! `podcertificaterequest-cleaner-controller`). A node has read its certificate by then, or makes a new request.
//!
//! Every API server does so, from the watch cache that the node authorizer follows anyway. A deletion names the UID, so
//! neither a stale cache nor a faster server makes it hit a newer request of the same name.

use crate::storage::{Cause, Pipeline, delete_object};
use jiff::Timestamp;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use xebec_api::{meta, time};
use xebec_apiserver_core::request::{DeleteOptions, Verb};

const AGE_SECONDS_MAX: i64 = 15 * 60;
/// Pause between two rounds.
const INTERVAL: Duration = Duration::from_secs(5 * 60);

/// Runs for ever, and deletes nothing while the feature is off.
pub async fn expire_pod_certificate_requests(pipeline: Arc<Pipeline>) {
    let objects = &pipeline.objects;
    let registry = &objects.registry;
    let Some(served) = registry.preferred("certificates.k8s.io", "podcertificaterequests") else { return };
    let cache = objects.cache(served);

    loop {
        tokio::time::sleep(INTERVAL).await;
        if !registry.features().is_on("PodCertificateRequest") {
            continue;
        }

        let (snapshot, _) = cache.snapshot();
        for (key, entry) in &snapshot {
            let object = entry.value();
            if !is_expired(&object, Timestamp::now()) {
                continue;
            }

            let name = meta::name(&object);
            let request = pipeline.own_request(served, Verb::Delete, meta::namespace(&object), name);
            let options = DeleteOptions { uid: Some(meta::uid(&object).to_owned()), ..DeleteOptions::default() };
            // 404 and 409: another server was faster.
            if let Err(status) = delete_object(&pipeline, &request, name, &options, &Cause::Request).await
                && !matches!(status.code, 404 | 409)
            {
                tracing::warn!(
                    key = &**key,
                    error = status.message,
                    "failed to delete an expired PodCertificateRequest"
                );
            }
        }
    }
}

/// A request that only waits for its finalizers is not deleted again.
fn is_expired(request: &Value, now: Timestamp) -> bool {
    let created = meta::creation_timestamp(request).and_then(|text| time::parse_time(text).ok());
    meta::deletion_timestamp(request).is_none()
        && created.is_some_and(|at| now.as_second() - at.as_second() >= AGE_SECONDS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_request_expires_after_a_quarter_of_an_hour() {
        let request = json!({"metadata": {"creationTimestamp": "2026-01-01T00:00:00Z"}});
        assert!(!is_expired(&request, "2026-01-01T00:14:59Z".parse().unwrap()));
        assert!(is_expired(&request, "2026-01-01T00:15:00Z".parse().unwrap()));
    }
}
