use serde_json::{Value, json};

use super::{Backoff, Observed, TEMPLATE_GENERATION, reconcile};
use crate::{
    Action, meta,
    sets_tests::{NOW, created, deleted, described_pod, set, status_of},
    testing::{parse, printed},
};

/// Reconciles on the nodes `a`, `b` and `t`, which is tainted.
fn step(strategy: &str, pods: &str, revisions: &[Value]) -> Vec<Action> {
    let strategy = match strategy {
        "surge" => json!({ "rollingUpdate": { "maxSurge": 1, "maxUnavailable": 0 } }),
        "OnDelete" => json!({ "type": "OnDelete", "rollingUpdate": { "maxSurge": 1 } }),
        _ => json!({ "rollingUpdate": { "maxUnavailable": 1 } }),
    };
    let mut set = set(json!({ "updateStrategy": strategy }));
    set["metadata"]["annotations"][TEMPLATE_GENERATION] = json!("2");
    let mut nodes = ["a", "b", "t"].map(|name| json!({ "metadata": { "name": name } }));
    nodes[2]["spec"] = json!({ "taints": [{ "key": "k", "effect": "NoSchedule" }] });

    reconcile(
        &Observed {
            set: parse(set),
            pods: pods.split(',').map(described_pod).map(parse).collect(),
            nodes: nodes.into_iter().map(parse).collect(),
            revisions: revisions.iter().cloned().map(parse).collect(),
            failure: None,
            now: NOW.parse().unwrap(),
        },
        &mut Backoff::default(),
    )
}

#[test]
fn pods_are_created_and_deleted_as_upstream_does() {
    for (strategy, pods, creations, deletions) in [
        ("rolling", "a updated, b updated", 0, ""),
        ("rolling", "a updated, b updated, x unbound", 0, ""),
        ("rolling", "a updated, b updated, t", 0, "t"),
        ("rolling", "a, b, t terminating", 0, ""),
        ("rolling", "a terminating, b", 0, ""),
        ("rolling", "a terminating Failed, b", 1, ""),
        ("rolling", "a updated rejected, b unready", 0, "b"),
        ("surge", "a terminating, b", 1, ""),
        ("surge", "a updated rejected, b updated", 0, ""),
        ("surge", "a, a.2 updated unready, b", 0, ""),
        ("surge", "a, a.2 updated, b", 0, "a"),
        ("surge", "a unready, a.2 updated unready, b", 0, "a"),
        ("surge", "a updated, b updated, t", 0, "t"),
        ("surge", "a updated unready, b updated, t", 0, ""),
        ("OnDelete", "a, a.2 updated, b", 0, "a.2"),
    ] {
        let actions = step(strategy, pods, &[]);
        assert_eq!(created(&actions, "Pod").len(), creations, "{strategy}: {pods}");
        assert_eq!(deleted(&actions).join(" "), deletions, "{strategy}: {pods}");
    }
}

#[test]
fn the_status_counts_each_nodes_first_pod() {
    for (pods, field, number) in [
        ("a terminating, a.2 updated, b updated", "updatedNumberScheduled", 1),
        ("a unready, a.2 updated, b", "numberReady", 1),
        ("a terminating Failed, b", "currentNumberScheduled", 1),
    ] {
        assert_eq!(status_of(&step("surge", pods, &[]))[field], number, "{pods}");
    }
}

#[test]
fn a_generation_label_does_not_hide_an_older_revision() {
    for (generation, deletions) in [("1", "a"), ("2", "")] {
        let mut metadata = described_pod("revision")["metadata"].take();
        metadata["annotations"][TEMPLATE_GENERATION] = json!(generation);

        let actions = step("rolling", "a updated, b updated", &[json!({ "metadata": metadata })]);
        assert_eq!(deleted(&actions).join(" "), deletions);
    }
}

#[test]
fn deletions_have_upstreams_events() {
    for (pod, event) in [
        ("b Failed", "FailedDaemonPod: Found failed daemon pod a/b on node b, will try to kill it"),
        ("b Succeeded", "SucceededDaemonPod: Found succeeded daemon pod a/b on node b, will try to delete it"),
        ("b Failed", "SuccessfulDelete: Deleted pod: b"),
    ] {
        assert!(printed(&step("rolling", pod, &[])).contains(&format!("event {event}")), "{event}");
    }
}

#[test]
fn a_nodes_failed_pods_are_deleted_with_a_doubling_delay() {
    let mut backoff = Backoff::default();
    for (second, generation, name, is_deleted) in [
        (0, 1, "a.1", true),
        (0, 1, "a.1", true),
        (0, 1, "a.2", false),
        (0, 1, "b.1", true),
        (1, 1, "a.2", true),
        (2, 1, "a.3", false),
        (3, 1, "a.3", true),
        (3, 2, "a.4", true),
        (2000, 2, "a.5", true),
        (2001, 2, "a.6", true),
    ] {
        let mut set = set(json!({ "updateStrategy": { "type": "OnDelete" } }));
        set["metadata"]["generation"] = json!(generation);
        let mut pod = described_pod(&format!("{name} Failed"));
        pod["metadata"]["uid"] = json!(name);
        let observed = Observed {
            set: parse(set),
            pods: vec![parse(pod)],
            nodes: ["a", "b"].into_iter().map(|name| parse(json!({ "metadata": { "name": name } }))).collect(),
            revisions: Vec::new(),
            failure: None,
            now: meta::after_seconds(NOW.parse().unwrap(), second),
        };

        let actions = reconcile(&observed, &mut backoff);
        assert_eq!(deleted(&actions).len(), usize::from(is_deleted), "{name} at {second}");
        assert_eq!(printed(&actions).contains(&"wake after 1s".to_owned()), !is_deleted, "{name} at {second}");
    }
}
