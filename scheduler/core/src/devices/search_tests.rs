//! Taints, partitions and shares.

use k8s_openapi::api::resource::v1alpha3::DeviceTaintRuleSpec;
use serde_json::{Value, json};

use super::tests::{DRIVER, NONE_FREE, claim, cluster, outcome, parse, watch};
use crate::{ClaimStep, Snapshot, gates::Gates};

/// Publishes one of the `slices` of the pool `p`.
pub(super) fn publish(snapshot: &mut Snapshot, name: &str, slices: u32, mut spec: Value) {
    spec["driver"] = json!(DRIVER);
    spec["pool"] = json!({"name": "p", "generation": 1, "resourceSliceCount": slices});
    snapshot.devices.set_slice(name, parse(json!({"spec": spec})));
}

/// A cluster with these devices on n1.
pub(super) fn with_devices(devices: Value) -> Snapshot {
    let mut snapshot = cluster(0);
    publish(&mut snapshot, "devices", 1, json!({"nodeName": "n1", "devices": devices}));
    snapshot
}

/// A claim's `devices`, with a request `a`, `b`, ... for each set of fields.
pub(super) fn asking(requests: &[Value]) -> Value {
    let request = |(fields, name): (&Value, &str)| {
        let mut exactly = fields.clone();
        exactly["deviceClassName"] = json!("gpu");
        json!({"name": name, "exactly": exactly})
    };
    json!({"requests": requests.iter().zip(["a", "b", "c"]).map(request).collect::<Vec<_>>()})
}

fn one() -> Value {
    asking(&[json!({})])
}

pub(super) fn first_result(step: &ClaimStep) -> Value {
    json!(step.allocation)["devices"]["results"][0].clone()
}

/// Allocates a claim, and shows that through the watch.
fn allocate(snapshot: &mut Snapshot, name: &str, devices: Value) -> ClaimStep {
    let step = claim(snapshot, name, devices).unwrap();
    watch(snapshot, &step, "2", json!({"allocation": step.allocation}));
    step
}

#[test]
fn a_tainted_device_goes_only_to_a_request_that_tolerates_it() {
    for (effect, toleration, expected) in [
        ("None", json!({"key": "other"}), "a=d"),
        ("NoSchedule", json!({"key": "other", "operator": "Exists"}), NONE_FREE),
        ("NoSchedule", json!({"key": "k", "value": "other"}), NONE_FREE),
        ("NoSchedule", json!({"key": "k", "value": "v"}), "a=d"),
        ("NoExecute", json!({"operator": "Exists", "effect": "NoSchedule"}), NONE_FREE),
        ("NoExecute", json!({"operator": "Exists"}), "a=d"),
    ] {
        let taints = json!([{"key": "k", "value": "v", "effect": effect}]);
        let snapshot = &mut with_devices(json!([{"name": "d", "taints": taints}]));
        for mode in ["ExactCount", "All"] {
            let devices = asking(&[json!({"allocationMode": mode, "tolerations": [toleration]})]);
            assert_eq!(outcome(snapshot, devices), expected, "{effect} {toleration} {mode}");
        }
    }
}

#[test]
fn the_chosen_alternatives_tolerations_are_copied_into_the_allocation() {
    let snapshot = &mut with_devices(json!([{"name": "d", "taints": [{"key": "k", "effect": "NoExecute"}]}]));
    let tolerations = json!([{"key": "k", "operator": "Exists", "tolerationSeconds": 5}]);
    let alternatives = json!([
        {"name": "x", "deviceClassName": "gpu"},
        {"name": "y", "deviceClassName": "gpu", "tolerations": tolerations},
    ]);

    let step = claim(snapshot, "c", json!({"requests": [{"name": "a", "firstAvailable": alternatives}]})).unwrap();

    assert_eq!(first_result(&step)["request"], "a/y");
    assert_eq!(first_result(&step)["tolerations"], tolerations);
}

