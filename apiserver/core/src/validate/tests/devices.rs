//! The verdicts on the features of dynamic resource allocation that later releases turn on.

use serde_json::{Value, json};
use xebec_api::Release;

use super::{VALID, create_in, fields, in_container, object, pod, update_in};

const OLDEST: Release = Release::OLDEST;
const NEWEST: Release = Release::NEWEST;
const SHARE: &str = "123e4567-e89b-12d3-a456-426614174000";

/// A slice with these fields, for all nodes unless they say otherwise.
fn slice(mut spec: Value) -> Value {
    spec["driver"] = json!("gpu.example.com");
    spec["pool"] = json!({"name": "p", "resourceSliceCount": 1});
    if spec["perDeviceNodeSelection"].is_null() {
        spec["allNodes"] = json!(true);
    }
    object("resource.k8s.io/v1", "ResourceSlice", spec)
}

fn slice_of(mut device: Value) -> Value {
    device["name"] = json!("d");
    slice(json!({"devices": [device]}))
}

fn shared(policy: &Value) -> Value {
    slice_of(
        json!({"allowMultipleAllocations": true, "capacity": {"memory": {"value": "10", "requestPolicy": policy}}}),
    )
}

fn claim(mut exactly: Value) -> Value {
    exactly["deviceClassName"] = json!("gpu");
    object("resource.k8s.io/v1", "ResourceClaim", json!({"devices": {"requests": [{"name": "r", "exactly": exactly}]}}))
}

#[test]
fn a_device_loses_the_later_fields_in_the_oldest_release() {
    let device = json!({"name": "d", "taints": [{"key": "k", "effect": "NoSchedule"}], "allowMultipleAllocations": true,
        "bindsToNode": true, "bindingConditions": ["Ready"], "bindingFailureConditions": ["Failed"]});
    let stored = |release| create_in(release, slice_of(device.clone())).unwrap()["spec"]["devices"][0].take();

    assert_eq!(stored(OLDEST), json!({"name": "d"}));
    assert_eq!(stored(NEWEST), device);
}

#[test]
fn a_new_partition_is_refused_if_it_would_lose_its_counters() {
    let partition = slice_of(json!({"consumesCounters": [{"counterSet": "s", "counters": {"c": {"value": "1"}}}]}));
    assert_eq!(fields(create_in(OLDEST, partition.clone())), ["spec.devices[0].consumesCounters"]);
    assert_eq!(fields(create_in(OLDEST, slice_of(json!({"consumesCounters": []})))), VALID);

    let stored = create_in(NEWEST, partition).unwrap();
    let updated = update_in(OLDEST, &stored, "", json!({"spec": {"pool": {"generation": 2}}})).unwrap();
    assert_eq!(updated["spec"]["devices"][0]["consumesCounters"][0]["counterSet"], "s");
}

#[test]
fn counters_nodes_and_binding_conditions_are_validated() {
    let set = json!({"name": "s", "counters": {"c": {"value": "1"}}});
    let tainted = |index: usize| json!({"name": format!("d{index}"), "taints": [{"key": "k", "effect": "None"}]});
    let per_device = |device: Value| slice(json!({"perDeviceNodeSelection": true, "devices": [device]}));
    assert_eq!(fields(create_in(NEWEST, slice(json!({"sharedCounters": [set]})))), VALID);
    assert_eq!(fields(create_in(NEWEST, per_device(json!({"name": "d", "nodeName": "n"})))), VALID);

    for (invalid, field) in [
        (slice(json!({"sharedCounters": [set], "devices": [{"name": "d"}]})), "spec"),
        (slice(json!({"sharedCounters": [set, set]})), "spec.sharedCounters[1]"),
        (slice(json!({"sharedCounters": [{"name": "s"}]})), "spec.sharedCounters[0].counters"),
        (slice(json!({"devices": (0..65).map(tainted).collect::<Vec<_>>()})), "spec.devices"),
        (slice(json!({"devices": [{"name": "d"}, {"name": "d"}]})), "spec.devices[1]"),
        (per_device(json!({"name": "d"})), "spec.devices[0]"),
        (per_device(json!({"name": "d", "nodeName": "n", "allNodes": true})), "spec.devices[0]"),
        (slice_of(json!({"nodeName": "n"})), "spec.devices[0]"),
        (slice_of(json!({"taints": [{"key": "k"}]})), "spec.devices[0].taints[0].effect"),
        (slice_of(json!({"bindingConditions": ["A"]})), "spec.devices[0].bindingFailureConditions"),
        (
            slice_of(json!({"bindingConditions": ["A"], "bindingFailureConditions": ["A"]})),
            "spec.devices[0].bindingFailureConditions[0]",
        ),
    ] {
        assert_eq!(fields(create_in(NEWEST, invalid)), [field]);
    }
}

#[test]
fn a_request_policy_must_fit_its_capacity() {
    let range = |default: &str, range: Value| json!({"default": default, "validRange": range});
    assert_eq!(fields(create_in(NEWEST, shared(&range("4", json!({"min": "2", "max": "8", "step": "2"}))))), VALID);

    for (policy, field) in [
        (json!({"validValues": ["1"]}), ".default"),
        (json!({"default": "1", "validValues": ["1"], "validRange": {"min": "1"}}), ""),
        (json!({"default": "1", "validValues": ["2", "1"]}), ".validValues[1]"),
        (json!({"default": "1", "validValues": ["1", "11"]}), ".validValues[1]"),
        (json!({"default": "3", "validValues": ["1", "2"]}), ".validValues"),
        (range("1", json!({"min": "2"})), ".validRange.default"),
        (range("1", json!({"min": "1", "step": "0"})), ".validRange.step"),
        (range("2", json!({"min": "1", "step": "2"})), ".validRange.step"),
        (range("1", json!({"min": "1", "step": "1u"})), ".validRange.step"),
    ] {
        let expected = format!("spec.devices[0].capacity[memory].requestPolicy{field}");
        assert_eq!(fields(create_in(NEWEST, shared(&policy))), [expected], "{policy}");
    }
}

