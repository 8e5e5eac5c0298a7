use super::*;
use crate::testing::{parse, printed, written};

const NOW: &str = "2026-01-01T00:01:00Z";

fn at(text: &str) -> Timestamp {
    text.parse().unwrap()
}

fn node(ready: &str, taints: Value) -> Arc<Node> {
    let body = json!({
        "metadata": { "name": "n1", "uid": "n1", "resourceVersion": "1" },
        "spec": { "taints": taints },
        "status": { "conditions": [{ "type": "Ready", "status": ready }] },
    });
    Arc::new(serde_json::from_value(body).unwrap())
}

fn pod(tolerations: Value) -> Arc<CachedPod> {
    let body = json!({
        "metadata": { "name": "p", "namespace": "a", "uid": "p" },
        "spec": { "nodeName": "n1", "containers": [], "tolerations": tolerations },
        "status": { "phase": "Running", "conditions": [{ "type": "Ready", "status": "True" }] },
    });
    Arc::new(serde_json::from_value(body).unwrap())
}

fn observe(node: Arc<Node>, heard: &str, eviction: Eviction) -> Vec<Action> {
    reconcile(&Observed {
        node,
        heard: at(heard),
        grace: Duration::from_secs(40),
        eviction,
        pods: vec![pod(json!([]))],
        now: at(NOW),
    })
}

fn taints(actions: &[Action]) -> Vec<String> {
    let patch = actions.iter().find_map(|action| match action {
        Action::Patch { target, body, .. } if target.resource.plural == "nodes" => Some(body),
        _ => None,
    });
    let list = patch.and_then(|body| body["spec"]["taints"].as_array().cloned()).unwrap_or_default();
    let text = |taint: &Value| {
        format!("{}:{}", taint["key"].as_str().unwrap().rsplit('/').next().unwrap(), taint["effect"].as_str().unwrap())
    };
    list.iter().map(text).collect()
}

#[test]
fn a_node_in_time_only_sets_its_timer() {
    let actions = observe(node("True", json!([])), "2026-01-01T00:00:50Z", Eviction::Start);
    let printed: Vec<_> = actions.iter().map(ToString::to_string).collect();
    assert_eq!(printed, ["wake after 30s"]);
}

#[test]
fn a_silent_node_is_unknown_tainted_and_its_pods_not_ready() {
    let actions = observe(node("True", json!([])), "2026-01-01T00:00:00Z", Eviction::Start);
    assert_eq!(taints(&actions), ["unreachable:NoSchedule", "unreachable:NoExecute"]);
    let printed: Vec<_> = actions.iter().map(ToString::to_string).collect();
    assert!(printed.contains(&"update nodes n1 status".to_owned()), "{printed:?}");
    assert!(printed.contains(&"patch pods a/p status".to_owned()), "{printed:?}");
}

#[test]
fn nothing_is_evicted_when_every_node_is_silent() {
    let actions = observe(node("True", json!([])), "2026-01-01T00:00:00Z", Eviction::Hold);
    assert_eq!(taints(&actions), ["unreachable:NoSchedule"]);
}

#[test]
fn a_node_that_returns_loses_our_taints_only() {
    let before = json!([
        { "key": UNREACHABLE, "effect": NO_EXECUTE }, { "key": "mine", "effect": NO_SCHEDULE },
    ]);
    let actions = observe(node("True", before), "2026-01-01T00:00:50Z", Eviction::Start);
    assert_eq!(taints(&actions), ["mine:NoSchedule"]);
}

fn eviction(tolerations: Value, effect: &str) -> Vec<String> {
    // What another clock wrote counts for nothing.
    let taint = json!({ "key": UNREACHABLE, "effect": effect, "timeAdded": "2025-01-01T00:00:00Z" });
    let taint = serde_json::from_value(taint).expect("a taint");
    let observed = EvictionObserved {
        pod: pod(tolerations),
        taints: vec![(taint, at("2026-01-01T00:00:00Z"))],
        now: at(NOW),
        timer: None,
    };
    evict(&observed).iter().map(ToString::to_string).filter(|a| !a.starts_with("event")).collect()
}

#[test]
fn tolerations_decide_when_a_pod_goes() {
    let gone = ["patch pods a/p status", "delete pods a/p"];
    let tolerate = |seconds: Option<i64>| json!([{ "key": UNREACHABLE, "operator": "Exists", "effect": NO_EXECUTE, "tolerationSeconds": seconds }]);
    assert_eq!(eviction(json!([]), NO_EXECUTE), gone);
    assert_eq!(eviction(tolerate(Some(300)), NO_EXECUTE), ["wake after 240s"]);
    assert_eq!(eviction(tolerate(Some(60)), NO_EXECUTE), gone);
    assert!(eviction(tolerate(None), NO_EXECUTE).is_empty());
    assert!(eviction(json!([]), NO_SCHEDULE).is_empty());
}

fn taints_with(node: Arc<Node>, heard: &str, eviction: Eviction) -> Vec<String> {
    let grace = Duration::from_secs(40);
    let observed = Observed { node, heard: at(heard), grace, eviction, pods: Vec::new(), now: at(NOW) };
    taints(&reconcile(&observed))
}