#[test]
fn a_rule_taints_the_devices_that_it_selects_until_it_is_changed_or_removed() {
    let snapshot = &mut with_devices(json!([{"name": "d0"}, {"name": "d1"}]));
    for (selector, expected) in [
        (json!({}), NONE_FREE),
        (Value::Null, "a=d0"),
        (json!({"device": "d0"}), "a=d1"),
        (json!({"driver": DRIVER, "pool": "other"}), "a=d0"),
        (json!({"driver": DRIVER, "pool": "p"}), NONE_FREE),
    ] {
        let rule = json!({"deviceSelector": selector, "taint": {"key": "k", "effect": "NoSchedule"}});
        snapshot.devices.set_taint_rule("r", parse::<DeviceTaintRuleSpec>(rule).as_deref());
        assert_eq!(outcome(snapshot, one()), expected, "{selector}");
    }

    let mut without_gate = snapshot.clone();
    without_gate.set_gates(Gates::except("DRADeviceTaintRules", Some(false)));
    assert_eq!(outcome(&mut without_gate, one()), "a=d0");

    snapshot.devices.set_taint_rule("r", None);
    assert_eq!(outcome(snapshot, one()), "a=d0");
}

fn partition(name: &str, memory: &str) -> Value {
    json!({"name": name, "consumesCounters": [{"counterSet": "gpu", "counters": {"memory": {"value": memory}}}]})
}

fn counters(set: &str, counter: &str) -> Value {
    json!({"nodeName": "n1", "sharedCounters": [{"name": set, "counters": {counter: {"value": "8Gi"}}}]})
}

/// A GPU of 8Gi on n1, and the slice with its partitions.
fn partitioned(spec: Value) -> Snapshot {
    let mut snapshot = cluster(0);
    publish(&mut snapshot, "counters", 2, counters("gpu", "memory"));
    publish(&mut snapshot, "devices", 2, spec);
    snapshot
}

#[test]
fn partitions_are_allocated_while_their_counters_last() {
    let devices = [partition("whole", "8Gi"), partition("left", "4Gi"), partition("right", "4Gi")];
    let snapshot = &mut partitioned(json!({"nodeName": "n1", "devices": devices}));
    assert_eq!(outcome(snapshot, asking(&[json!({"count": 2})])), "a=left a=right");
    assert_eq!(outcome(snapshot, asking(&[json!({"allocationMode": "All"})])), NONE_FREE);

    let first = claim(snapshot, "first", one()).unwrap();
    snapshot.devices.assume(&first.claim, first.allocation.clone());
    assert_eq!(outcome(snapshot, one()), NONE_FREE);

    snapshot.devices.forget(&first.claim);
    assert_eq!(outcome(snapshot, one()), "a=whole");
}

#[test]
fn devices_that_name_their_nodes_share_counters_across_them() {
    let devices = [("d2", "n2"), ("d3", "n3")].map(|(name, node)| {
        let mut device = partition(name, "6Gi");
        device["nodeName"] = json!(node);
        device
    });
    let snapshot = &mut partitioned(json!({"perDeviceNodeSelection": true, "devices": devices}));

    let step = allocate(snapshot, "first", one());

    let node = first_result(&step)["device"].as_str().unwrap().replace('d', "n");
    let selector = json!(step.allocation)["nodeSelector"].clone();
    assert_eq!(selector["nodeSelectorTerms"][0]["matchFields"][0]["values"], json!([node]));
    assert_eq!(outcome(snapshot, one()), NONE_FREE);
}

#[test]
fn a_pool_whose_devices_consume_unknown_counters_is_invalid() {
    for (set, counter) in [("other", "memory"), ("gpu", "other")] {
        let snapshot = &mut partitioned(json!({"nodeName": "n1", "devices": [partition("d", "1Gi")]}));
        publish(snapshot, "counters", 2, counters(set, counter));

        let message = outcome(snapshot, one());
        assert!(message.contains("1 invalid resource pools were encountered"), "{message}");
    }
}

fn shared(name: &str, policy: Value) -> Value {
    json!({"name": name, "allowMultipleAllocations": true, "capacity": {"memory": {"value": "8Gi", "requestPolicy": policy}}})
}

fn memory(amount: &str) -> Value {
    json!({"capacity": {"requests": {"memory": amount}}})
}

