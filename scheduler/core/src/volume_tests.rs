use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use xebec_cached_pod::CachedPod;

use crate::tests::{cluster, node, pod, put_with};
use crate::{Profile, Snapshot};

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
