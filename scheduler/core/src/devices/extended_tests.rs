use std::sync::Arc;

use serde_json::{Value, json};
use xebec_cached_pod::CachedPod;

use super::{
    ClaimPlan, Preparation,
    tests::{DRIVER, cluster, parse},
};
use crate::{
    Profile, Snapshot,
    decide::Decision,
    gates::Gates,
    hints::{ClusterEvent, QueueingHint},
    profile::{RESOURCES_FIT, Strategy},
    tests::{node, pod, schedule},
};

const GPU: &str = "example.com/gpu";
const IMPLICIT: &str = "deviceclass.resource.kubernetes.io/gpu";

fn add_class(snapshot: &mut Snapshot, name: &str, created: &str) {
    let metadata = json!({"name": name, "creationTimestamp": format!("{created}T00:00:00Z")});
    snapshot.devices.set_class(name, parse(json!({"metadata": metadata, "spec": {"extendedResourceName": GPU}})));
}

/// The class `gpu` provides [`GPU`], and has this many devices on n1.
fn with_class(devices: u32) -> Snapshot {
    let mut snapshot = cluster(devices);
    add_class(&mut snapshot, "gpu", "2027-01-01");
    snapshot.set_gates(Gates::new(|_| Some(true)));
    snapshot
}

fn container(name: &str, resource: &str, count: u32) -> Value {
    json!({"name": name, "resources": {"requests": {"cpu": "10m", resource: count.to_string()}}})
}

fn asking(resource: &str, count: u32) -> CachedPod {
    pod("p", json!({"spec": {"containers": [container("c", resource, count)]}}))
}

/// The chosen node and its writes, or the message.
fn plan(snapshot: &Snapshot, pod: &CachedPod) -> Result<(String, ClaimPlan), String> {
    match schedule(snapshot, pod) {
        Decision::Bind { node } => Ok((node.clone(), snapshot.claim_plan(&snapshot.pending(pod), &node).unwrap())),
        Decision::Unfit(unfit) => Err(unfit.to_string()),
    }
}

#[test]
fn a_class_provides_its_explicit_and_its_implicit_name_through_a_claim_of_the_pod() {
    for resource in [GPU, IMPLICIT] {
        let (node, plan) = plan(&with_class(2), &asking(resource, 2)).unwrap();
        let own = plan.own_claim.unwrap();
        assert_eq!(node, "n1");

        let claim = json!(*own.step.claim);
        let exactly = json!({"deviceClassName": "gpu", "allocationMode": "ExactCount", "count": 2});
        assert_eq!(
            claim["spec"]["devices"]["requests"],
            json!([{"name": "container-0-request-1", "exactly": exactly}])
        );
        assert_eq!(claim["metadata"]["ownerReferences"][0]["uid"], "p");
        assert_eq!(claim["metadata"]["name"], own.status.resource_claim_name);
        assert_eq!(json!(own.step.allocation)["devices"]["results"][1]["device"], "d1");

        let mapping = json!({"containerName": "c", "resourceName": resource, "requestName": "container-0-request-1"});
        assert_eq!(json!(own.status.request_mappings), json!([mapping]));
    }
}

#[test]
fn a_device_plugin_comes_first_on_its_node_and_may_have_more_than_a_claim_can() {
    let snapshot = &mut with_class(1);
    snapshot.set_node(&node("n2", "a", json!({"status": {"allocatable": {GPU: "100"}}})));

    let (node, plan_on_n2) = plan(snapshot, &asking(GPU, 100)).unwrap();
    assert_eq!(node, "n2");
    assert!(plan_on_n2.has_device_resources && plan_on_n2.own_claim.is_none());

    assert_eq!(
        plan(snapshot, &asking(GPU, 101)).unwrap_err(),
        "0/3 nodes are available: 1 Insufficient example.com/gpu, 2 cannot allocate all claims."
    );
}

