//! Namespaces whose deletion does not end. Their controller says why in their conditions.

use jiff::Timestamp;
use serde_json::Value;

use super::{
    Check, Finding,
    finding::{bounded, printable},
    objects::{condition, lasting, text},
};
use crate::extensions::items;

const FINALIZERS_REMAINING: &str = "NamespaceFinalizersRemaining";
/// The conditions that do not pass by themselves, and what helps. Content alone may be pods in their grace period.
const OBSTACLES: [(&str, &str); 3] = [
    ("NamespaceDeletionDiscoveryFailure", "repair those APIs"),
    ("NamespaceDeletionContentFailure", "remove what refuses the deletion"),
    (
        FINALIZERS_REMAINING,
        "start the controller of that finalizer. If it is gone for good, remove the finalizer from its objects, which skips its cleanup",
    ),
];

/// For a list of terminating namespaces.
pub fn findings(namespaces: &Value, now: Timestamp) -> Vec<Finding> {
    bounded(items(namespaces).filter_map(|namespace| finding(namespace, now)).collect(), |rest| {
        format!("{rest} more namespaces are stuck in their deletion: run `kubectl get namespaces`.")
    })
}

fn finding(namespace: &Value, now: Timestamp) -> Option<Finding> {
    let (kind, obstacle, since, remedy) = OBSTACLES.into_iter().find_map(|(kind, remedy)| {
        let obstacle = condition(namespace, kind, "True")?;
        Some((kind, text(&obstacle["message"]), lasting(obstacle, now)?, remedy))
    })?;

    let name = text(&namespace["metadata"]["name"]);
    let message =
        format!("The deletion of the namespace {name} is stuck since {since:.0} ({}): {remedy}.", printable(obstacle));
    let finding = Finding::warning(Check::Namespaces, message).of(name).lasting_since(since);
    Some(Finding { needs: api_services(obstacle), is_denial: kind == FINALIZERS_REMAINING, ..finding })
}

/// The APIServices that a message names as `GROUP/VERSION:`.
fn api_services(message: &str) -> Vec<String> {
    let named = message.split(' ').filter_map(|word| word.strip_suffix(':')?.split_once('/'));
    let mut names: Vec<_> = named.map(|(group, version)| format!("{version}.{group}")).collect();
    // One that is down is enough to explain the wait.
    names.truncate(1);
    names
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::health::Health;

    fn found(kind: &str, message: &str, age_seconds: i64) -> Vec<Finding> {
        let condition =
            json!({"type": kind, "status": "True", "message": message, "lastTransitionTime": Timestamp::UNIX_EPOCH});
        let namespace = json!({"metadata": {"name": "shop"}, "status": {"conditions": [condition]}});
        findings(&json!({"items": [namespace]}), Timestamp::from_second(age_seconds).unwrap())
    }

    #[test]
    fn a_lasting_finalizer_is_named_and_content_that_is_ending_is_not() {
        assert!(found("NamespaceFinalizersRemaining", "a.io/b in 1", 46)[0].message.contains("(a.io/b in 1)"));
        assert_eq!(found("NamespaceFinalizersRemaining", "a.io/b in 1", 44), []);
        assert_eq!(found("NamespaceContentRemaining", "pods", 600), []);
    }

    #[test]
    fn a_wait_for_discovery_is_folded_under_the_aggregated_api() {
        let message = "Discovery failed for some groups, 1 failing: unable to retrieve the complete list of server APIs: \
                       metrics.k8s.io/v1beta1: stale GroupVersion discovery: metrics.k8s.io/v1beta1";
        let mut all = found("NamespaceDeletionDiscoveryFailure", message, 60);
        all.push(Finding::warning(Check::AggregatedApis, "down").of("v1beta1.metrics.k8s.io"));

        let [cause] = &Health::new(all, [].into()).findings[..] else { panic!("expected one") };

        assert_eq!(cause.consequences[0].subjects, ["shop"]);
    }
}
