use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use xebec_cached_pod::CachedPod;

use crate::decide::Decision;
use crate::gates::Gates;
use crate::profile::VOLUME_BINDING;
use crate::score::scores;
use crate::tests::{cluster, node, pod, put_with, schedule, three};
use crate::{Profile, Snapshot, VolumeStep};

fn parse<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

fn user_of(name: &str, claim: &str) -> CachedPod {
    pod(name, json!({"spec": {"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": claim}}]}}))
}

/// The node of a pod that mounts this claim, or the message.
fn outcome(snapshot: &Snapshot, claim: &str) -> String {
    put_with(&Profile::default(), &mut snapshot.clone(), user_of("p", claim))
}

fn add_bound_claim(snapshot: &mut Snapshot, name: &str) {
    let metadata = json!({"namespace": "default", "name": name});
    let spec = json!({"claimRef": metadata, "csi": {"driver": "disk", "volumeHandle": name}});
    snapshot.set_claim("default", name, parse(json!({"metadata": metadata, "spec": {"volumeName": name}})));
    snapshot.set_volume(name, parse(json!({"metadata": {"name": name}, "spec": spec})));
}

fn attach(snapshot: &mut Snapshot, driver: &str, node: &str) {
    let spec = json!({"attacher": driver, "nodeName": node, "source": {"persistentVolumeName": "old"}});
    snapshot.set_attachment("a", parse(json!({"spec": spec})));
}

/// The claims `old` and `new`, and the node n1, which attaches this many volumes.
fn with_attach_limit(count: u32) -> Snapshot {
    let mut snapshot = cluster(&[node("n1", "a", json!({}))]);
    let driver = json!({"name": "disk", "nodeID": "n1", "allocatable": {"count": count}});
    snapshot.set_csi_node("n1", parse(json!({"spec": {"drivers": [driver]}})));
    add_bound_claim(&mut snapshot, "old");
    add_bound_claim(&mut snapshot, "new");
    snapshot
}

#[test]
fn a_volume_keeps_its_slot_until_its_attachment_is_gone() {
    let mut snapshot = with_attach_limit(1);
    attach(&mut snapshot, "disk", "n1");
    assert!(outcome(&snapshot, "new").contains("exceed max volume count"));
    assert_eq!(outcome(&snapshot, "old"), "n1");

    snapshot.set_attachment("a", None);
    assert_eq!(outcome(&snapshot, "new"), "n1");
}

#[test]
fn an_attachment_counts_once_and_only_for_its_node_and_driver() {
    for (driver, node) in [("other", "n1"), ("disk", "n2")] {
        let mut snapshot = with_attach_limit(1);
        attach(&mut snapshot, driver, node);
        assert_eq!(outcome(&snapshot, "new"), "n1", "{driver} {node}");
    }

    let mut snapshot = with_attach_limit(2);
    attach(&mut snapshot, "disk", "n1");
    assert_eq!(put_with(&Profile::default(), &mut snapshot, user_of("running", "old")), "n1");
    assert_eq!(outcome(&snapshot, "new"), "n1");
}

const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";

/// Three nodes, and the claims `a`, `b` and `c` of 1Gi, which wait for their pods.
fn with_open_claims(provisioner: &str) -> Snapshot {
    let mut snapshot = three();
    let class = json!({
        "metadata": {"name": "late"}, "provisioner": provisioner, "volumeBindingMode": "WaitForFirstConsumer",
    });
    snapshot.set_class("late", parse(class));
    for name in ["a", "b", "c"] {
        add_open_claim(&mut snapshot, name);
    }
    snapshot
}

fn add_open_claim(snapshot: &mut Snapshot, name: &str) {
    let spec = json!({"storageClassName": "late", "resources": {"requests": {"storage": "1Gi"}}});
    let metadata = json!({"namespace": "default", "name": name, "uid": name});
    snapshot.set_claim("default", name, parse(json!({"metadata": metadata, "spec": spec})));
}

fn add_free_volume(snapshot: &mut Snapshot, name: &str, node: &str, size: &str) {
    let on_node = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [node]});
    let affinity = json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}});
    let spec = json!({"storageClassName": "late", "capacity": {"storage": size}, "nodeAffinity": affinity});
    snapshot.set_volume(name, parse(json!({"metadata": {"name": name}, "spec": spec})));
}

/// Decides about a pod and assumes its step. Returns the name of its volume, or of the node for which that is provisioned.
fn assume(snapshot: &mut Snapshot, name: &str, claim: &str) -> Option<String> {
    let pod = user_of(name, claim);
    let Decision::Bind { node } = schedule(snapshot, &pod) else { return None };
    let steps = snapshot.volume_plan(&snapshot.pending(&pod), &node);
    snapshot.assume_volumes(name, &steps, &node);

    match &steps[0] {
        VolumeStep::Reserve { volume, .. } => volume.metadata.name.clone(),
        VolumeStep::Order { .. } => Some(node),
    }
}

