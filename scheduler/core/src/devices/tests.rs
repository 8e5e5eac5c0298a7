use std::sync::Arc;

use k8s_openapi::api::resource::v1::ResourceClaim;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use xebec_cached_pod::CachedPod;

use crate::{
    ClaimProblem, ClaimStep, PodInfo, Snapshot,
    decide::Decision,
    tests::{pod, schedule, three},
};

pub(super) const DRIVER: &str = "gpu.example.com";

pub(super) fn parse<K: DeserializeOwned>(value: Value) -> Option<Arc<K>> {
    Some(Arc::new(serde_json::from_value(value).unwrap()))
}

/// Device `dN` has the index N, and is on NUMA node N modulo 2.
fn publish(
    snapshot: &mut Snapshot,
    name: &str,
    node: &str,
    indexes: std::ops::Range<u32>,
    generation: u32,
    slices: u32,
) {
    let devices: Vec<_> = indexes
        .map(|index| json!({"name": format!("d{index}"), "attributes": {"index": {"int": index}, "numa": {"int": index % 2}}}))
        .collect();
    let pool = json!({"name": node, "generation": generation, "resourceSliceCount": slices});
    snapshot.devices.set_slice(
        name,
        parse(json!({"spec": {"driver": DRIVER, "nodeName": node, "pool": pool, "devices": devices}})),
    );
}

pub(super) fn cluster(devices: u32) -> Snapshot {
    let mut snapshot = three();
    let spec = json!({
        "selectors": [{"cel": {"expression": format!("device.driver == '{DRIVER}'")}}],
        "config": [{"opaque": {"driver": DRIVER, "parameters": {"of": "class"}}}],
    });
    snapshot.devices.set_class("gpu", parse(json!({"metadata": {"name": "gpu"}, "spec": spec})));
    snapshot.devices.mark_synced();
    publish(&mut snapshot, "s", "n1", 0..devices, 1, 1);
    snapshot
}

/// A `count` of 0 asks for all.
fn ask(name: &str, count: u64, condition: &str) -> Value {
    let selectors = json!([{"cel": {"expression": format!("device.attributes['{DRIVER}'].{condition}")}}]);
    let mode = if count == 0 { "All" } else { "ExactCount" };
    json!({"name": name, "deviceClassName": "gpu", "allocationMode": mode, "count": count, "selectors": selectors})
}

fn exactly(name: &str, count: u64, condition: &str) -> Value {
    json!({"name": name, "exactly": ask(name, count, condition)})
}

fn any(count: u64) -> Value {
    json!({"requests": [exactly("a", count, "index >= 0")]})
}

pub(super) fn user_of(claim: &str) -> CachedPod {
    pod("p", json!({"spec": {"resourceClaims": [{"name": "gpu", "resourceClaimName": claim}]}}))
}

pub(super) fn claim(snapshot: &mut Snapshot, name: &str, devices: Value) -> Result<ClaimStep, String> {
    let metadata = json!({"namespace": "default", "name": name, "uid": name, "resourceVersion": "1"});
    snapshot.devices.set_claim("default", name, parse(json!({"metadata": metadata, "spec": {"devices": devices}})));
    match schedule(snapshot, &user_of(name)) {
        Decision::Bind { node } => {
            Ok(snapshot.claim_plan(&snapshot.pending(&user_of(name)), &node).unwrap().steps.remove(0))
        }
        Decision::Unfit(unfit) => Err(unfit.to_string()),
    }
}

pub(super) fn outcome(snapshot: &mut Snapshot, devices: Value) -> String {
    claim(snapshot, "c", devices).map_or_else(
        |message| message,
        |step| {
            let results = step.allocation.unwrap().devices.unwrap().results.unwrap();
            results.iter().map(|result| format!("{}={}", result.request, result.device)).collect::<Vec<_>>().join(" ")
        },
    )
}

pub(super) fn watch(snapshot: &mut Snapshot, step: &ClaimStep, version: &str, status: Value) -> Arc<ResourceClaim> {
    let mut claim = json!(*step.claim);
    claim["metadata"]["resourceVersion"] = json!(version);
    claim["status"] = status;
    snapshot.devices.set_claim("default", step.claim.metadata.name.as_ref().unwrap(), parse(claim.clone()));
    parse(claim).unwrap()
}

