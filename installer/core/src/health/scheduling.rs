//! Pods that fit no node because of something that has happened to the cluster: a cordon, a preemption, or a label that a node has lost.
//!
//! A pod that has never fitted is its owner's matter, as one that crashes is. So is one that waits its turn in a full cluster.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde_json::Value;

use super::{
    Check, Finding,
    finding::printable,
    objects::{condition, full_name, is_plain_name, lasting, recent_events, text},
};
use crate::{extensions::items, names::listed};

/// The pods of one namespace that select the same nodes, and have long been unschedulable.
#[derive(Debug)]
pub struct Waiting<'a> {
    pub namespace: &'a str,
    /// As a label selector.
    pub node_selector: String,
    pods: Vec<String>,
    since: Timestamp,
    /// The scheduler's, of the first pod.
    reason: &'a str,
}

/// What is read for one [`Waiting`]. Each is a list.
pub struct Surroundings {
    /// Those that it selects.
    pub nodes: Value,
    /// Running ones of its namespace.
    pub pods: Value,
}

pub struct Preemption<'a> {
    /// Of the pod for which room was made.
    uid: &'a str,
    pub node: &'a str,
}

/// For a list of pods without a node. Those that have waited longest come first.
pub fn waiting(pods: &Value, now: Timestamp) -> Vec<Waiting<'_>> {
    let mut groups = BTreeMap::new();
    for pod in items(pods).filter(|pod| pod["metadata"]["deletionTimestamp"].is_null()) {
        let Some(unscheduled) = condition(pod, "PodScheduled", "False") else { continue };
        if unscheduled["reason"] != "Unschedulable" {
            continue;
        }
        let Some(since) = lasting(unscheduled, now) else { continue };

        let namespace = text(&pod["metadata"]["namespace"]);
        let node_selector = node_selector(pod);
        let group = groups.entry((namespace, node_selector.clone())).or_insert_with(|| Waiting {
            namespace,
            node_selector,
            pods: Vec::new(),
            since,
            reason: text(&unscheduled["message"]),
        });
        group.pods.push(full_name(pod));
        group.since = group.since.min(since);
    }

    let mut groups: Vec<_> = groups.into_values().collect();
    groups.sort_by_key(|group| group.since);
    groups
}

fn node_selector(pod: &Value) -> String {
    let labels = pod["spec"]["nodeSelector"].as_object().into_iter().flatten();
    labels.map(|(key, value)| format!("{key}={}", text(value))).collect::<Vec<_>>().join(",")
}

impl Waiting<'_> {
    /// Whether a preemption could be the cause. The texts are the scheduler's.
    pub fn lacks_resources(&self) -> bool {
        self.reason.contains("Insufficient ") || self.reason.contains("Too many pods")
    }

    pub fn of_nodes(&self, Surroundings { nodes, pods }: &Surroundings) -> Option<Finding> {
        if items(nodes).next().is_none() {
            return self.of_lost_label(pods);
        }

        let is_whole = text(&nodes["metadata"]["continue"]).is_empty();
        if !is_whole || !items(nodes).all(|node| node["spec"]["unschedulable"] == true) {
            return None;
        }

        let names: Vec<_> = items(nodes).map(|node| text(&node["metadata"]["name"]).to_owned()).collect();
        let message = format!(
            "The node {} is cordoned, and no other is left for {}: if its maintenance is over, run `kubectl uncordon {0}`.",
            names.first()?,
            listed(&self.pods),
        );
        Some(Finding { subjects: names, ..self.finding(message) })
    }

    /// A pod that runs with the same selector shows which node has had the labels.
    fn of_lost_label(&self, running: &Value) -> Option<Finding> {
        let selector = &self.node_selector;
        let sibling = items(running).find(|pod| !selector.is_empty() && node_selector(pod) == *selector)?;
        let node = text(&sibling["spec"]["nodeName"]);

        let message = format!(
            "The node {node} no longer has the labels {selector}, and no other has them for {}: if that is a mistake, run \
             `kubectl label --overwrite node {node} {}`.",
            listed(&self.pods),
            selector.replace(',', " "),
        );
        Some(self.finding(message).of(node))
    }

    /// `pods` is a list of those on the preemption's node.
    pub fn of_preemption(&self, preemption: &Preemption<'_>, pods: &Value) -> Option<Finding> {
        let preemptor = items(pods).find(|pod| pod["metadata"]["uid"] == preemption.uid)?;
        let class = preemptor["spec"]["priorityClassName"].as_str()?;
        let name = full_name(preemptor);
        let message = format!(
            "The pod {name} of the PriorityClass {class} has preempted others, and no node has room for {} ({}): lower its priority or \
             its requests, or add a node.",
            listed(&self.pods),
            printable(self.reason),
        );
        Some(self.finding(message).of(name))
    }

    fn finding(&self, message: String) -> Finding {
        Finding::warning(Check::Scheduling, message).since(Some(self.since))
    }
}