#[test]
fn fractions_of_a_capacity_count_from_the_newest_release() {
    let middle = Release::of_minor(36).unwrap();
    let values = shared(&json!({"default": "100m", "validValues": ["100m", "200m"]}));
    let off_step = shared(&json!({"default": "250m", "validRange": {"min": "100m", "step": "100m"}}));

    assert_eq!(fields(create_in(middle, values.clone())).len(), 1);
    assert_eq!(fields(create_in(NEWEST, values)), VALID);
    assert_eq!(fields(create_in(middle, off_step.clone())), VALID);
    assert_eq!(fields(create_in(NEWEST, off_step)).len(), 1);
}

#[test]
fn a_toleration_of_any_value_has_none() {
    let tolerating = |toleration: Value| fields(create_in(NEWEST, claim(json!({"tolerations": [toleration]}))));

    assert_eq!(tolerating(json!({"key": "k", "value": "v"})), VALID);
    assert_eq!(
        tolerating(json!({"operator": "Exists", "value": "v"})),
        ["spec.devices.requests[0].exactly.tolerations[0].value"]
    );
}

#[test]
fn a_driver_reports_on_each_share_of_a_device() {
    let stored = create_in(NEWEST, claim(json!({}))).unwrap();
    let status = |reported: &str| {
        let result = json!({"request": "r", "driver": "a.com", "pool": "p", "device": "d", "shareID": SHARE});
        let device = json!({"driver": "a.com", "pool": "p", "device": "d", "shareID": reported});
        json!({"status": {"allocation": {"devices": {"results": [result]}}, "devices": [device]}})
    };
    let share = |release| update_in(release, &stored, "status", status(SHARE)).unwrap()["status"]["devices"][0].take();

    assert_eq!(share(NEWEST)["shareID"], SHARE);
    assert_eq!(
        fields(update_in(NEWEST, &stored, "status", status("1"))),
        ["status.devices[0].shareID", "status.devices[0]"]
    );
}

#[test]
fn an_allocation_is_refused_if_it_would_lose_its_share_or_its_conditions() {
    let pending = create_in(NEWEST, claim(json!({}))).unwrap();
    for (field, value) in [("shareID", json!(SHARE)), ("bindingConditions", json!(["Attached"]))] {
        let result = json!({"request": "r", "driver": "a.com", "pool": "p", "device": "d", field: value});
        let allocation = json!({"status": {"allocation": {"devices": {"results": [result]}}}});

        let refused = fields(update_in(OLDEST, &pending, "status", allocation));
        assert_eq!(refused, [format!("status.allocation.devices.results[0].{field}")]);
    }
}

#[test]
fn a_driver_reports_on_a_share_that_was_allocated_before_the_release_was_lowered() {
    let result = json!({"request": "r", "driver": "a.com", "pool": "p", "device": "d", "shareID": SHARE});
    let allocation = json!({"status": {"allocation": {"devices": {"results": [result]}}}});
    let pending = create_in(NEWEST, claim(json!({}))).unwrap();
    let allocated = update_in(NEWEST, &pending, "status", allocation).unwrap();

    let device = json!({"driver": "a.com", "pool": "p", "device": "d", "shareID": SHARE});
    let reported = update_in(OLDEST, &allocated, "status", json!({"status": {"devices": [device]}})).unwrap();

    assert_eq!(reported["status"]["devices"][0]["shareID"], SHARE);
}

#[test]
fn a_class_provides_only_what_is_an_extended_resource() {
    let class = |name: &str| object("resource.k8s.io/v1", "DeviceClass", json!({"extendedResourceName": name}));

    assert_eq!(create_in(OLDEST, class("example.com/gpu")).unwrap()["spec"], json!({}));
    assert_eq!(fields(create_in(NEWEST, class("example.com/gpu"))), VALID);
    for name in ["gpu", "kubernetes.io/gpu", "requests.example.com/gpu"] {
        assert_eq!(fields(create_in(NEWEST, class(name))), ["spec.extendedResourceName"], "{name}");
    }
}

#[test]
fn a_pods_extended_claim_maps_what_its_containers_request() {
    let gpus = json!({"example.com/gpu": "1"});
    let stored =
        create_in(NEWEST, pod(in_container(json!({"resources": {"limits": gpus, "requests": gpus}})))).unwrap();
    let record = |release, resource: &str| {
        let mapping = json!({"containerName": "c", "resourceName": resource, "requestName": "r"});
        let status = json!({"extendedResourceClaimStatus": {"resourceClaimName": "x", "requestMappings": [mapping]}});
        update_in(release, &stored, "status", json!({"status": status}))
    };

    assert!(record(OLDEST, "example.com/gpu").unwrap()["status"]["extendedResourceClaimStatus"].is_null());
    assert!(record(NEWEST, "example.com/gpu").unwrap()["status"]["extendedResourceClaimStatus"].is_object());
    assert_eq!(
        fields(record(NEWEST, "example.com/other")),
        ["status.extendedResourceClaimStatus.requestMappings[0].resourceName"]
    );
}
