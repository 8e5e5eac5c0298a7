//! Nodes that are ready, but do not start a pod that they should be able to.
//!
//! A sandbox needs its image, the CNI plugin and a free address. A pod also lacks one while it waits for a volume, and only the
//! kubelet's Event tells the two apart. An image that cannot be pulled may be a typo, unless the node has it already.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

use super::{
    Check, Finding,
    finding::{bounded, printable},
    objects::{condition, full_name, is_plain_name, lasting, recent_events, text, time},
};
use crate::{extensions::items, names::listed};

/// A failure that began earlier, and went on, is a finding by now. One that did not go on says nothing of the present.
const SERIES_MAX: SignedDuration = SignedDuration::from_mins(5);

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
        let finding = Finding::warning(Check::PodStarts, message).of(node).since(Some(since));
        Finding { first_seen: first_failure(events, node, now), ..finding }
    };
    bounded(by_node.into_iter().map(finding).collect(), |rest| {
        format!(
            "{rest} more nodes create no sandboxes: run `kubectl get events -A --field-selector reason=FailedCreatePodSandBox`."
        )
    })
}

/// When the node's present series of failures began, also for pods that are gone.
fn first_failure(events: &Value, node: &str, now: Timestamp) -> Option<Timestamp> {
    let of_node = items(events).filter(|event| event["source"]["host"] == node || event["reportingInstance"] == node);
    let times = of_node.filter_map(|event| time(&event["firstTimestamp"]).or_else(|| time(&event["eventTime"])));
    times.filter(|first| now.duration_since(*first) < SERIES_MAX).min()
}

/// A container whose image its node fails to pull.
pub struct FailedPull<'a> {
    pub node: &'a str,
    pod: String,
    image: &'a str,
}

/// Of a list of pods on nodes, the first for each node.
pub fn failed_pulls(pods: &Value) -> Vec<FailedPull<'_>> {
    let mut by_node = BTreeMap::new();
    for pod in items(pods) {
        let node = text(&pod["spec"]["nodeName"]);
        let lists = ["initContainerStatuses", "containerStatuses"].map(|list| pod["status"][list].as_array());
        let failed = lists.into_iter().flatten().flatten().find(|container| {
            matches!(text(&container["state"]["waiting"]["reason"]), "ErrImagePull" | "ImagePullBackOff")
        });

        if let Some(container) = failed
            && is_plain_name(node)
        {
            by_node.entry(node).or_insert_with(|| FailedPull {
                node,
                pod: full_name(pod),
                image: text(&container["image"]),
            });
        }
    }
    by_node.into_values().collect()
}

impl FailedPull<'_> {
    /// A Node lists images by their full names, and a pod may leave out the registry.
    pub fn finding(&self, node: &Value) -> Option<Finding> {
        let Self { node: name, pod, image } = self;
        let images = node["status"]["images"].as_array()?;
        let mut names = images.iter().filter_map(|image| image["names"].as_array()).flatten().map(text);
        names.find(|full| full.strip_suffix(image).is_some_and(|rest| rest.is_empty() || rest.ends_with('/')))?;

        let message = format!(
            "The node {name} has the image {}, but fails to pull it again for {pod}: check its registry and credentials, and whether \
             AlwaysPullImages or imagePullPolicy must ask for that.",
            printable(image)
        );
        Some(Finding::warning(Check::PodStarts, message).of(*name))
    }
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
    fn a_failed_pull_is_named_only_if_the_node_has_the_image() {
        let is_found = |image: &str| {
            let mut pod = pod("a", 0);
            pod["status"]["containerStatuses"] =
                json!([{"image": image, "state": {"waiting": {"reason": "ErrImagePull"}}}]);
            let node = json!({"status": {"images": [{"names": ["docker.io/library/nginx:1"]}]}});
            failed_pulls(&json!({"items": [pod]}))[0].finding(&node).is_some()
        };

        assert!(is_found("nginx:1") && is_found("docker.io/library/nginx:1"));
        assert!(!is_found("nginx:2") && !is_found("ginx:1"));
    }

    #[test]
    fn a_pod_that_is_new_or_waits_for_a_volume_is_not_named() {
        let pods = json!({"items": [pod("failing", 10), pod("mounting", 0), pod("new", 90)]});
        let event = |uid| {
            json!({
                "involvedObject": {"uid": uid}, "source": {"host": "n1"},
                "firstTimestamp": at(5), "lastTimestamp": at(95), "message": "no IP\naddresses",
            })
        };
        let events = json!({"items": [event("failing"), event("new")]});

        let [finding] = &findings(&waiting(&pods, at(100)), &events, at(100))[..] else { panic!("expected one") };

        assert_eq!(finding.subjects, ["n1"]);
        assert_eq!(finding.first_seen, Some(at(5)));
        assert!(finding.message.contains("for shop/failing since 1970-01-01T00:00:10Z (no IP addresses)"), "{finding}");
    }
}
