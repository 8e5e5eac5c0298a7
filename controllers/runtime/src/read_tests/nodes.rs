//! Nodes, and the removal of pods.

use serde_json::json;

use super::{
    case::{Case, check},
    objects::{
        LONG_AGO, Stored, crowded, deleting, namespaced, node, object, patched, pod, put, ready_node, relabelled_node,
        wide, with_metadata,
    },
};
use crate::{
    engine_tests::{run_dry, start},
    fake::Fake,
};

fn tainted_node(key: &str, effect: &str) -> Stored {
    object("nodes", "own", json!({ "spec": { "taints": [{ "key": key, "effect": effect }] } }))
}

fn terminated_pod(name: &str) -> Stored {
    patched(pod(name), json!({ "metadata": { "creationTimestamp": LONG_AGO }, "status": { "phase": "Succeeded" } }))
}

pub(super) fn cases() -> Vec<Case> {
    let uninitialized = with_metadata(
        tainted_node("node.cloudprovider.kubernetes.io/uninitialized", "NoSchedule"),
        json!({ "annotations": { "alpha.kubernetes.io/provided-node-ip": "192.0.2.9" } }),
    );

    vec![
        Case::new("node-lifecycle-controller", wide).when(ready_node("own")),
        Case::new("ttl-controller", wide).when(ready_node("own")).writes("PATCH", "nodes/own"),
        Case::new("cloud-node-controller", wide).when(uninitialized).writes("PATCH", "nodes/own/status"),
        Case::new("node-ipam-controller", wide).when(relabelled_node()).ignores_it(),
        // An allocation reads all nodes, which are the only record of the ranges in use.
        Case::new("node-ipam-controller", crowded).when(object("nodes", "own", json!({}))).writes("PATCH", "nodes/own"),
        Case::new("taint-eviction-controller", crowded)
            .given(namespaced("pods", "own", json!({ "nodeName": "own" })))
            .when(tainted_node("drain", "NoExecute"))
            .writes("DELETE", "pods/own"),
        Case::new("pod-garbage-collector-controller", crowded)
            .when(deleting(namespaced("pods", "own", json!({}))))
            .writes("DELETE", "pods/own"),
        // Beyond the threshold, which is 1 here, it reads all terminated pods to find the oldest.
        Case::new("terminated-pod-controller", crowded)
            .when(terminated_pod("first"))
            .when(terminated_pod("second"))
            .writes("DELETE", "pods/first"),
    ]
}

#[tokio::test(start_paused = true)]
async fn a_change_costs_no_reads_of_other_objects() {
    check(cases()).await;
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_reads_no_pod_of_a_healthy_node() {
    let fake = Fake::new();
    put(&fake, &node());
    for number in 0..40 {
        put(&fake, &pod(&format!("other-{number}")));
    }

    let standby = start(&fake, &[]);
    let leader = start(&fake, &["taint-eviction-controller", "pod-garbage-collector-controller"]);
    run_dry().await;

    assert_eq!(leader.context.informers.pods.len(), 40);
    assert_eq!(leader.context.informers.pods.reads(), standby.context.informers.pods.reads());
}