#[test]
fn init_containers_use_the_devices_of_later_containers_and_share_one_request_for_the_rest() {
    let mut sidecar = container("sidecar", GPU, 1);
    sidecar["restartPolicy"] = json!("Always");
    let init = [container("first", GPU, 3), sidecar, container("second", GPU, 3), container("third", GPU, 1)];
    let pod = pod("p", json!({"spec": {"initContainers": init, "containers": [container("main", GPU, 1)]}}));

    let own = plan(&with_class(4), &pod).unwrap().1.own_claim.unwrap();

    let requests = own.step.claim.spec.devices.as_ref().unwrap().requests.iter().flatten();
    let counts: Vec<_> =
        requests.map(|request| (request.name.as_str(), request.exactly.as_ref().unwrap().count.unwrap())).collect();
    assert_eq!(counts, [("container-1-request-1", 1), ("container-2-request-1", 2), ("container-4-request-1", 1)]);

    let mappings = own.status.request_mappings.iter();
    let mappings: Vec<_> =
        mappings.map(|each| format!("{}:{}", each.container_name, &each.request_name[10..11])).collect();
    assert_eq!(mappings.join(" "), "sidecar:1 main:4 first:1 first:4 first:2 second:4 second:2 third:4");
}

#[test]
fn of_two_classes_with_one_name_the_newer_provides_it() {
    let snapshot = &mut with_class(1);
    add_class(snapshot, "newer", "2027-02-01");
    assert_eq!(snapshot.devices.class_of_resource(GPU), Some("newer"));

    snapshot.devices.set_class("newer", None);
    assert_eq!(snapshot.devices.class_of_resource(GPU), Some("gpu"));
}

#[test]
fn classes_provide_nothing_unless_the_gate_is_known_to_be_on() {
    let snapshot = &mut with_class(1);
    let pod = asking(IMPLICIT, 1);
    assert_eq!(snapshot.preparation(&snapshot.pending(&pod)), None);

    assert!(plan(snapshot, &pod).is_ok());

    for state in [Some(false), None] {
        snapshot.set_gates(Gates::except("DRAExtendedResource", state));
        assert_eq!(snapshot.preparation(&snapshot.pending(&pod)), None);
        assert_eq!(plan(snapshot, &pod).unwrap_err(), format!("0/3 nodes are available: 3 Insufficient {IMPLICIT}."));
    }
}

#[test]
fn the_claim_and_the_status_of_an_earlier_attempt_are_removed_first() {
    let snapshot = &mut with_class(1);
    let mut pod = asking(GPU, 1);
    let own = plan(snapshot, &pod).unwrap().1.own_claim.unwrap();
    let name = own.status.resource_claim_name.clone();

    snapshot.devices.set_claim("default", &name, Some(own.step.claim.clone()));
    assert_eq!(snapshot.preparation(&snapshot.pending(&pod)), Some(Preparation::CleanUp(Some(own.step.claim))));

    snapshot.devices.set_claim("default", &name, None);
    Arc::make_mut(&mut pod.allocation).extended_resource_claim = Some(own.status);
    assert_eq!(snapshot.preparation(&snapshot.pending(&pod)), Some(Preparation::CleanUp(None)));
}

#[test]
fn a_change_of_devices_wakes_a_pod_only_if_a_class_provides_its_resource() {
    let snapshot = &mut cluster(1);
    snapshot.set_gates(Gates::new(|_| Some(true)));
    let hint = QueueingHint::of(&Profile::default(), Arc::new(snapshot.pending(&asking(GPU, 1)))).unwrap();
    assert!(!ClusterEvent::Devices(snapshot).may_help(&hint));

    add_class(snapshot, "gpu", "2027-01-01");
    assert!(ClusterEvent::Devices(snapshot).may_help(&hint));
    assert!(QueueingHint::of(&Profile::default(), Arc::new(snapshot.pending(&asking(GPU, 1)))).is_none());
}

#[test]
fn a_scored_extended_resource_counts_the_devices_of_its_class() {
    let snapshot = &mut with_class(4);
    let pool = json!({"name": "n2", "generation": 1, "resourceSliceCount": 1});
    let spec = json!({"driver": DRIVER, "nodeName": "n2", "pool": pool, "devices": [{"name": "d"}]});
    snapshot.devices.set_slice("t", parse(json!({"spec": spec})));

    for (strategy, node) in [(Strategy::LeastAllocated, "n1"), (Strategy::MostAllocated, "n2")] {
        let profile = Profile {
            strategy,
            weights: [(RESOURCES_FIT, 1)].into(),
            scored_resources: vec![(GPU.to_owned(), 1)],
            ..Profile::default()
        };
        assert_eq!(
            profile.decide(snapshot, &profile.pending(snapshot, &asking(GPU, 1))),
            Decision::Bind { node: node.to_owned() }
        );
    }
}
