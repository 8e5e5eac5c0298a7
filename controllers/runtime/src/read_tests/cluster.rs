//! Namespaces, quotas, garbage collection and role aggregation.

use serde_json::json;

use super::{
    case::{Case, check},
    objects::{Stored, crowded, deleting, namespaced, object, pod, tenants, with_metadata},
};

const AGGREGATION: &str = "clusterrole-aggregation-controller";

/// A pod that is owned by a ConfigMap.
fn dependent(name: &str, owner: &str) -> Stored {
    let reference = json!({ "apiVersion": "v1", "kind": "ConfigMap", "name": owner, "uid": owner });
    with_metadata(pod(name), json!({ "ownerReferences": [reference] }))
}

fn owners_and_dependents(name: &str) -> Vec<Stored> {
    let owner = format!("{name}-owner");
    vec![object("configmaps", &format!("a/{owner}"), json!({})), dependent(name, &owner)]
}

fn role(name: &str) -> Stored {
    object("clusterroles", name, json!({ "rules": [{ "verbs": ["get"] }] }))
}

pub(super) fn cases() -> Vec<Case> {
    let quota = || namespaced("resourcequotas", "own", json!({ "hard": { "configmaps": "9" } }));
    let rule = json!({ "clusterRoleSelectors": [{ "matchLabels": { "part-of": "whole" } }] });
    let whole = || object("clusterroles", "whole", json!({ "aggregationRule": rule }));
    let part = || with_metadata(role("part"), json!({ "labels": { "part-of": "whole" } }));

    vec![
        Case::new("serviceaccount-controller", tenants)
            .when(object("namespaces", "own", json!({})))
            .writes("POST", "namespaces/own/serviceaccounts"),
        // It lists all that the namespace contains, since it deletes all of it.
        Case::new("namespace-controller", tenants)
            .given(object("configmaps", "own/content", json!({})))
            .when(deleting(object("namespaces", "own", json!({ "spec": { "finalizers": ["kubernetes"] } }))))
            .writes("PUT", "namespaces/own/finalize"),
        // It lists the limited resources of its namespace: a cache may lack an object that admission has charged.
        Case::new("resourcequota-controller", tenants).when(quota()).writes("PUT", "own/status"),
        Case::new("resourcequota-controller", |name| vec![namespaced("replicationcontrollers", name, json!({}))])
            .when(quota())
            .writes("PUT", "own/status"),
        // Look-ups in its graph are not counted, but its requests and its reconciles are.
        Case::new("garbage-collector-controller", owners_and_dependents)
            .when(dependent("own", "gone"))
            .writes("DELETE", "pods/own"),
        // An aggregation reads all ClusterRoles, since a selector may match any, even by the absence of a label.
        Case::new(AGGREGATION, crowded).given(part()).when(whole()).writes("PATCH", "whole"),
        Case::new(AGGREGATION, crowded).given(whole()).when(part()).writes("PATCH", "whole"),
        Case::new(AGGREGATION, crowded).given(whole()).given(part()).when(role("part")).writes("PATCH", "whole"),
        Case::new(AGGREGATION, |name| vec![role(name)]).given(whole()).when(role("unselected")).ignores_it(),
    ]
}

#[tokio::test(start_paused = true)]
async fn a_change_costs_no_reads_of_other_objects() {
    check(cases()).await;
}
