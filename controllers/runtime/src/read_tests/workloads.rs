//! Workloads, their disruption budgets and their autoscalers.

use serde_json::json;

use super::{
    case::{Case, check},
    objects::{Stored, crowded, deleting, labels, namespaced, patched, pod, relabelled_node, wide, with_metadata},
};

const AUTOSCALER: &str = "horizontal-pod-autoscaler-controller";

fn workload(plural: &'static str) -> Stored {
    let spec = json!({
        "replicas": 1, "selector": { "matchLabels": labels("own") }, "template": { "metadata": { "labels": labels("own") } },
        "volumeClaimTemplates": [{ "metadata": { "name": "data" } }],
    });
    namespaced(plural, "own", spec)
}

/// The fake API server gives its target one replica, and the selector `app=own`.
fn autoscaler(target_kind: &str) -> Stored {
    let target = json!({ "apiVersion": "v1", "kind": target_kind, "name": "own" });
    namespaced(
        "horizontalpodautoscalers",
        "own",
        json!({ "scaleTargetRef": target, "minReplicas": 2, "maxReplicas": 3 }),
    )
}

fn pods_and_foreign_autoscalers(name: &str) -> Vec<Stored> {
    vec![pod(name), with_metadata(autoscaler("Unknown"), json!({ "namespace": name }))]
}

pub(super) fn cases() -> Vec<Case> {
    let after_pod =
        |controller: &'static str, owner: Stored| Case::new(controller, crowded).when(pod("own")).when(owner);
    let replication = namespaced("replicationcontrollers", "own", json!({ "selector": labels("own"), "replicas": 1 }));
    let disrupted = json!({ "type": "DisruptionTarget", "status": "True", "reason": "EvictionByEvictionAPI" });

    vec![
        after_pod("replicaset-controller", workload("replicasets")).writes("PATCH", "pods/own"),
        after_pod("replicationcontroller-controller", replication).writes("PATCH", "pods/own"),
        // A DaemonSet concerns every node.
        after_pod("daemonset-controller", workload("daemonsets")).writes("PATCH", "pods/own"),
        after_pod("statefulset-controller", workload("statefulsets")).writes("POST", "controllerrevisions"),
        after_pod("job-controller", workload("jobs")).writes("PATCH", "pods/own"),
        after_pod("disruption-controller", workload("poddisruptionbudgets")).writes("PUT", "own/status"),
        Case::new("daemonset-controller", wide).given(workload("daemonsets")).when(relabelled_node()).ignores_it(),
        Case::new("deployment-controller", wide).when(workload("deployments")).writes("POST", "replicasets"),
        Case::new("cronjob-controller", wide).when(namespaced(
            "cronjobs",
            "own",
            json!({ "schedule": "@daily", "suspend": true }),
        )),
        Case::new("job-tracking-controller", crowded)
            .when(with_metadata(pod("own"), json!({ "finalizers": ["batch.kubernetes.io/job-tracking"] })))
            .writes("PATCH", "pods/own"),
        Case::new("stale-disruption-controller", crowded)
            .when(patched(pod("own"), json!({ "status": { "conditions": [disrupted] } }))),
        // It reads the autoscalers of its namespace: any may select the same pods, by a selector that is not in its object.
        Case::new(AUTOSCALER, pods_and_foreign_autoscalers)
            .given(with_metadata(pod("own"), json!({ "labels": { "app": "own" } })))
            .when(autoscaler("ReplicationController"))
            .writes("PUT", "own/scale"),
        Case::new(AUTOSCALER, crowded).when(autoscaler("Unknown")).writes("PUT", "own/status"),
    ]
}

#[tokio::test(start_paused = true)]
async fn a_change_costs_no_reads_of_other_objects() {
    check(cases()).await;
}

#[tokio::test(start_paused = true)]
async fn a_controller_is_not_woken_by_what_it_does_not_read() {
    let policy = json!({ "policyTypes": ["Egress"], "egress": [{ "to": [{ "podSelector": {} }] }] });
    let started = patched(pod("own"), json!({ "status": { "containerStatuses": [{ "containerID": "c" }] } }));

    for (controller, node_reads) in [
        ("replicaset-controller", 0),
        ("daemonset-controller", 0),
        ("statefulset-controller", 0),
        ("job-controller", 0),
        ("disruption-controller", 0),
        ("endpointslice-controller", 0),
        ("network-policy-controller", 0),
        ("taint-eviction-controller", 1),
        ("pod-garbage-collector-controller", 1),
    ] {
        let mut case = Case::new(controller, crowded)
            .given(pod("own"))
            .given(namespaced("services", "all", json!({ "selector": { "app": "shop" } })))
            .given(namespaced("networkpolicies", "all", policy.clone()));
        // While they are being deleted they adopt nothing, so that the pod changes only in its status.
        for plural in ["replicasets", "daemonsets", "statefulsets", "jobs", "poddisruptionbudgets"] {
            case = case.given(deleting(workload(plural)));
        }

        let cost = case.when(started.clone()).ignores_it().run(4).await;

        assert_eq!(cost.cache_reads, node_reads, "{controller}");
    }
}
