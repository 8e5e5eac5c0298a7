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

/// Nodes, Services, and the ReplicaSets and Jobs of other owners.
fn wide(others: usize) -> Fake {
    let fake = Fake::new();
    for name in (0..others).map(|number| format!("other-{number}")) {
        put(&fake, &ready_node(&name));
        put(&fake, &namespaced("services", &name, json!({})));

        for plural in ["replicasets", "jobs"] {
            let (_, mut object) = namespaced(plural, &name, json!({}));
            object["metadata"]["ownerReferences"] = json!([{ "kind": "Other", "uid": "other", "controller": true }]);
            put(&fake, &(plural, object));
        }
    }
    fake
}

fn ready_node(name: &str) -> Stored {
    let addresses = json!([{ "type": "InternalIP", "address": "192.0.2.1" }]);
    let status = json!({ "conditions": [{ "type": "Ready", "status": "True" }], "addresses": addresses });
    (
        "nodes",
        json!({ "metadata": { "name": name, "uid": name }, "spec": { "podCIDR": "10.244.0.0/24" }, "status": status }),
    )
}

/// The reads of the kinds in [`crowded`].
fn reads(cluster: &Cluster) -> u64 {
    let informers = &cluster.context.informers;
    informers.pods.reads() + informers.claims.reads() + informers.volumes.reads()
}

/// The reads of the kinds in [`wide`].
fn wide_reads(cluster: &Cluster) -> u64 {
    let informers = &cluster.context.informers;
    informers.nodes.reads() + informers.services.reads() + informers.replica_sets.reads() + informers.jobs.reads()
}

/// The reads that follow from `change`, in a cluster that has settled.
async fn reads_for(fake: &Fake, controller: &str, change: &[Stored], reads: fn(&Cluster) -> u64) -> u64 {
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
        (
            "replicationcontroller-controller",
            namespaced("replicationcontrollers", "own", json!({ "selector": labels("own"), "replicas": 1 })),
        ),
        ("persistentvolumeclaim-protection-controller", namespaced("persistentvolumeclaims", "own", json!({}))),
        ("resourceclaim-release-controller", namespaced("resourceclaims", "own", json!({}))),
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
        let beside_few = reads_for(&crowded(4), controller, &change, reads).await;
        let beside_many = reads_for(&crowded(40), controller, &change, reads).await;

        // The number of reconciles depends on the order of events, but one pass over the others would add 36 reads.
        assert!(beside_many < beside_few + 18, "{controller}: {beside_few}, then {beside_many}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_controller_is_not_woken_by_what_it_does_not_read() {
    let policy = json!({ "policyTypes": ["Egress"], "egress": [{ "to": [{ "podSelector": {} }] }] });
    let (plural, mut started) = pod("own");
    started["status"]["containerStatuses"] = json!([{ "containerID": "c" }]);

    for controller in [
        "replicaset-controller",
        "daemonset-controller",
        "statefulset-controller",
        "job-controller",
        "disruption-controller",
        "endpointslice-controller",
        "network-policy-controller",
        "taint-eviction-controller",
        "pod-garbage-collector-controller",
    ] {
        let fake = crowded(4);
        put(&fake, &pod("own"));
        // While they are being deleted they adopt nothing, so that the pod changes only in its status.
        for plural in ["replicasets", "daemonsets", "statefulsets", "jobs", "poddisruptionbudgets"] {
            let (_, mut owner) = workload(plural);
            owner["metadata"]["deletionTimestamp"] = json!("2027-01-01T00:00:00Z");
            put(&fake, &(plural, owner));
        }
        put(&fake, &namespaced("services", "all", json!({ "selector": { "app": "shop" } })));
        put(&fake, &namespaced("networkpolicies", "all", policy.clone()));

        let by_the_cache_itself = 1;
        assert_eq!(
            reads_for(&fake, controller, &[(plural, started.clone())], reads).await,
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

#[tokio::test(start_paused = true)]
async fn a_change_costs_no_reads_of_other_nodes_services_or_workloads() {
    let mut relabelled = ready_node("other-0");
    relabelled.1["metadata"]["labels"] = json!({ "a": "b" });

    for (controller, object) in [
        ("node-lifecycle-controller", ready_node("new")),
        ("ttl-controller", ready_node("new")),
        ("endpointslice-controller", ready_node("new")),
        ("node-lb-controller", ready_node("new")),
        ("node-ipam-controller", relabelled.clone()),
        ("daemonset-controller", relabelled),
        ("service-lb-controller", namespaced("services", "own", json!({ "type": "LoadBalancer" }))),
        ("deployment-controller", workload("deployments")),
        ("cronjob-controller", namespaced("cronjobs", "own", json!({ "schedule": "@daily", "suspend": true }))),
    ] {
        let change = [object];
        let [few, many] = [4, 40].map(wide);
        for fake in [&few, &many] {
            put(fake, &workload("daemonsets"));
        }

        let beside_few = reads_for(&few, controller, &change, wide_reads).await;
        let beside_many = reads_for(&many, controller, &change, wide_reads).await;
        assert!(beside_many < beside_few + 18, "{controller}: {beside_few}, then {beside_many}");
    }
}
