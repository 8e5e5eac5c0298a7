use serde_json::Value;

use super::*;
use crate::testing::{parse, printed, written};

const ADDED: &str = "1970-01-01T00:01:40Z";

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

fn taint(effect: &str) -> Value {
    json!({ "key": "broken", "value": "yes", "effect": effect, "timeAdded": ADDED })
}

fn pod() -> Arc<CachedPod> {
    parse(json!({ "metadata": { "name": "p", "namespace": "a", "uid": "p" }, "spec": { "nodeName": "n" } }))
}

fn claim(tolerations: &Value) -> Arc<ResourceClaim> {
    let result = json!({ "request": "r", "driver": "gpu", "pool": "n", "device": "d0", "tolerations": tolerations });
    let reserved = json!([{ "resource": "pods", "name": "p", "uid": "p" }]);
    parse(json!({ "status": { "allocation": { "devices": { "results": [result] } }, "reservedFor": reserved } }))
}

fn slice(generation: i64, taints: &Value) -> Arc<ResourceSlice> {
    let devices = json!([{ "name": "d0", "taints": taints }, { "name": "d1" }]);
    parse(json!({ "spec": { "driver": "gpu", "pool": { "name": "n", "generation": generation }, "devices": devices } }))
}

fn rule(effect: &str, selector: &Value) -> Arc<DeviceTaintRule> {
    let spec = json!({ "deviceSelector": selector, "taint": taint(effect) });
    parse(json!({ "metadata": { "name": "r", "generation": 1 }, "spec": spec }))
}

fn untainted(tolerations: &Value) -> Observed {
    Observed { pod: pod(), claims: vec![claim(tolerations)], slices: Vec::new(), rules: Vec::new() }
}

fn due_second(observed: &Observed) -> Option<i64> {
    eviction(observed).map(|eviction| eviction.due.as_second())
}

#[test]
fn tolerations_decide_when_a_devices_taint_evicts() {
    let toleration =
        |seconds: Option<i64>| json!({ "operator": "Exists", "effect": NO_EXECUTE, "tolerationSeconds": seconds });
    for (tolerations, due) in [
        (json!([]), Some(100)),
        (json!([toleration(None)]), None),
        (json!([toleration(Some(60)), toleration(Some(30))]), Some(130)),
        (json!([toleration(Some(30)), toleration(None)]), None),
        (json!([toleration(Some(-5))]), Some(100)),
        (json!([toleration(Some(i64::MAX))]), None),
        (json!([{ "key": "broken", "value": "yes", "effect": NO_EXECUTE }]), None),
        (json!([{ "key": "broken", "value": "no", "effect": NO_EXECUTE }]), Some(100)),
        (json!([{ "operator": "Exists", "effect": "NoSchedule" }]), Some(100)),
    ] {
        let observed = Observed { slices: vec![slice(1, &json!([taint(NO_EXECUTE)]))], ..untainted(&tolerations) };
        assert_eq!(due_second(&observed), due, "{tolerations}");
    }
}

#[test]
fn only_a_pools_newest_generation_taints_and_only_with_no_execute() {
    let with = |slices: Vec<Arc<ResourceSlice>>| due_second(&Observed { slices, ..untainted(&json!([])) });
    let evicting = json!([taint(NO_EXECUTE)]);

    assert_eq!(with(vec![slice(1, &json!([])), slice(2, &evicting)]), Some(100));
    assert_eq!(with(vec![slice(1, &evicting), slice(2, &json!([]))]), None);
    assert_eq!(with(vec![slice(1, &json!([taint("NoSchedule"), taint("None")]))]), None);
}

#[test]
fn another_nodes_slice_under_the_same_pool_name_evicts_no_pod() {
    for (node, due) in [("n", Some(100)), ("other", None)] {
        let mut tainted = ResourceSlice::clone(&slice(1, &json!([taint(NO_EXECUTE)])));
        tainted.spec.node_name = Some(node.to_owned());

        let observed = Observed { slices: vec![Arc::new(tainted)], ..untainted(&json!([])) };
        assert_eq!(due_second(&observed), due, "{node}");
    }
}