pub(super) const NONE_FREE: &str = "0/3 nodes are available: 3 cannot allocate all claims.";

#[test]
fn the_first_solution_in_the_order_of_requests_and_devices_is_allocated() {
    let same_numa = |requests: Value| json!([{"matchAttribute": format!("{DRIVER}/numa"), "requests": requests}]);
    let two = json!([exactly("a", 1, "index >= 0"), exactly("b", 1, "index == 3")]);
    let alternatives = json!({"name": "a", "firstAvailable": [ask("x", 5, "index >= 0"), ask("y", 1, "index == 2"), ask("z", 1, "index == 0")]});
    for (devices, expected) in [
        (json!({}), ""),
        (any(2), "a=d0 a=d1"),
        (any(5), NONE_FREE),
        (json!({"requests": [exactly("a", 0, "numa == 1")]}), "a=d1 a=d3"),
        (json!({"requests": [exactly("a", 0, "numa == 2")]}), NONE_FREE),
        (json!({"requests": [exactly("a", 1, "index >= 0"), exactly("b", 1, "index == 0")]}), "a=d1 b=d0"),
        (json!({"requests": two, "constraints": same_numa(json!([]))}), "a=d1 b=d3"),
        (json!({"requests": two, "constraints": same_numa(json!(["b"]))}), "a=d0 b=d3"),
        (json!({"requests": two, "constraints": [{"matchAttribute": "other.example.com/numa"}]}), NONE_FREE),
        (json!({"requests": [alternatives]}), "a/y=d2"),
        (json!({"requests": [alternatives, exactly("b", 1, "index == 2")]}), "a/z=d0 b=d2"),
    ] {
        assert_eq!(outcome(&mut cluster(4), devices.clone()), expected, "{devices}");
    }
}

#[test]
fn a_claim_that_cannot_work_says_why() {
    for (requests, expected) in [
        (json!([{"name": "a", "exactly": {"deviceClassName": "tpu"}}]), "device class tpu does not exist"),
        (json!([exactly("a", 1, "absent == 1")]), "claim default/c, request a: CEL runtime error"),
        (json!([exactly("a", i64::MAX as u64, "index >= 0")]), "the limit is 32 devices"),
        (
            json!([exactly("a", 16, "index >= 0"), exactly("b", 1, "index < 0")]),
            "1 timed out trying to allocate devices",
        ),
    ] {
        let message = outcome(&mut cluster(64), json!({"requests": requests}));
        assert!(message.contains(expected), "{message}");
    }
    assert_eq!(
        cluster(1).check_claims(&PodInfo::of(&user_of("c"))).err(),
        Some(ClaimProblem::NotFound("c".to_owned()))
    );
}

#[test]
fn a_device_is_taken_until_the_watch_shows_the_outcome_of_its_allocation() {
    let snapshot = &mut cluster(1);
    let step = claim(snapshot, "first", any(1)).unwrap();
    snapshot.devices.assume(&step.claim, step.allocation.clone());
    assert_eq!(snapshot.check_claims(&PodInfo::of(&user_of("first"))).err(), Some(ClaimProblem::NotReady));

    let with_finalizer = watch(snapshot, &step, "2", json!({}));
    snapshot.devices.superseded(&with_finalizer);
    assert_eq!(outcome(snapshot, any(1)), NONE_FREE);

    watch(snapshot, &step, "3", json!({"allocation": step.allocation}));
    assert_eq!(snapshot.check_claims(&PodInfo::of(&user_of("first"))).err(), None);
    assert_eq!(outcome(snapshot, any(0)), NONE_FREE);
    let admin = json!({"requests": [{"name": "a", "exactly": {"deviceClassName": "gpu", "adminAccess": true}}]});
    assert_eq!(outcome(snapshot, admin), "a=d0");

    watch(snapshot, &step, "4", json!({}));
    assert_eq!(outcome(snapshot, any(1)), "a=d0");
}