#[test]
fn an_eviction_that_has_begun_follows_the_condition_until_it_is_cancelled() {
    let tainted = || node("False", json!([{ "key": NOT_READY, "effect": NO_EXECUTE }]));
    let silent = "2026-01-01T00:00:00Z";
    assert_eq!(taints_with(tainted(), silent, Eviction::Hold), ["unreachable:NoSchedule", "unreachable:NoExecute"]);
    assert_eq!(taints_with(tainted(), silent, Eviction::Cancel), ["unreachable:NoSchedule"]);
}

#[test]
fn a_node_without_a_status_is_not_tainted_within_its_grace_period() {
    let new = || parse(json!({ "metadata": { "name": "n1" } }));
    assert_eq!(taints_with(new(), "2026-01-01T00:00:50Z", Eviction::Start), [""; 0]);
    assert_eq!(taints_with(new(), "2026-01-01T00:00:00Z", Eviction::Hold), ["unreachable:NoSchedule"]);
}

#[test]
fn a_node_that_a_finalizer_holds_is_still_monitored() {
    let node = parse(json!({ "metadata": { "name": "n", "deletionTimestamp": "2026-01-01T00:00:00Z" } }));
    let observed = Observed {
        node,
        heard: Timestamp::UNIX_EPOCH,
        grace: Duration::ZERO,
        eviction: Eviction::Start,
        pods: Vec::new(),
        now: Timestamp::constant(1, 0),
    };
    assert!(printed(&reconcile(&observed)).contains(&"update nodes n status".to_owned()));
}

#[test]
fn only_the_ready_condition_is_a_heartbeat() {
    for (kind, expected) in [("Ready", Some(at(NOW))), ("KernelDeadlock", None)] {
        let condition = json!({ "type": kind, "status": "True", "lastHeartbeatTime": NOW });
        assert_eq!(posted(&parse(json!({ "status": { "conditions": [condition] } }))), expected);
    }
}

#[test]
fn a_taint_does_not_outlive_its_condition() {
    let pressed = node("Unknown", json!([{ "key": PRESSURE_TAINTS[0].1, "effect": NO_SCHEDULE }]));
    assert_eq!(taints_with(pressed, NOW, Eviction::Hold), ["unreachable:NoSchedule"]);

    let new = parse(json!({ "spec": { "taints": [{ "key": NOT_READY, "effect": NO_SCHEDULE }] } }));
    assert_eq!(written(&observe(new, NOW, Eviction::Start))["spec"]["taints"], json!([]));
}

#[test]
fn only_a_node_that_was_ready_is_reported_as_lost() {
    for (ready, is_reported) in [("True", true), ("False", false)] {
        let actions = printed(&observe(node(ready, json!([])), "2026-01-01T00:00:00Z", Eviction::Start)).concat();
        assert_eq!(actions.contains("status is now"), is_reported);
        assert!(actions.contains("event NodeNotReady: Node is not ready"));
    }
}

#[test]
fn beta_labels_follow_the_stable_ones() {
    let actions =
        observe(parse(json!({ "metadata": { "labels": { "kubernetes.io/os": "linux" } } })), NOW, Eviction::Start);
    assert_eq!(written(&actions)["metadata"]["labels"], json!({ "beta.kubernetes.io/os": "linux" }));
}

/// A pod on a node that was tainted a minute ago.
fn on_tainted_node(pod: Value) -> EvictionObserved {
    let taint = Taint { key: UNREACHABLE.to_owned(), effect: NO_EXECUTE.to_owned(), ..Taint::default() };
    EvictionObserved { pod: parse(pod), taints: vec![(taint, at("2026-01-01T00:00:00Z"))], now: at(NOW), timer: None }
}

#[test]
fn the_first_matching_toleration_counts_from_the_pods_arrival() {
    for (seconds, created, timer, expected) in [
        ([None, Some(5)], None, None, ""),
        ([Some(100), Some(5)], None, None, "wake after 40s"),
        ([Some(30), None], Some(NOW), None, "wake after 30s"),
        ([Some(300), None], None, Some(7), "wake after 7s"),
        ([None, None], None, Some(7), "event TaintManagerEviction: Cancelling deletion of Pod a/p"),
    ] {
        let tolerations = seconds.map(|seconds| json!({ "operator": "Exists", "tolerationSeconds": seconds }));
        let metadata = json!({ "name": "p", "namespace": "a", "creationTimestamp": created });
        let mut observed = on_tainted_node(json!({ "metadata": metadata, "spec": { "tolerations": tolerations } }));
        observed.timer = timer.map(Duration::from_secs);
        assert_eq!(printed(&evict(&observed)).concat(), expected);
    }
}

#[test]
fn finished_and_terminating_pods_are_evicted_too_and_once() {
    for (phase, deleted, is_deleted) in [("Succeeded", None, true), ("Running", Some(NOW), false)] {
        let metadata = json!({ "generation": 3, "deletionTimestamp": deleted });
        let actions = evict(&on_tainted_node(json!({ "metadata": metadata, "status": { "phase": phase } })));
        assert_eq!(matches!(actions.last(), Some(Action::Delete { .. })), is_deleted);

        let status = &written(&actions)["status"];
        assert_eq!(status["conditions"][0]["observedGeneration"], 3);
        let evicted = json!({ "metadata": { "deletionTimestamp": NOW }, "status": status });
        assert!(evict(&on_tainted_node(evicted)).is_empty());
    }
}