#[test]
fn a_rule_taints_what_it_selects_even_without_a_slice() {
    for (effect, selector, is_evicted) in [
        (NO_EXECUTE, json!({}), true),
        (NO_EXECUTE, json!({ "driver": "gpu", "pool": "n", "device": "d0" }), true),
        (NO_EXECUTE, json!({ "driver": "gpu", "device": "d1" }), false),
        (NO_EXECUTE, Value::Null, false),
        ("None", json!({}), false),
    ] {
        let observed = Observed { rules: vec![rule(effect, &selector)], ..untainted(&json!([])) };
        assert_eq!(eviction(&observed).is_some_and(|eviction| eviction.rules.contains("r")), is_evicted, "{selector}");
    }
}

#[test]
fn a_pod_without_a_node_or_a_reservation_stays() {
    let unscheduled = parse(json!({ "metadata": { "name": "p", "uid": "p" } }));
    let successor = parse(json!({ "metadata": { "name": "p", "uid": "other" }, "spec": { "nodeName": "n" } }));
    for pod in [unscheduled, successor] {
        let observed = Observed { pod, rules: vec![rule(NO_EXECUTE, &json!({}))], ..untainted(&json!([])) };
        assert_eq!(due_second(&observed), None);
    }
}

#[test]
fn a_pod_that_is_due_is_marked_once_and_deleted() {
    assert_eq!(printed(&evict(&pod(), Duration::from_secs(5), at(0))), ["wake after 5s"]);

    let actions = evict(&pod(), Duration::ZERO, at(0));
    let marking = "event DeviceTaintManagerEviction: Marking for deletion";
    assert_eq!(printed(&actions), ["patch pods a/p status", marking, "delete pods a/p"]);

    let status = parse::<CachedPod>(written(&actions).clone()).status.clone();
    let marked = CachedPod { status, ..(*pod()).clone() };
    assert_eq!(printed(&evict(&marked, Duration::ZERO, at(0))), ["delete pods a/p"]);
}

/// The rule after its report, if there is one.
fn reported(
    rule: &Arc<DeviceTaintRule>,
    users: Vec<Arc<CachedPod>>,
    tally: &mut Tally,
) -> Option<Arc<DeviceTaintRule>> {
    let claims = vec![(claim(&json!([])), users)];
    let observed = RuleObserved { rule: Arc::clone(rule), claims, slices: vec![slice(1, &json!([]))], now: at(200) };

    let status = written(&[report(&observed, tally)?])["status"].clone();
    Some(Arc::new(DeviceTaintRule { status: serde_json::from_value(status).unwrap(), ..(**rule).clone() }))
}

fn summary(rule: &DeviceTaintRule) -> String {
    let condition = &rule.status.as_ref().unwrap().conditions.as_ref().unwrap()[0];
    format!("{} {}: {}", condition.status, condition.reason, condition.message)
}

#[test]
fn a_rule_reports_its_progress_at_most_once_in_a_period() {
    let mut tally = Tally::default();
    let new = rule(NO_EXECUTE, &json!({}));
    assert_eq!(needs_status(&new, at(200)), Some(Duration::ZERO));
    assert_eq!(summary(&reported(&new, Vec::new(), &mut tally).unwrap()), "False NotStarted: ");

    tally.request(&pod());
    let pending = reported(&new, vec![pod()], &mut tally).unwrap();
    assert_eq!(summary(&pending), "True PodsPendingEviction: 1 pod needs to be evicted in 1 namespace.");
    assert_eq!(needs_status(&pending, at(203)), Some(Duration::from_secs(7)));
    assert_eq!(needs_status(&pending, at(100)), Some(Duration::ZERO));
    assert!(reported(&pending, vec![pod()], &mut tally).is_none());

    let done = reported(&pending, Vec::new(), &mut tally).unwrap();
    assert_eq!(summary(&done), "False Completed: 1 pod evicted since starting the controller.");
}

#[test]
fn a_rule_without_an_effect_says_once_what_it_would_evict() {
    let trial = reported(&rule("None", &json!({ "driver": "gpu" })), vec![pod()], &mut Tally::default()).unwrap();

    let expected = "False NoEffect: 2 published devices selected. 1 allocated device selected. 1 pod would be evicted in 1 \
                    namespace if the effect was NoExecute.";
    assert!(summary(&trial).starts_with(expected), "{}", summary(&trial));
    assert_eq!(needs_status(&trial, at(1000)), None);
}