#[test]
fn a_request_is_rounded_up_by_the_devices_policy() {
    let range = json!({"default": "1Gi", "validRange": {"min": "1Gi", "step": "2Gi", "max": "5Gi"}});
    let fractions = json!({"default": "200m", "validRange": {"min": "200m", "step": "100m"}});
    let values = json!({"default": "1Gi", "validValues": ["1Gi", "4Gi"]});
    for (policy, request, expected) in [
        (&Value::Null, json!({}), Some("8Gi")),
        (&Value::Null, memory("3Gi"), Some("3Gi")),
        (&Value::Null, memory("9Gi"), None),
        (&Value::Null, memory("-1"), None),
        (&Value::Null, json!({"capacity": {"requests": {"cores": "1"}}}), None),
        (&range, json!({}), Some("1Gi")),
        (&range, memory("1"), Some("1Gi")),
        (&range, memory("2Gi"), Some("3Gi")),
        (&range, memory("6Gi"), None),
        (&range, memory("1e26"), None),
        (&fractions, memory("250m"), Some("300m")),
        (&values, memory("2Gi"), Some("4Gi")),
        (&values, memory("5Gi"), None),
    ] {
        let snapshot = &mut with_devices(json!([shared("d", policy.clone())]));
        let result = claim(snapshot, "c", asking(std::slice::from_ref(&request))).map(|step| first_result(&step));
        assert_eq!(result.unwrap_or_default()["consumedCapacity"]["memory"].as_str(), expected, "{policy} {request}");
    }
}

#[test]
fn shares_are_allocated_while_the_capacity_lasts_and_one_in_flight_counts_once() {
    let snapshot = &mut with_devices(json!([shared("d", Value::Null)]));
    let first = claim(snapshot, "first", asking(&[memory("4Gi")])).unwrap();
    snapshot.devices.assume(&first.claim, first.allocation.clone());
    assert_eq!(outcome(snapshot, asking(&[memory("5Gi")])), NONE_FREE);

    watch(snapshot, &first, "2", json!({"allocation": first.allocation}));
    assert_eq!(outcome(snapshot, asking(&[memory("2Gi"), memory("2Gi")])), "a=d b=d");
    assert_eq!(outcome(snapshot, asking(&[memory("2Gi"), memory("3Gi")])), NONE_FREE);

    snapshot.devices.superseded(&first.claim);
    assert_eq!(outcome(snapshot, asking(&[memory("5Gi")])), NONE_FREE);
    watch(snapshot, &first, "3", json!({}));
    assert_eq!(outcome(snapshot, asking(&[memory("8Gi")])), "a=d");
}

#[test]
fn each_share_has_its_own_uuid() {
    let snapshot = &mut with_devices(json!([shared("d", Value::Null)]));
    let mut ids = std::collections::BTreeSet::new();
    for name in ["first", "second"] {
        let step = allocate(snapshot, name, asking(&[memory("1Gi"), memory("1Gi")]));
        let results = step.allocation.unwrap().devices.unwrap().results.unwrap();
        ids.extend(results.into_iter().map(|result| result.share_id.unwrap()));
    }

    assert_eq!(ids.len(), 4);
    assert!(ids.iter().all(|id| id.split('-').map(str::len).eq([8, 4, 4, 4, 12])), "{ids:?}");
}

#[test]
fn a_capacity_request_selects_among_exclusive_devices_and_takes_one_whole() {
    let sized = |name: &str, amount: &str| json!({"name": name, "capacity": {"memory": {"value": amount}}});
    let snapshot = &mut with_devices(json!([sized("small", "1Gi"), sized("large", "8Gi")]));

    let step = allocate(snapshot, "first", asking(&[memory("2Gi")]));

    assert_eq!(first_result(&step), json!({"request": "a", "driver": DRIVER, "pool": "p", "device": "large"}));
    assert_eq!(outcome(snapshot, asking(&[memory("2Gi")])), NONE_FREE);
}

#[test]
fn a_shared_partition_draws_on_its_counters_once() {
    let mut device = partition("d", "8Gi");
    device["allowMultipleAllocations"] = json!(true);
    let snapshot = &mut partitioned(json!({"nodeName": "n1", "devices": [device, partition("other", "1Gi")]}));

    allocate(snapshot, "first", asking(&[json!({}), json!({})]));

    assert_eq!(outcome(snapshot, one()), "a=d");
    assert_eq!(outcome(snapshot, asking(&[json!({"count": 2})])), NONE_FREE);
}

