use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::gates::Gates;
use crate::tests::{node, pod, put_with, three};
use crate::{Profile, Snapshot};

fn parse<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

/// The node of a pod with this spec, or the message.
fn outcome(snapshot: &Snapshot, spec: Value) -> String {
    put_with(&Profile::default(), &mut snapshot.clone(), pod("p", json!({"spec": spec})))
}

/// One free volume of 1Gi, a driver without capacity, and claims that wait for their pod.
fn with_storage() -> Snapshot {
    let mut snapshot = three();
    snapshot.set_class("s", parse(json!({"provisioner": "d", "volumeBindingMode": "WaitForFirstConsumer"})));
    snapshot.set_csi_driver("d", parse(json!({"spec": {"storageCapacity": true}})));
    snapshot.set_volume("v", parse(json!({"spec": {"storageClassName": "s", "capacity": {"storage": "1Gi"}}})));
    for (name, size, volume, phase) in [
        ("small", "1Gi", "", "Pending"),
        ("large", "9Gi", "", "Pending"),
        ("named", "1Gi", "gone", "Pending"),
        ("lost", "1Gi", "gone", "Lost"),
    ] {
        let spec = json!({"storageClassName": "s", "volumeName": volume, "resources": {"requests": {"storage": size}}});
        snapshot.set_claim("default", name, parse(json!({"spec": spec, "status": {"phase": phase}})));
    }
    snapshot
}

#[test]
fn claims_are_checked_in_upstreams_order_and_words() {
    let claim = |name: &str| json!({"persistentVolumeClaim": {"claimName": name}});
    for (volumes, expected) in [
        (json!([claim("named")]), ": pod has unbound immediate PersistentVolumeClaims."),
        (json!([claim("lost")]), r#": persistentvolumeclaim "lost" bound to non-existent persistentvolume "gone"."#),
        (json!([claim("lost"), claim("x")]), r#": persistentvolumeclaim "x" not found."#),
        (json!([{"name": "v", "ephemeral": {}}]), ": waiting for ephemeral volume controller"),
        (json!([claim("large")]), ": 1 node(s) did not have enough free storage"),
        (json!([claim("small"), claim("small")]), "n3"),
    ] {
        let spec = json!({"volumes": volumes, "nodeSelector": {"kubernetes.io/hostname": "n3"}});
        let outcome = outcome(&with_storage(), spec);
        assert!(outcome.contains(expected), "{outcome}");
    }
}

#[test]
fn nodes_that_a_daemon_pod_does_not_name_are_not_filtered() {
    let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n1"]}]});
    let required = json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}});
    let outcome = outcome(&three(), json!({"overhead": {"cpu": "3"}, "affinity": {"nodeAffinity": required}}));
    assert!(outcome.ends_with("1 Insufficient cpu, 2 node(s) didn't satisfy plugin(s) [NodeAffinity]."), "{outcome}");
}

#[test]
fn a_nominated_pod_counts_only_on_its_own_node() {
    let mut snapshot = three();
    snapshot.remove_node("n3");
    snapshot.set_nomination(&pod("nominee", json!({})), "n1");
    let term = json!({"topologyKey": "topology.kubernetes.io/zone", "labelSelector": {}});
    let required = json!({"requiredDuringSchedulingIgnoredDuringExecution": [term]});
    assert_eq!(outcome(&snapshot, json!({"affinity": {"podAntiAffinity": required}})), "n2");
}

#[test]
fn a_pod_needs_a_node_that_declares_its_features_unless_the_gate_is_off() {
    let declaring = |features: Value| node("n2", "a", json!({"status": {"declaredFeatures": features}}));
    let rules = json!([{"action": "RestartAllContainers"}]);
    let spec = json!({"containers": [{"name": "c", "restartPolicyRules": rules}]});
    let mut snapshot = three();
    snapshot.set_node(&declaring(json!(["Other"])));
    assert_eq!(
        outcome(&snapshot, spec.clone()),
        "0/3 nodes are available: 3 node(s) didn't match Pod's required features."
    );
    assert!(outcome(&snapshot, json!({"hostUsers": false})).starts_with('n'));

    snapshot.set_node(&declaring(json!(["RestartAllContainersOnContainerExits"])));
    assert_eq!(outcome(&snapshot, spec.clone()), "n2");

    snapshot.remove_node("n2");
    for (state, fits) in [(Some(true), false), (None, false), (Some(false), true)] {
        snapshot.set_gates(Gates::except("NodeDeclaredFeatures", state));
        assert_eq!(outcome(&snapshot, spec.clone()).starts_with('n'), fits, "{state:?}");
    }
}

#[test]
fn a_driver_can_keep_its_pods_from_nodes_on_which_it_is_not_registered() {
    let spec = json!({"volumes": [{"persistentVolumeClaim": {"claimName": "small"}}]});
    let mut snapshot = with_storage();
    snapshot.require_csi_driver("d", true);
    assert_eq!(
        outcome(&snapshot, spec.clone()),
        "0/3 nodes are available: 3 d CSI driver is not installed on the node."
    );
    assert!(outcome(&snapshot, json!({})).starts_with('n'));

    let mut without_gate = snapshot.clone();
    without_gate.set_gates(Gates::except("VolumeLimitScaling", Some(false)));
    assert!(outcome(&without_gate, spec.clone()).starts_with('n'));

    snapshot.set_csi_node("n2", parse(json!({"spec": {"drivers": [{"name": "d", "nodeID": "2"}]}})));
    assert_eq!(outcome(&snapshot, spec), "n2");
}
