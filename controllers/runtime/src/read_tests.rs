//! A reconcile reads what concerns it: a change costs as many reads of the caches beside 40 other objects as beside 4.

use serde_json::{Value, json};

use crate::{
    engine_tests::{Cluster, run_dry, start},
    fake::Fake,
};

/// A resource's plural and an object, whose namespace is in its metadata.
type Stored = (&'static str, Value);

fn put(fake: &Fake, (plural, object): &Stored) {
    fake.put(plural, object["metadata"]["namespace"].as_str().unwrap_or_default(), object.clone());
}

/// The alphabetically first label is common to all.
fn labels(name: &str) -> Value {
    json!({ "app": "shop", "name": name })
}

fn namespaced(plural: &'static str, name: &str, spec: Value) -> Stored {
    (
        plural,
        json!({ "metadata": { "namespace": "a", "name": name, "uid": name, "labels": labels(name) }, "spec": spec }),
    )
}

fn pod(name: &str) -> Stored {
    let (plural, mut pod) = namespaced("pods", name, json!({ "nodeName": "n" }));
    pod["status"] = json!({ "phase": "Running", "podIP": "10.0.0.1" });
    (plural, pod)
}

fn workload(plural: &'static str) -> Stored {
    let spec = json!({
        "replicas": 1, "selector": { "matchLabels": labels("own") }, "template": { "metadata": { "labels": labels("own") } },
        "volumeClaimTemplates": [{ "metadata": { "name": "data" } }],
    });
    namespaced(plural, "own", spec)
}

fn node(taints: Value) -> Stored {
    let annotations = json!({ "volumes.kubernetes.io/controller-managed-attach-detach": "true" });
    (
        "nodes",
        json!({ "metadata": { "name": "n", "uid": "n", "annotations": annotations }, "spec": { "taints": taints } }),
    )
}

/// Pods without a controller, and bound claims, in the namespace and on the node that the changes are about.
fn crowded(others: usize) -> Fake {
    let fake = Fake::new();
    put(&fake, &node(Value::Null));
    for name in ["a", xebec_api::typed::network_policy::NAMESPACE] {
        put(&fake, &("namespaces", json!({ "metadata": { "name": name } })));
    }

    for name in (0..others).map(|number| format!("other-{number}")) {
        put(&fake, &pod(&name));
        put(&fake, &namespaced("persistentvolumeclaims", &name, json!({ "volumeName": name })));
        let spec = json!({ "claimRef": { "namespace": "a", "name": name, "uid": name } });
        put(&fake, &("persistentvolumes", json!({ "metadata": { "name": name }, "spec": spec })));
    }
    fake
}

fn reads(cluster: &Cluster) -> u64 {
    let informers = &cluster.context.informers;
    informers.pods.reads() + informers.claims.reads() + informers.volumes.reads()
}

/// The reads that follow from `change`, in a cluster that has settled.
async fn reads_for(fake: &Fake, controller: &str, change: &[Stored]) -> u64 {
    let cluster = start(fake, &[controller]);
    assert_eq!(cluster.loops.len(), 1, "{controller}");
    run_dry().await;

    let before = reads(&cluster);
    for object in change {
        put(fake, object);
        run_dry().await;
    }
    reads(&cluster) - before
}

#[tokio::test(start_paused = true)]
async fn a_change_costs_no_reads_of_other_objects() {
    let service = namespaced("services", "own", json!({ "selector": labels("own"), "ports": [{ "port": 80 }] }));
    let peers = json!([{ "podSelector": { "matchLabels": labels("own") } }]);
    let policy = json!({ "policyTypes": ["Egress"], "egress": [{ "to": peers }] });
    let ephemeral = json!({ "volumes": [{ "name": "v", "ephemeral": { "volumeClaimTemplate": { "spec": {} } } }] });

    for (controller, object) in [
        ("replicaset-controller", workload("replicasets")),
        ("daemonset-controller", workload("daemonsets")),
        ("statefulset-controller", workload("statefulsets")),
        ("job-controller", workload("jobs")),
        ("disruption-controller", workload("poddisruptionbudgets")),
        ("endpointslice-controller", service.clone()),
        ("endpoints-controller", service),
        ("network-policy-controller", namespaced("networkpolicies", "own", policy)),
        ("persistentvolume-binder-controller", namespaced("persistentvolumeclaims", "own", json!({}))),
        ("persistentvolume-attach-detach-controller", node(json!([]))),
        ("ephemeral-volume-controller", namespaced("pods", "scratch", ephemeral)),
        ("resourceclaim-controller", namespaced("resourceclaimtemplates", "own", json!({}))),
    ] {
        let change = [pod("own"), object];
        let beside_few = reads_for(&crowded(4), controller, &change).await;
        let beside_many = reads_for(&crowded(40), controller, &change).await;

        // The number of reconciles depends on the order of events, but one pass over the others would add 36 reads.
        assert!(beside_many < beside_few + 18, "{controller}: {beside_few}, then {beside_many}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_controller_is_not_woken_by_what_it_does_not_read() {
    let policy = json!({ "policyTypes": ["Egress"], "egress": [{ "to": [{ "podSelector": {} }] }] });
    let (plural, mut restarted) = pod("own");
    restarted["status"]["containerStatuses"] = json!([{ "restartCount": 1 }]);

    for controller in [
        "endpointslice-controller",
        "network-policy-controller",
        "taint-eviction-controller",
        "pod-garbage-collector-controller",
    ] {
        let fake = crowded(4);
        put(&fake, &pod("own"));
        put(&fake, &namespaced("services", "all", json!({ "selector": { "app": "shop" } })));
        put(&fake, &namespaced("networkpolicies", "all", policy.clone()));

        let by_the_cache_itself = 1;
        assert_eq!(
            reads_for(&fake, controller, &[(plural, restarted.clone())]).await,
            by_the_cache_itself,
            "{controller}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_reads_no_pod_of_a_healthy_node() {
    let fake = crowded(40);
    let standby = start(&fake, &[]);
    let leader = start(&fake, &["taint-eviction-controller", "pod-garbage-collector-controller"]);
    run_dry().await;

    assert_eq!(leader.context.informers.pods.len(), 40);
    assert_eq!(reads(&leader), reads(&standby));
}