#[test]
fn only_the_complete_newest_generation_of_a_pool_counts() {
    let snapshot = &mut cluster(1);
    publish(snapshot, "t", "n1", 1..2, 2, 2);
    assert_eq!(outcome(snapshot, any(1)), NONE_FREE);
    publish(snapshot, "u", "n1", 1..2, 2, 2);
    assert!(outcome(snapshot, any(1)).contains("1 invalid resource pools were encountered"));
    publish(snapshot, "u", "n1", 2..3, 2, 2);
    assert_eq!(outcome(snapshot, any(0)), "a=d1 a=d2");
}

#[test]
fn the_node_with_the_earlier_alternative_wins_and_only_its_configuration_is_kept() {
    let snapshot = &mut cluster(1);
    publish(snapshot, "t", "n2", 1..2, 1, 1);
    let config =
        |request: &str| json!({"requests": [request], "opaque": {"driver": DRIVER, "parameters": {"of": request}}});

    for (first, second, node) in [("index == 0", "index == 1", "n1"), ("index == 1", "index == 0", "n2")] {
        let requests = json!([{"name": "a", "firstAvailable": [ask("x", 1, first), ask("y", 1, second)]}]);
        let step =
            claim(snapshot, "c", json!({"requests": requests, "config": [config("a/y"), config("a/x")]})).unwrap();

        let allocation = json!(step.allocation);
        assert_eq!(allocation["nodeSelector"]["nodeSelectorTerms"][0]["matchFields"][0]["values"], json!([node]));
        let config = allocation["devices"]["config"].as_array().unwrap();
        assert_eq!(
            config.iter().map(|entry| &entry["opaque"]["parameters"]["of"]).collect::<Vec<_>>(),
            ["class", "a/x"]
        );
    }
}

#[test]
fn a_claim_on_a_lost_node_is_deallocated_unless_another_pod_uses_it() {
    let snapshot = &mut cluster(1);
    let step = claim(snapshot, "c", any(1)).unwrap();
    snapshot.remove_node("n1");

    for (consumer, is_deallocated) in [("p", true), ("other", false)] {
        let reserved = json!([{"resource": "pods", "name": consumer, "uid": consumer}]);
        watch(snapshot, &step, "2", json!({"allocation": step.allocation, "reservedFor": reserved}));
        let Decision::Unfit(unfit) = schedule(snapshot, &user_of("c")) else { panic!("the device is out of reach") };
        assert_eq!(snapshot.blocking_claim(&snapshot.pending(&user_of("c")), &unfit).is_some(), is_deallocated);
    }
}

#[test]
fn another_nodes_slice_under_the_same_pool_name_hides_no_device() {
    let snapshot = &mut cluster(1);
    let pool = json!({"name": "n1", "generation": 9, "resourceSliceCount": 1});
    snapshot.devices.set_slice("t", parse(json!({"spec": {"driver": DRIVER, "nodeName": "n2", "pool": pool}})));

    assert_eq!(outcome(snapshot, any(1)), "a=d0");
}

#[test]
fn selectors_run_only_as_far_as_the_search_gets() {
    // On all devices together it would cost more than a node's steps.
    let costly = format!("index >= 0 && {}true{}", "[0, 1, 2, 3, 4, 5, 6, 7, 8, 9].all(x, ".repeat(4), ")".repeat(4));
    assert_eq!(outcome(&mut cluster(1_000), json!({"requests": [exactly("a", 2, &costly)]})), "a=d0 a=d1");
}

#[test]
fn a_search_ends_at_its_deadline() {
    let snapshot = &mut cluster(1);
    snapshot.devices.end_searches_when(|| true);

    assert_eq!(outcome(snapshot, any(1)), "0/3 nodes are available: 3 timed out trying to allocate devices.");
}

#[test]
fn only_a_search_that_its_deadline_ends_is_a_passing_error() {
    let has_timed_out = |snapshot: &mut Snapshot, devices: Value| {
        assert!(outcome(snapshot, devices).contains("timed out trying to allocate devices"));
        let Decision::Unfit(unfit) = schedule(snapshot, &user_of("c")) else { panic!("the search has ended") };
        snapshot.has_timed_out(&unfit)
    };

    let too_many_steps = json!({"requests": [exactly("a", 16, "index >= 0"), exactly("b", 1, "index < 0")]});
    assert!(!has_timed_out(&mut cluster(64), too_many_steps));

    let late = &mut cluster(1);
    late.devices.end_searches_when(|| true);
    assert!(has_timed_out(late, any(1)));
}
