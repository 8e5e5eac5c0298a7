use serde_json::{Value, json};
use xebec_cached_pod::CachedPod;

use crate::decide::Decision;
use crate::tests::{cluster, node, pod, schedule};
use crate::{PostFilter, Profile, Snapshot};

fn running(name: &str, node: &str, priority: i32, day: u8) -> CachedPod {
    let spec = json!({"nodeName": node, "priority": priority, "overhead": {"cpu": "1"}});
    pod(name, json!({"spec": spec, "status": {"startTime": format!("2026-01-0{day}T00:00:00Z")}}))
}

/// Two full nodes, with pods that started on these days.
fn full(days: [u8; 4]) -> Snapshot {
    let mut snapshot = cluster(&[node("n1", "a", json!({})), node("n2", "a", json!({}))]);
    for ((name, node), day) in [("a", "n1"), ("b", "n1"), ("c", "n2"), ("d", "n2")].into_iter().zip(days) {
        snapshot.update_pod(&running(name, node, 0, day));
    }
    snapshot
}

fn pending(cpu: &str, mut spec: Value) -> CachedPod {
    spec["priority"] = json!(5);
    spec["overhead"] = json!({"cpu": cpu});
    pod("pending", json!({"spec": spec}))
}

fn post_filter(snapshot: &Snapshot, pod: &CachedPod) -> PostFilter {
    let Decision::Unfit(unfit) = schedule(snapshot, pod) else { panic!("the pod fits") };
    Profile::default().run_post_filter(snapshot, &snapshot.pending(pod), &unfit)
}

#[test]
fn of_equal_priorities_the_youngest_pod_is_the_victim() {
    for (days, victim) in [([4, 1, 2, 3], "a"), ([1, 4, 2, 3], "b"), ([1, 2, 4, 3], "c")] {
        let outcome = post_filter(&full(days), &pending("1", json!({})));
        assert_eq!(outcome.preemption.unwrap().victims[0].name, victim);
    }
}

#[test]
fn the_message_says_why_no_pod_was_preempted() {
    let mut snapshot = full([1; 4]);
    for (name, node) in [("a", "n1"), ("c", "n2"), ("d", "n2")] {
        snapshot.update_pod(&running(name, node, 9, 1));
    }
    for (cpu, spec, end) in [
        ("2", json!({}), ": 1 Insufficient cpu, 1 No preemption victims found for incoming pod."),
        ("3", json!({}), ": 2 Preemption is not helpful for scheduling."),
        ("1", json!({"preemptionPolicy": "Never"}), "not eligible due to preemptionPolicy=Never."),
    ] {
        let message = post_filter(&snapshot, &pending(cpu, spec)).message;
        assert!(message.contains(". no new claims to deallocate, preemption: ") && message.ends_with(end), "{message}");
    }
}

#[test]
fn a_nominated_pod_waits_only_for_preempted_pods() {
    for (reason, waits) in [("PreemptionByScheduler", true), ("EvictionByEvictionAPI", false)] {
        let terminating = json!({
            "metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}, "spec": {"nodeName": "n1"},
            "status": {"conditions": [{"type": "DisruptionTarget", "status": "True", "reason": reason}]},
        });
        let mut snapshot = full([1; 4]);
        snapshot.update_pod(&pod("terminating", terminating));
        snapshot.set_nomination(&pending("1", json!({})), "n1");
        assert_eq!(post_filter(&snapshot, &pending("1", json!({}))).preemption.is_none(), waits);
    }
}

#[test]
fn preemption_displaces_lower_nominations_on_its_node() {
    for (node, priority, displaced) in [("n1", 4, 1), ("n1", 5, 0), ("n2", 4, 0)] {
        let mut snapshot = full([2, 2, 1, 1]);
        snapshot.set_nomination(&pod("nominee", json!({"spec": {"priority": priority}})), node);
        assert_eq!(post_filter(&snapshot, &pending("1", json!({}))).displaced.len(), displaced);
    }
}

#[test]
fn a_preemption_that_affinity_prevents_waits_for_other_pods() {
    let term = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "absent"}}});
    let affine = json!({"affinity": {"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}});
    for (cpu, spec, awaits_pods) in [("1", affine, true), ("1", json!({}), false), ("3", json!({}), false)] {
        assert_eq!(post_filter(&full([1; 4]), &pending(cpu, spec)).awaits_pods, awaits_pods, "{cpu}");
    }
}
