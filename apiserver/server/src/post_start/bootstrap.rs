//! Objects every cluster begins with. Idempotent; several masters may start at once.

use super::{authentication_trust, ensure, reconcile};
use crate::app::App;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::{Duration, Instant};
use xebec_api::{Status, meta};
use xebec_apiserver_core::rbac::{Rule, bootstrap as policy, covers};

pub(super) const RBAC: &str = "rbac.authorization.k8s.io";
const NAMESPACES: [&str; 5] =
    ["default", "kube-system", "kube-public", "kube-node-lease", xebec_api::typed::network_policy::NAMESPACE];
/// Pause between two attempts while the store is unavailable.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Roles and bindings reconciled concurrently. Each takes several store requests; in sequence they delay a restart by seconds.
const AT_A_TIME: usize = 16;
/// Poll interval and time limit of the wait for the authorizer to see the policy. Part of it may have been deleted since.
const READ_PAUSE: Duration = Duration::from_millis(10);
const READ_MAX: Duration = Duration::from_secs(5);
/// Annotation that keeps a bootstrap object from being repaired.
pub(super) const AUTO_UPDATE: &str = "rbac.authorization.kubernetes.io/autoupdate";

/// Creates and repairs everything, trying until it succeeds.
pub async fn bootstrap(app: Arc<App>) {
    loop {
        match attempt(&app).await {
            Ok(()) => break,
            Err(status) => tracing::warn!(
                code = status.code,
                message = status.message,
                "failed to create bootstrap objects; retrying"
            ),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }

    let policy: Vec<Value> = policy::objects();
    let deadline = Instant::now() + READ_MAX;
    while !app.authorizer.has_read(&policy) && Instant::now() < deadline {
        tokio::time::sleep(READ_PAUSE).await;
    }

    app.set_bootstrapped();
    tracing::info!("bootstrap objects are in place");
    authentication_trust::resync(&app).await;
}

async fn attempt(app: &Arc<App>) -> Result<(), Status> {
    crate::cluster_version::refresh(app).await?;

    for name in NAMESPACES {
        let namespace = json!({"metadata": {"name": name}, "spec": {"finalizers": ["kubernetes"]}});
        ensure(app, "", "namespaces", &namespace).await?;
    }

    // Tells the legacy token cleaner since when a token without a last-used label has not been used (KEP-2799).
    let tracking = json!({"metadata": {"name": "kube-apiserver-legacy-service-account-token-tracking", "namespace": "kube-system"},
        "data": {"since": jiff::Timestamp::now().strftime("%F").to_string()}});
    ensure(app, "", "configmaps", &tracking).await?;

    let roles = stream::iter(policy::objects()).map(Ok);
    roles.try_for_each_concurrent(AT_A_TIME, |object| repair(app.clone(), object)).await?;

    for (name, value, description) in [
        (
            "system-node-critical",
            2_000_001_000,
            "Used for system critical pods that must not be moved from their current node.",
        ),
        (
            "system-cluster-critical",
            2_000_000_000,
            "Used for system critical pods that must run in the cluster, but can be moved to another node if necessary.",
        ),
    ] {
        let class = json!({"metadata": {"name": name}, "value": value, "description": description, "globalDefault": false, "preemptionPolicy": "PreemptLowerPriority"});
        ensure(app, "scheduling.k8s.io", "priorityclasses", &class).await?;
    }

    authentication_trust::publish(app).await
}

/// Adds what is missing: rules of roles, subjects of bindings; what an administrator added stays.
async fn repair(app: Arc<App>, object: Value) -> Result<(), Status> {
    let resource = match meta::kind(&object) {
        "ClusterRole" => "clusterroles",
        "ClusterRoleBinding" => "clusterrolebindings",
        "Role" => "roles",
        _ => "rolebindings",
    };

    let wanted = object.clone();
    reconcile(&app, RBAC, resource, &object, move |stored| {
        if meta::annotation(stored, AUTO_UPDATE) == Some("false") {
            return None;
        }

        let mut new = stored.clone();
        if stored.get("roleRef").is_some() {
            let mut subjects = meta::list_at(stored, &["subjects"]).to_vec();
            let missing =
                meta::list_at(&wanted, &["subjects"]).iter().filter(|subject| !subjects.contains(subject)).cloned();
            let missing: Vec<Value> = missing.collect();
            if missing.is_empty() {
                return None;
            }
            subjects.extend(missing);
            new["subjects"] = Value::Array(subjects);
            return Some(new);
        }

        let rules =
            |object: &Value| -> Vec<Rule> { meta::list_at(object, &["rules"]).iter().map(Rule::from_value).collect() };
        let mut held = rules(stored);
        let missing = covers(&held, &rules(&wanted)).err()?;
        held.extend(missing);
        new["rules"] = held.iter().map(Rule::to_value).collect();
        Some(new)
    })
    .await
}