#[test]
fn a_distinct_attribute_keeps_requests_off_the_same_device() {
    let on_card = |name: &str, card: u32| json!({"name": name, "allowMultipleAllocations": true, "attributes": {"card": {"int": card}}});
    let snapshot = &mut with_devices(json!([on_card("d0", 0), on_card("d1", 0), on_card("d2", 1)]));
    let mut devices = asking(&[json!({}), json!({})]);
    assert_eq!(outcome(snapshot, devices.clone()), "a=d0 b=d0");

    devices["constraints"] = json!([{"distinctAttribute": format!("{DRIVER}/card")}]);
    assert_eq!(outcome(snapshot, devices), "a=d0 b=d2");
}

#[test]
fn a_search_that_used_the_selector_results_of_another_node_can_be_repeated() {
    let device = |name: String, index: u32| json!({"name": name, "attributes": {"index": {"int": index}}});
    let loops = "[0, 1, 2, 3, 4, 5, 6, 7, 8, 9].exists(x, ".repeat(3);
    let expression = format!("{loops}device.attributes['{DRIVER}'].index == 1)))");
    let selector = xebec_cel::DeviceSelector::compile(&expression).unwrap();
    let (_, cost) = selector.matches_with_cost(DRIVER, &device("d".to_owned(), 0));

    // Together they cost more than the steps of one node, and less than those of two.
    let mut devices: Vec<_> = (0..2_200_000 / cost).map(|number| device(format!("d{number}"), 0)).collect();
    devices.push(device("last".to_owned(), 1));
    let snapshot = &mut cluster(0);
    publish(snapshot, "devices", 1, json!({"allNodes": true, "devices": devices}));

    assert_eq!(outcome(snapshot, asking(&[json!({"selectors": [{"cel": {"expression": expression}}]})])), "a=last");
}

#[test]
fn a_selector_can_ask_for_a_shared_device() {
    let snapshot = &mut with_devices(json!([{"name": "exclusive"}, shared("shared", Value::Null)]));
    let selectors = json!([{"cel": {"expression": "device.allowMultipleAllocations"}}]);

    assert_eq!(outcome(snapshot, asking(&[json!({"selectors": selectors})])), "a=shared");
}

#[test]
fn without_shares_a_device_goes_whole_to_one_claim_and_never_beside_a_share() {
    for state in [Some(false), None] {
        let devices = ["used", "free"].map(|name| json!({"name": name, "allowMultipleAllocations": true}));
        let snapshot = &mut with_devices(json!(devices));
        assert!(first_result(&allocate(snapshot, "share", one()))["shareID"].is_string());

        snapshot.set_gates(Gates::except("DRAConsumableCapacity", state));
        let whole = first_result(&allocate(snapshot, "whole", one()));
        assert_eq!((&whole["device"], &whole["shareID"]), (&json!("free"), &Value::Null));
        assert_eq!(outcome(snapshot, one()), NONE_FREE);

        snapshot.set_gates(Gates::default());
        assert_eq!(outcome(snapshot, asking(&[json!({"count": 2})])), NONE_FREE);
    }
}

#[test]
fn a_stored_field_follows_its_gate_and_is_safe_while_that_is_unknown() {
    let tainted = json!({"name": "d", "taints": [{"key": "k", "effect": "NoSchedule"}]});
    let attachable = json!({"name": "d", "bindingConditions": ["Attached"], "bindingFailureConditions": ["Failed"]});

    for (gate, device, on_off_unknown) in [
        ("DRADeviceTaints", tainted, [NONE_FREE, "a=d", NONE_FREE]),
        ("DRADeviceBindingConditions", attachable, ["a=d", NONE_FREE, NONE_FREE]),
        ("DRAPartitionableDevices", partition("d", "4Gi"), ["a=d", NONE_FREE, "a=d"]),
    ] {
        let snapshot = &mut partitioned(json!({"nodeName": "n1", "devices": [device]}));
        let outcomes = [Some(true), Some(false), None].map(|state| {
            snapshot.set_gates(Gates::except(gate, state));
            outcome(snapshot, one())
        });
        assert_eq!(outcomes, on_off_unknown, "{gate}");
    }
}