/// From a list of Events with the reason `Preempted`. Any writer of Events chooses the text, so the node's name is checked.
pub fn last_preemption(events: &Value, now: Timestamp) -> Option<Preemption<'_>> {
    let message = text(&recent_events(events, now).pop()?["message"]);
    let (uid, node) = message.strip_prefix("Preempted by pod ")?.split_once(" on node ")?;
    is_plain_name(node).then_some(Preemption { uid, node })
}

/// Keeps the first finding for each cause: the pods of many namespaces may wait for the same node.
pub fn distinct(mut findings: Vec<Finding>) -> Vec<Finding> {
    let mut seen = BTreeSet::new();
    findings.retain(|finding| seen.insert(finding.subjects.clone()));
    findings
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const NOW: Timestamp = Timestamp::constant(100, 0);

    fn pod(name: &str, since_second: i64) -> Value {
        let since = Timestamp::from_second(since_second).unwrap();
        let condition = json!({
            "type": "PodScheduled",
            "status": "False",
            "reason": "Unschedulable",
            "message": "1 Insufficient memory",
            "lastTransitionTime": since,
        });
        json!({
            "metadata": {"namespace": "shop", "name": name, "uid": name},
            "spec": {"nodeSelector": {"disk": "ssd"}, "nodeName": "n2", "priorityClassName": "urgent"},
            "status": {"conditions": [condition]},
        })
    }

    fn found(nodes: Value, running: Value) -> Option<String> {
        let pods = json!({"items": [pod("a", 0), pod("new", 90)]});
        let surroundings = Surroundings { nodes: json!({"items": nodes}), pods: json!({"items": running}) };
        Some(waiting(&pods, NOW)[0].of_nodes(&surroundings)?.message)
    }

    fn node(name: &str, is_cordoned: bool) -> Value {
        json!({"metadata": {"name": name}, "spec": {"unschedulable": is_cordoned}})
    }

    #[test]
    fn a_cordon_is_named_only_if_it_leaves_no_node() {
        let message = found(json!([node("n1", true)]), json!([])).unwrap();

        assert!(message.ends_with("for shop/a: if its maintenance is over, run `kubectl uncordon n1`."), "{message}");
        assert_eq!(found(json!([node("n1", true), node("n2", false)]), json!([])), None);
    }

    #[test]
    fn a_label_is_missed_only_if_a_node_has_had_it() {
        let message = found(json!([]), json!([pod("old", 0)])).unwrap();

        assert!(message.ends_with("`kubectl label --overwrite node n2 disk=ssd`."), "{message}");
        assert_eq!(found(json!([]), json!([{"spec": {"nodeName": "n2"}}])), None);
    }

    #[test]
    fn a_preemptor_is_named_while_it_exists() {
        let events =
            |node| json!({"items": [{"eventTime": NOW, "message": format!("Preempted by pod import on node {node}")}]});
        let pods = json!({"items": [pod("a", 0)]});
        let waiting = &waiting(&pods, NOW)[0];

        let plain = events("n2");
        let preemption = last_preemption(&plain, NOW).unwrap();
        let on_node = json!({"items": [pod("other", 0), pod("import", 0)]});

        assert!(waiting.lacks_resources());
        assert_eq!(waiting.of_preemption(&preemption, &on_node).unwrap().subjects, ["shop/import"]);
        assert_eq!(waiting.of_preemption(&preemption, &pods), None);
        assert!(last_preemption(&events("n2&watch=1"), NOW).is_none());
    }
}
