//! Invalidates and then deletes auto-generated ServiceAccount token Secrets that are no longer used (KEP-2799).
//!
//! A token that was unused for the clean-up period gets the `legacy-token-invalid-since` label. If it is still unused a
//! further period later, it is deleted. The labels hold dates, so a Secret is checked once a day.
//!
//! - The API server must have tracked use for a whole period: before that, a missing last-used label proves nothing.
//! - Secrets that a pod refers to, and those that their ServiceAccount does not list (created by users), are kept.
//! - Both writes carry the resourceVersion, so that they fail if a use was recorded meanwhile.

use std::{sync::Arc, time::Duration};

use jiff::{Timestamp, civil::Date, tz::TimeZone};
use k8s_openapi::api::core::v1::{ConfigMap, Secret, ServiceAccount};
use serde_json::{Value, json};
use xebec_cached_pod::CachedPod;

use crate::{Action, DeleteOptions, Target, meta};

/// The ConfigMap in `kube-system` in which an API server records since when it tracks the use of these tokens.
pub const TRACKING_CONFIG_MAP: &str = "kube-apiserver-legacy-service-account-token-tracking";
const LAST_USED: &str = "kubernetes.io/legacy-token-last-used";
const INVALID_SINCE: &str = "kubernetes.io/legacy-token-invalid-since";
/// Time between two checks of a Secret. The labels hold dates, so more often would find nothing new.
const PERIOD: Duration = Duration::from_secs(24 * 3600);

/// The inputs for one token Secret.
#[derive(Debug)]
pub struct Observed {
    /// The Secret to reconcile, as cached.
    pub secret: Arc<Secret>,
    /// The ServiceAccount that it names.
    pub account: Option<Arc<ServiceAccount>>,
    /// The pods of its namespace.
    pub pods: Vec<Arc<CachedPod>>,
    /// The tracking ConfigMap. Without it, nothing is known to be unused.
    pub tracking: Option<Arc<ConfigMap>>,
    /// How long a token must be unused to be invalidated, and then invalid to be deleted.
    pub clean_up_period: Duration,
    /// The current time.
    pub now: Timestamp,
}

/// Invalidates or deletes the Secret if that is due, and checks it again a day later.
#[must_use]
pub fn reconcile(observed: &Observed) -> Vec<Action> {
    clean_up(observed).into_iter().chain([Action::Wake { after: PERIOD }]).collect()
}

fn clean_up(observed: &Observed) -> Option<Action> {
    let secret = &*observed.secret;
    let cutoff = observed.now.checked_sub(observed.clean_up_period).ok()?;
    let is_old = |date: Date| date < cutoff.to_zoned(TimeZone::UTC).date();
    let tracked_since = observed.tracking.as_ref()?.data.as_ref()?.get("since")?.parse().ok()?;
    let is_unused = is_old(tracked_since)
        && meta::created(secret) < cutoff
        && meta::label(secret, LAST_USED).is_none_or(|date| date.parse().is_ok_and(is_old));

    // Only generated tokens are listed in their ServiceAccount.
    let mut listed = observed.account.as_ref()?.secrets.iter().flatten();
    let is_generated = listed.any(|reference| reference.name == secret.metadata.name);
    if !is_unused || !is_generated || meta::is_deleting(secret) || observed.pods.iter().any(|pod| uses(pod, secret)) {
        return None;
    }

    let resource_version = secret.metadata.resource_version.clone();
    let Some(invalid_since) = meta::label(secret, INVALID_SINCE).and_then(|date| date.parse().ok()) else {
        let labels = json!({ INVALID_SINCE: observed.now.to_zoned(TimeZone::UTC).date().to_string() });
        return Some(Action::patch(
            secret,
            json!({ "metadata": { "resourceVersion": resource_version, "labels": labels } }),
        ));
    };

    let options = DeleteOptions { resource_version, ..DeleteOptions::default() };
    is_old(invalid_since).then(|| Action::Delete { target: Target::of(secret), options })
}

/// Whether a pod needs the Secret for a volume, a container's environment or an image.
fn uses(pod: &CachedPod, secret: &Secret) -> bool {
    refers_to(&json!(*pod.spec), meta::name(secret))
}

/// Searches a part of a pod's spec, whose type bounds the depth. Volume plugins and containers share these field names.
fn refers_to(part: &Value, secret: &str) -> bool {
    match part {
        Value::Array(items) => items.iter().any(|item| refers_to(item, secret)),
        Value::Object(fields) => fields.iter().any(|(field, value)| match field.as_str() {
            "secretName" => value.as_str() == Some(secret),
            "secret" | "secretRef" | "secretKeyRef" | "nodePublishSecretRef" if value["name"] == secret => true,
            "imagePullSecrets" => value.as_array().into_iter().flatten().any(|item| item["name"] == secret),
            _ => refers_to(value, secret),
        }),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{parse, printed};

    fn action(labels: Value, change: impl FnOnce(&mut Observed)) -> Vec<String> {
        let metadata = json!({ "name": "t", "labels": labels, "creationTimestamp": "2020-01-01T00:00:00Z" });
        let mut observed = Observed {
            secret: parse(json!({ "metadata": metadata })),
            account: Some(parse(json!({ "secrets": [{ "name": "t" }] }))),
            pods: Vec::new(),
            tracking: Some(parse(json!({ "data": { "since": "2023-01-01" } }))),
            clean_up_period: 365 * PERIOD,
            now: "2026-01-01T00:00:00Z".parse().unwrap(),
        };
        change(&mut observed);
        printed(clean_up(&observed).as_slice())
    }

    #[test]
    fn an_unused_token_is_invalidated_and_deleted_a_period_later() {
        assert_eq!(action(json!({ LAST_USED: "2024-06-01" }), |_| {}), ["patch secrets t"]);
        assert!(action(json!({ INVALID_SINCE: "2025-06-01" }), |_| {}).is_empty());
        assert_eq!(action(json!({ INVALID_SINCE: "2024-06-01" }), |_| {}), ["delete secrets t"]);
    }

    #[test]
    fn used_manual_mounted_and_untracked_tokens_stay() {
        assert!(action(json!({ LAST_USED: "2025-06-01" }), |_| {}).is_empty());
        assert!(action(json!({}), |observed| observed.account = Some(Arc::default())).is_empty());
        assert!(action(json!({}), |observed| observed.tracking = None).is_empty());
        let pod =
            json!({ "spec": { "containers": [], "volumes": [{ "name": "v", "secret": { "secretName": "t" } }] } });
        assert!(action(json!({}), |observed| observed.pods = vec![parse(pod)]).is_empty());
    }

    #[test]
    fn every_reference_of_a_pod_keeps_a_token() {
        let named = json!({ "name": "t" });
        for (field, item, is_kept) in [
            ("imagePullSecrets", named.clone(), true),
            ("ephemeralContainers", json!({ "envFrom": [{ "secretRef": named }] }), true),
            ("initContainers", json!({ "env": [{ "valueFrom": { "secretKeyRef": named } }] }), true),
            ("volumes", json!({ "projected": { "sources": [{ "secret": named }] } }), true),
            ("volumes", json!({ "csi": { "nodePublishSecretRef": named } }), true),
            ("volumes", json!({ "iscsi": { "secretRef": named } }), true),
            ("volumes", json!({ "azureFile": { "secretName": "t" } }), true),
            ("volumes", json!({ "name": "t", "configMap": named }), false),
        ] {
            let pods = vec![parse(json!({ "spec": { field: [item] } }))];
            assert_eq!(action(json!({}), |observed| observed.pods = pods).is_empty(), is_kept, "{item}");
        }
    }
}
