//! Work that must not grow with the cluster, and the indexes that keep it small.

use std::{sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::Service;
use serde_json::{Value, json};
use xebec_cached_pod::CachedPod;

use crate::{
    PodInfo, Profile, SchedulingQueue, Snapshot,
    hints::{ClusterEvent, QueueingHint},
    spread::soft_costs,
    tests::{node, pod, put_with, three},
    visits,
};

const REPLICAS: usize = 30;

/// The alphabetically first label is common to all Deployments.
fn labels(deployment: usize) -> Value {
    json!({"app": "a", "name": format!("d{deployment}")})
}

fn replica(deployment: usize, spec: Value) -> CachedPod {
    let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "controller": true});
    pod("new", json!({"metadata": {"labels": labels(deployment), "ownerReferences": [owner]}, "spec": spec}))
}

fn service(name: &str, selector: Value) -> Service {
    let service = json!({"metadata": {"namespace": "default", "name": name}, "spec": {"selector": selector}});
    serde_json::from_value(service).unwrap()
}

fn join(snapshot: &mut Snapshot, index: usize) {
    let fields = json!({"metadata": {"labels": {"os": "linux"}}, "status": {"allocatable": {"pods": "110"}}});
    snapshot.set_node(&node(&format!("n{index}"), &format!("z{}", index % 3), fields));
}

/// As many Deployments as nodes, in one namespace. A fifth of them have a Service.
fn cluster_of(nodes: usize) -> Snapshot {
    let mut snapshot = Snapshot::new();
    for index in 0..nodes {
        join(&mut snapshot, index);
        if index % 5 == 0 {
            snapshot.set_service(&service(&format!("s{index}"), labels(index)));
        }

        let mut pod = replica(index, json!({}));
        for ordinal in 0..REPLICAS {
            pod.metadata.uid = Some(format!("{index}-{ordinal}"));
            pod.node_name = format!("n{}", (index + ordinal) % nodes);
            snapshot.update_pod(&pod);
        }
    }
    snapshot
}

#[test]
fn only_the_share_of_nodes_to_score_grows_with_the_cluster() {
    let profile = Profile::default();
    let term = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": labels(8)}});
    let apart = json!({"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 1, "podAffinityTerm": term}]});
    let pods = [
        replica(5, json!({})),
        replica(6, json!({})),
        replica(7, json!({"nodeSelector": {"os": "linux"}})),
        replica(8, json!({"affinity": {"podAntiAffinity": apart}})),
    ];

    let [small, large] = [200, 1_000].map(|nodes| {
        let snapshot = cluster_of(nodes);
        pods.clone().map(|pod| {
            visits::during(|| put_with(&profile, &mut snapshot.clone(), pod)) - profile.feasible_nodes_max(nodes)
        })
    });

    assert_eq!(small, large);
    assert!(large.iter().all(|visits| (REPLICAS..4 * REPLICAS).contains(visits)), "{large:?}");
}

#[test]
fn a_node_joins_and_changes_without_a_pass_over_the_others() {
    let mut snapshot = Snapshot::new();
    for index in (0..1_000).chain([0]) {
        assert!(visits::during(|| join(&mut snapshot, index)) < 20);
    }

    assert_eq!(snapshot.node_count(), 1_000);
    assert!(snapshot.nodes().is_sorted_by_key(|node| &node.name));
}

#[test]
fn an_event_reads_only_the_queued_pods_that_it_could_wake() {
    let now = Duration::ZERO;
    let mut queue = SchedulingQueue::new();
    for index in 0..1_000 {
        queue.add(&format!("p{index}"), 0, 0);
    }

    let unschedulable = queue.pop(now).unwrap();
    let hint = QueueingHint::of(&Profile::default(), Arc::new(PodInfo::of(&pod("p", json!({})))));
    queue.set_hint(&unschedulable, hint);
    queue.failed(&unschedulable, false, now);

    assert_eq!(visits::during(|| queue.observe(&ClusterEvent::NoRoom, now)), 0);
    assert_eq!(visits::during(|| queue.changed(now)), 1);
    assert_eq!(visits::during(|| queue.changed(now)), 0);
}

#[test]
fn replicas_share_their_labels_and_spec() {
    let snapshot = cluster_of(1);
    let pods: Vec<_> = snapshot.node("n0").unwrap().pods().collect();

    assert!(Arc::ptr_eq(&pods[0].labels, &pods[1].labels));
    assert!(Arc::ptr_eq(&pods[0].spec, &pods[1].spec));
}

#[test]
fn spreading_follows_changes_of_nodes_and_services() {
    let costs = |snapshot: &Snapshot| -> Vec<i64> {
        let nodes: Vec<_> = snapshot.nodes().collect();
        let costs = soft_costs(&Profile::default(), snapshot, &PodInfo::of(&pod("p", json!({}))), &nodes);
        costs.into_iter().flatten().flatten().collect()
    };
    let mut snapshot = three();
    snapshot.set_service(&service("s", json!({"app": "a"})));
    snapshot.update_pod(&pod("placed", json!({"spec": {"nodeName": "n1"}})));
    assert_eq!(costs(&snapshot), [9, 7, 6]);

    snapshot.remove_node("n1");
    assert_eq!(costs(&snapshot), [6, 6]);

    snapshot.set_node(&node("n1", "b", json!({})));
    assert_eq!(costs(&snapshot), [9, 6, 7]);

    snapshot.set_service(&service("s", json!({"app": "b"})));
    assert!(costs(&snapshot).is_empty());
}
