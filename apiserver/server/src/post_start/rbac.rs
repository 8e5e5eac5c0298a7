//! Keeps the bootstrap roles and bindings at the cluster's Kubernetes version.
//!
//! Rules and subjects are only added, so what an administrator has added stays, and masters of different versions do not fight.
//! What a higher version adds is granted before that version is stored, so that no master enforces a permission which its
//! clients cannot have yet. Every server then repeats that when it sees the version, which is what serves a version that was
//! stored in another way.
//!
//! The exception is a [switched rule](xebec_apiserver_core::rbac::bootstrap::SwitchedRule), which is taken away while its gate is off.

use super::bootstrap::{AUTO_UPDATE, RBAC, RETRY_PAUSE};
use crate::objects::Objects;
use crate::storage::{Pipeline, reconcile, update};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::Value;
use xebec_api::{Features, Release, Status, meta};
use xebec_apiserver_core::rbac::bootstrap::{objects_of as bootstrap_policy, switched_rules};
use xebec_apiserver_core::rbac::{Rule, covers};

/// Roles and bindings reconciled concurrently. Each takes several store requests; in sequence they delay a restart by seconds.
const AT_A_TIME: usize = 16;
/// How the names of the scheduler's and the controllers' roles and bindings begin.
const CONTROL_LOOP_PREFIXES: [&str; 4] =
    ["system:kube-scheduler", "system:volume-scheduler", "system:kube-controller-manager", "system:controller:"];

/// Creates and repairs all roles and bindings.
pub(super) async fn repair_all(pipeline: &Pipeline, features: Features) -> Result<(), Status> {
    repair_each(pipeline, bootstrap_policy(features.release)).await?;
    switch_rules(pipeline, features).await
}

/// Grants what `to` has beyond `from`.
pub async fn extend_policy(pipeline: &Pipeline, from: Release, to: Release) -> Result<(), Status> {
    if to <= from {
        return Ok(());
    }

    let before = bootstrap_policy(from);
    let mut changed = bootstrap_policy(to);
    changed.retain(|object| !before.contains(object));
    repair_each(pipeline, changed).await
}

/// `RESOURCE/NAME` of the control loops' ClusterRoles and their bindings that the next start of a server would repair.
pub async fn incomplete_control_loop_roles(objects: &Objects) -> Result<Vec<String>, Status> {
    let mut incomplete = Vec::new();
    for wanted in bootstrap_policy(objects.registry.features().release) {
        let name = meta::name(&wanted);
        if !meta::namespace(&wanted).is_empty() || !CONTROL_LOOP_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        {
            continue;
        }

        let resource = resource_of(&wanted);
        let stored = objects.cached(RBAC, resource, "", name).await?;
        if stored.is_none_or(|stored| completed(&stored, &wanted).is_some()) {
            incomplete.push(format!("{resource}/{name}"));
        }
    }
    Ok(incomplete)
}

/// Follows the version for ever, from the features for which the policy is in place.
pub(super) async fn follow(pipeline: &Pipeline, mut in_place: Features) {
    let registry = &pipeline.objects.registry;
    let mut changes = registry.changes();
    loop {
        let features = registry.features();
        if features == in_place {
            if changes.changed().await.is_err() {
                return;
            }
            continue;
        }

        match change(pipeline, in_place, features).await {
            Ok(()) => in_place = features,
            Err(status) => {
                tracing::warn!(
                    code = status.code,
                    message = status.message,
                    "failed to update bootstrap roles; retrying"
                );
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}

async fn change(pipeline: &Pipeline, from: Features, to: Features) -> Result<(), Status> {
    extend_policy(pipeline, from.release, to.release).await?;
    switch_rules(pipeline, to).await
}

async fn repair_each(pipeline: &Pipeline, objects: Vec<Value>) -> Result<(), Status> {
    stream::iter(objects).map(Ok).try_for_each_concurrent(AT_A_TIME, |object| repair(pipeline, object)).await
}

async fn repair(pipeline: &Pipeline, object: Value) -> Result<(), Status> {
    let wanted = object.clone();
    reconcile(pipeline, RBAC, resource_of(&object), &object, move |stored| completed(stored, &wanted)).await
}

fn resource_of(object: &Value) -> &'static str {
    match meta::kind(object) {
        "ClusterRole" => "clusterroles",
        "ClusterRoleBinding" => "clusterrolebindings",
        "Role" => "roles",
        _ => "rolebindings",
    }
}

async fn switch_rules(pipeline: &Pipeline, features: Features) -> Result<(), Status> {
    for switched in switched_rules() {
        let is_on = features.is_on(&switched.gate);
        let role = &switched.role;
        let wanted = |stored: &Value| if is_on { completed(stored, role) } else { without_rules(stored, role) };

        match update(pipeline, (RBAC, "clusterroles", ""), role, wanted).await {
            // It was deleted since this server's start.
            Err(status) if status.code == 404 => {}
            result => result?,
        }
    }
    Ok(())
}

fn rules(role: &Value) -> Vec<Rule> {
    meta::list_at(role, &["rules"]).iter().map(Rule::from_value).collect()
}

/// A role with the rules that it lacks, or a binding with the subjects; `None` if it stays as it is.
fn completed(stored: &Value, wanted: &Value) -> Option<Value> {
    if meta::annotation(stored, AUTO_UPDATE) == Some("false") {
        return None;
    }

    let mut new = stored.clone();
    if stored.get("roleRef").is_some() {
        let held = meta::list_at(stored, &["subjects"]);
        let missing: Vec<_> = meta::list_at(wanted, &["subjects"]).iter().filter(|one| !held.contains(one)).collect();
        if missing.is_empty() {
            return None;
        }
        new["subjects"] = held.iter().chain(missing).cloned().collect();
        return Some(new);
    }

    let mut held = rules(stored);
    let missing = covers(&held, &rules(wanted)).err()?;
    held.extend(missing);
    new["rules"] = held.iter().map(Rule::to_value).collect();
    Some(new)
}

/// A role without exactly the rules of `unwanted`; `None` if it stays as it is.
fn without_rules(stored: &Value, unwanted: &Value) -> Option<Value> {
    let unwanted = rules(unwanted);
    let held = rules(stored);
    if meta::annotation(stored, AUTO_UPDATE) == Some("false") || !held.iter().any(|rule| unwanted.contains(rule)) {
        return None;
    }

    let mut new = stored.clone();
    new["rules"] = held.iter().filter(|rule| !unwanted.contains(rule)).map(Rule::to_value).collect();
    Some(new)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_switched_rule_comes_and_goes_and_leaves_the_others() {
        let own = Rule::from_value(&json!({"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]})).to_value();
        let stored = json!({"metadata": {}, "rules": [own]});

        for switched in switched_rules() {
            assert_eq!(without_rules(&stored, &switched.role), None);
            let granted = completed(&stored, &switched.role).unwrap();
            assert_eq!(completed(&granted, &switched.role), None);
            assert_eq!(without_rules(&granted, &switched.role).as_ref(), Some(&stored));
        }
    }
}
