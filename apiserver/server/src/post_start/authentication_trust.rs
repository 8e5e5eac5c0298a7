//! Publishes the client CA and the request-header settings in `kube-system/extension-apiserver-authentication`.

use crate::authn::Authenticator;
use crate::storage::{Pipeline, reconcile};
use serde_json::{Value, json};
use std::path::Path;
use std::time::Duration;
use xebec_api::{Status, meta};
use xebec_apiserver_core::authn::trust::{merge_ca_bundles, merge_lists};

/// Interval at which a rotated CA is published and a deleted ConfigMap restored.
const RESYNC_INTERVAL: Duration = Duration::from_secs(60);

/// Keeps the ConfigMap current, for ever.
pub(super) async fn resync(pipeline: &Pipeline, authenticator: &Authenticator) {
    loop {
        tokio::time::sleep(RESYNC_INTERVAL).await;
        if let Err(status) = publish(pipeline, authenticator).await {
            tracing::warn!(message = status.message, "failed to publish extension-apiserver-authentication");
        }
    }
}

/// Merges this server's settings into the ConfigMap.
pub(super) async fn publish(pipeline: &Pipeline, authenticator: &Authenticator) -> Result<(), Status> {
    let flags = &authenticator.request_header;
    let mut bundles = vec![("client-ca-file", read(&authenticator.client_cas.client_file).await?)];
    let mut lists = Vec::new();
    if let Some(path) = &flags.requestheader_client_ca_file {
        bundles.push(("requestheader-client-ca-file", read(path).await?));
        lists.extend(flags.lists());
        lists.retain(|(key, values)| *key != "requestheader-uid-headers" || !values.is_empty());
    }

    let now = jiff::Timestamp::now().as_second();
    let merge = |stored: &Value| {
        let published = |key: &str| meta::str_at(stored, &["data", key]).to_owned();
        let mut merged = stored.clone();
        for (key, own) in &bundles {
            meta::set(&mut merged, &["data", key], Value::from(merge_ca_bundles(&published(key), own, now)));
        }
        for (key, own) in &lists {
            meta::set(&mut merged, &["data", key], Value::from(merge_lists(&published(key), own)));
        }
        merged
    };

    let empty = json!({"metadata": {"name": "extension-apiserver-authentication", "namespace": "kube-system"}});
    reconcile(pipeline, "", "configmaps", &merge(&empty), |stored| Some(merge(stored))).await
}

async fn read(path: &Path) -> Result<String, Status> {
    let unreadable = |error| Status::internal_error(&format!("failed to read {}: {error}", path.display()));
    tokio::fs::read_to_string(path).await.map_err(unreadable)
}
