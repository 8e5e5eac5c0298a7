use jiff::Timestamp;
use serde_json::{Value, json};

use super::{
    DeviceBinding,
    search_tests::{asking, first_result, publish},
    tests::{DRIVER, claim, cluster, outcome, parse, user_of, watch},
    unreserve,
};
use crate::{ClaimStep, Snapshot, decide::Decision, tests::schedule};

const ALLOCATED_AT: &str = "2027-01-01T12:00:00Z";
const EARLIER: &str = "2027-01-01T11:00:00Z";
const LATER: &str = "2027-01-01T13:00:00Z";

/// All nodes reach a device that has to be attached to one of them.
fn with_attachable() -> Snapshot {
    let device = json!({"name": "d", "bindsToNode": true, "bindingConditions": ["Attached"], "bindingFailureConditions": ["Failed"]});
    let mut snapshot = cluster(0);
    publish(&mut snapshot, "devices", 1, json!({"allNodes": true, "devices": [device]}));
    snapshot
}

fn decide(snapshot: &mut Snapshot) -> ClaimStep {
    let mut step = claim(snapshot, "c", asking(&[json!({})])).unwrap();
    step.allocation.as_mut().unwrap().allocation_timestamp = serde_json::from_value(json!(ALLOCATED_AT)).unwrap();
    step
}

fn reserved_for(pods: &[&str]) -> Value {
    pods.iter().map(|pod| json!({"resource": "pods", "name": pod, "uid": pod})).collect()
}

/// The claim's status, in which these conditions are true.
fn status(step: &ClaimStep, conditions: &[&str]) -> Value {
    let condition = |kind: &&str| json!({"type": kind, "status": "True", "reason": "Why", "message": "m", "lastTransitionTime": LATER});
    let conditions: Vec<_> = conditions.iter().map(condition).collect();
    let device = json!({"driver": DRIVER, "pool": "p", "device": "d", "conditions": conditions});
    json!({"allocation": step.allocation, "reservedFor": reserved_for(&["p"]), "devices": [device]})
}

#[test]
fn the_allocation_has_the_devices_conditions_and_is_bound_to_one_node() {
    let step = decide(&mut with_attachable());

    assert!(step.has_binding_conditions());
    assert_eq!(first_result(&step)["bindingConditions"], json!(["Attached"]));
    assert_eq!(first_result(&step)["bindingFailureConditions"], json!(["Failed"]));
    assert!(step.allocation.unwrap().node_selector.is_some());
}

#[test]
fn a_device_without_conditions_is_preferred() {
    let snapshot = &mut with_attachable();
    let pool = json!({"name": "z", "generation": 1, "resourceSliceCount": 1});
    let spec = json!({"driver": DRIVER, "allNodes": true, "pool": pool, "devices": [{"name": "ready"}]});
    snapshot.devices.set_slice("z", parse(json!({"spec": spec})));

    assert_eq!(outcome(snapshot, asking(&[json!({})])), "a=ready");
}

#[test]
fn a_pod_waits_until_the_conditions_are_true_or_one_fails_or_the_time_is_over() {
    let failed = |reason: &str| DeviceBinding::Failed(reason.to_owned());
    for (conditions, cutoff, expected) in [
        (vec![], EARLIER, DeviceBinding::Pending),
        (vec![], LATER, failed("device binding timeout: claim=c")),
        (vec!["Attached"], LATER, DeviceBinding::Ready),
        (vec!["Attached", "Failed"], EARLIER, failed(r#"device binding failed: claim=c, reason=Why, message="m""#)),
    ] {
        let snapshot = &mut with_attachable();
        let cutoff: Timestamp = cutoff.parse().unwrap();
        let step = decide(snapshot);
        snapshot.devices.assume(&step.claim, step.allocation.clone());
        snapshot.devices.superseded(&step.claim);
        assert_eq!(snapshot.devices.binding_of(&step, cutoff), DeviceBinding::Pending);

        watch(snapshot, &step, "2", status(&step, &conditions));
        assert_eq!(snapshot.devices.binding_of(&step, cutoff), expected);

        watch(snapshot, &step, "3", json!({}));
        assert_eq!(snapshot.devices.binding_of(&step, cutoff), failed("claim c was deallocated in the meantime"));
    }
}

#[test]
fn an_attempt_deallocates_a_claim_that_has_failed_or_timed_out() {
    for (conditions, cutoff, is_deallocated) in
        [(vec![], EARLIER, false), (vec![], LATER, true), (vec!["Failed"], EARLIER, true)]
    {
        let snapshot = &mut with_attachable();
        let step = decide(snapshot);
        watch(snapshot, &step, "2", status(&step, &conditions));
        snapshot.devices.end_bindings_before(cutoff.parse().unwrap());

        match schedule(snapshot, &user_of("c")) {
            Decision::Bind { .. } => assert!(!is_deallocated),
            Decision::Unfit(unfit) => {
                assert!(is_deallocated && snapshot.blocking_claim(&snapshot.pending(&user_of("c")), &unfit).is_some());
            }
        }
    }
}

#[test]
fn the_last_pod_to_leave_a_failed_claim_frees_its_devices() {
    let leaves = json!({"reservedFor": [{"$patch": "delete", "uid": "p"}]});
    let frees = json!({"allocation": null, "reservedFor": null, "devices": null});
    for (pods, has_failed, expected) in [
        (&["p", "other"][..], true, Some(leaves.clone())),
        (&["p", "other"], false, Some(leaves)),
        (&["p"], true, Some(frees)),
        (&["p"], false, None),
        (&["other"], true, None),
    ] {
        let claim = serde_json::from_value(json!({"status": {"reservedFor": reserved_for(pods)}})).unwrap();
        assert_eq!(unreserve(&claim, "p", has_failed), expected, "{pods:?} {has_failed}");
    }
}