#[test]
fn pods_that_are_tried_in_a_row_take_different_volumes() {
    let snapshot = &mut with_open_claims(NO_PROVISIONER);
    add_free_volume(snapshot, "v1", "n1", "1Gi");
    add_free_volume(snapshot, "v2", "n1", "1Gi");

    assert_eq!(assume(snapshot, "p", "a").as_deref(), Some("v1"));
    assert_eq!(assume(snapshot, "q", "b").as_deref(), Some("v2"));
    assert_eq!(assume(snapshot, "same-claim", "b").as_deref(), Some("v2"));
    assert_eq!(assume(snapshot, "r", "c"), None);

    assert!(!snapshot.forget_volumes("same-claim"));
    assert!(snapshot.forget_volumes("q"));
    assert_eq!(assume(snapshot, "r", "c").as_deref(), Some("v2"));
}

#[test]
fn a_volume_is_assumed_only_until_its_next_version() {
    let snapshot = &mut with_open_claims(NO_PROVISIONER);
    add_free_volume(snapshot, "v", "n1", "1Gi");
    let steps = snapshot.volume_plan(&snapshot.pending(&user_of("p", "a")), "n1");
    snapshot.assume_volumes("p", &steps, "n1");
    assert!(outcome(snapshot, "b").contains("didn't find available persistent volumes"));

    add_free_volume(snapshot, "v", "n1", "1Gi");
    assert_eq!(outcome(snapshot, "b"), "n1");

    snapshot.assume_volumes("p", &steps, "n1");
    assert_eq!(outcome(snapshot, "b"), "n1", "a step of the earlier version takes nothing");
}

#[test]
fn pods_that_share_a_claim_follow_its_assumed_node() {
    let snapshot = &mut with_open_claims("disk");
    let selected = assume(snapshot, "p", "a").unwrap();
    let feasible = |snapshot: &Snapshot| -> Vec<&'static str> {
        let pod = snapshot.pending(&user_of("q", "a"));
        ["n1", "n2", "n3"].into_iter().filter(|node| !snapshot.volume_plan(&pod, node).is_empty()).collect()
    };
    assert_eq!(feasible(snapshot), [selected.as_str()]);

    add_open_claim(snapshot, "a");
    assert_eq!(feasible(snapshot).len(), 3);
}

/// Of n1, n2 and n3, for a pod with these claims.
fn storage_scores(snapshot: &Snapshot, claims: &[&str]) -> Vec<i64> {
    let volumes: Vec<_> = claims.iter().map(|name| json!({"persistentVolumeClaim": {"claimName": name}})).collect();
    let pod = snapshot.pending(&pod("p", json!({"spec": {"volumes": volumes}})));
    let profile = Profile { weights: [(VOLUME_BINDING, 1)].into(), ..Profile::default() };
    scores(&profile, snapshot, &pod, &snapshot.nodes().collect::<Vec<_>>())
}

#[test]
fn the_node_with_the_most_storage_left_scores_highest() {
    let snapshot = &mut with_open_claims("disk");
    assert_eq!(storage_scores(snapshot, &["a"]), [0, 0, 0], "the driver reports no capacity");

    snapshot.set_csi_driver("disk", parse(json!({"spec": {"storageCapacity": true}})));
    for (node, size) in [("n1", "1Gi"), ("n2", "4Gi"), ("n3", "10Gi")] {
        let topology = json!({"matchLabels": {"kubernetes.io/hostname": node}});
        let capacity = json!({"storageClassName": "late", "capacity": size, "nodeTopology": topology});
        snapshot.set_capacity("default", node, parse(capacity));
    }
    assert_eq!(storage_scores(snapshot, &["a"]), [0, 75, 90]);
    assert_eq!(storage_scores(snapshot, &["a", "b"]), [0, 50, 80]);
    assert_eq!(storage_scores(snapshot, &[]), [0, 0, 0]);

    add_free_volume(snapshot, "v", "n3", "5Gi");
    assert_eq!(storage_scores(snapshot, &["a"]), [0, 75, 80]);
    assert_eq!(storage_scores(snapshot, &["a", "b"]), [0, 50, 80], "only the existing volume counts on n3");

    for state in [Some(false), None] {
        snapshot.set_gates(Gates::except("StorageCapacityScoring", state));
        assert_eq!(storage_scores(snapshot, &["a"]), [0, 0, 0]);
    }
}
