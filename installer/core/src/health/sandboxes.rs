//! Nodes that are ready, but cannot create a pod's sandbox: its image, the CNI plugin or a free address is missing.
//!
//! A pod also lacks a sandbox while it waits for a volume. Only the kubelet's Event tells the two apart.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde_json::Value;

use super::{
    Check, Finding,
    finding::{bounded, printable},
    objects::{condition, full_name, lasting, recent_events, text},
};
use crate::{extensions::items, names::listed};

/// Of a list of pods on nodes, those that have long been without a sandbox, and since when.
pub fn waiting(pods: &Value, now: Timestamp) -> Vec<(&Value, Timestamp)> {
    let since = |pod: &Value| lasting(condition(pod, "PodReadyToStartContainers", "False")?, now);
    let alive = items(pods).filter(|pod| pod["metadata"]["deletionTimestamp"].is_null());
    alive.filter_map(|pod| Some((pod, since(pod)?))).collect()
}

/// `events` is a list of those with the reason `FailedCreatePodSandBox`.
pub fn findings(waiting: &[(&Value, Timestamp)], events: &Value, now: Timestamp) -> Vec<Finding> {
    let recent = recent_events(events, now).into_iter();
    let errors: BTreeMap<_, _> =
        recent.map(|event| (text(&event["involvedObject"]["uid"]), text(&event["message"]))).collect();

    let mut by_node = BTreeMap::<&str, (Vec<String>, Timestamp, &str)>::new();
    for (pod, since) in waiting {
        let Some(error) = errors.get(text(&pod["metadata"]["uid"])) else { continue };
        let (pods, earliest, _) = by_node.entry(text(&pod["spec"]["nodeName"])).or_insert((Vec::new(), *since, error));
        pods.push(full_name(pod));
        *earliest = (*earliest).min(*since);
    }

    let finding = |(node, (pods, since, error)): (&str, (Vec<String>, Timestamp, &str))| {
        let message = format!(
            "The node {node} creates no sandbox for {} since {since:.0} ({}): run `journalctl -u containerd` there.",
            listed(&pods),
            printable(error),
        );
        Finding::warning(Check::PodSandboxes, message).of(node).since(Some(since))
    };
    bounded(by_node.into_iter().map(finding).collect(), |rest| {
        format!(
            "{rest} more nodes create no sandboxes: run `kubectl get events -A --field-selector reason=FailedCreatePodSandBox`."
        )
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn pod(name: &str, since_second: i64) -> Value {
        let condition =
            json!({"type": "PodReadyToStartContainers", "status": "False", "lastTransitionTime": at(since_second)});
        json!({
            "metadata": {"namespace": "shop", "name": name, "uid": name},
            "spec": {"nodeName": "n1"},
            "status": {"conditions": [condition]},
        })
    }

    #[test]
    fn a_pod_that_is_new_or_waits_for_a_volume_is_not_named() {
        let pods = json!({"items": [pod("failing", 10), pod("mounting", 0), pod("new", 90)]});
        let event =
            |uid| json!({"involvedObject": {"uid": uid}, "lastTimestamp": at(95), "message": "no IP\naddresses"});
        let events = json!({"items": [event("failing"), event("new")]});

        let [finding] = &findings(&waiting(&pods, at(100)), &events, at(100))[..] else { panic!("expected one") };

        assert_eq!(finding.subjects, ["n1"]);
        assert!(finding.message.contains("for shop/failing since 1970-01-01T00:00:10Z (no IP addresses)"), "{finding}");
    }
}
