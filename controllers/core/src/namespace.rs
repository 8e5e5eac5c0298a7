//! Namespace deletion: removes a terminating namespace's content, then the `kubernetes` finalizer.
//!
//! Each reconcile writes the conditions if they changed, and takes the first step that is not complete:
//!
//! 1. Delete the pods. They go first, so that what guards them, such as a NetworkPolicy, outlives them.
//! 2. Delete the objects of all other resources.
//! 3. Remove the finalizer, but only if live reads found nothing and no group or resource failed to list. Objects that
//!    were missed would outlive their namespace.
//!
//! Not every resource is watched, so a namespace with content is requeued after `RECHECK`. The one exception to the
//! order is `release_job_pods`: Jobs are deleted early if only their finalizers keep the last pods.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Namespace, NamespaceCondition, NamespaceStatus};
use xebec_api::typed::enums::NamespaceConditionType;
use xebec_cached_pod::CachedPod;

use crate::{
    Failure,
    action::Action,
    job::{INDEX_FAILURES, is_tracked},
    meta,
    resource::Resource,
};

/// This controller's finalizer in `spec.finalizers`.
const FINALIZER: &str = "kubernetes";
/// Requeue delay while content remains. Deletions enqueue the namespace too; this covers kinds that are not watched.
const RECHECK: Duration = Duration::from_secs(15);

/// Objects of one kind left in the namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remaining {
    /// The resource that still has objects in the namespace.
    pub resource: Resource,
    /// The number of objects, terminating ones included.
    pub count: usize,
    /// How many of them await deletion already.
    pub deleting: usize,
    /// Finalizers they carry, and how often.
    pub finalizers: BTreeMap<String, usize>,
}

impl Remaining {
    /// Whether a deletion in the background changes anything. It also ends an object's wait for its dependents.
    fn needs_deletion(&self) -> bool {
        self.deleting < self.count || self.finalizers.contains_key("foregroundDeletion")
    }
}

/// What is seen of a namespace that is being deleted.
#[derive(Debug)]
pub struct Observed {
    /// The namespace to reconcile, as cached.
    pub namespace: Arc<Namespace>,
    /// The remaining objects by kind, from live reads; kinds without any are left out.
    pub remaining: Vec<Remaining>,
    /// Groups and kinds that could not be listed, with the errors.
    pub failures: Vec<String>,
    /// Why the last attempt failed to delete the content, for the status.
    pub failure: Option<Failure>,
    /// The current time; the core reads no clock.
    pub now: Timestamp,
}

/// Deletes pods first, everything else next (upstream's `OrderedNamespaceDeletion`: what guards a pod outlives it), and
/// finalizes only what was seen empty with every kind answering.
#[must_use]
pub fn reconcile(observed: &Observed) -> Vec<Action> {
    let namespace = &*observed.namespace;
    let mut actions = Vec::new();
    if !meta::is_deleting(namespace) {
        return actions;
    }

    let finalizers = namespace.spec.iter().flat_map(|spec| spec.finalizers.iter().flatten());
    let others: Vec<String> = finalizers.clone().filter(|f| *f != FINALIZER).cloned().collect();
    let ours = finalizers.clone().any(|f| f == FINALIZER);
    if !ours && others.is_empty() {
        return actions;
    }

    // A namespace that is finalized now needs no status, and writing one would cost another list of every resource.
    let is_empty = observed.remaining.is_empty() && observed.failures.is_empty();
    let goes_now = is_empty && others.is_empty() && namespace.metadata.finalizers.iter().flatten().next().is_none();

    let status = status(observed, deletion_failure(observed));
    if !goes_now && namespace.status.as_ref() != Some(&status) {
        let mut copy = namespace.clone();
        copy.status = Some(status);
        actions.push(Action::update_status(&copy));
    }

    if !is_empty {
        let is_pods = |left: &&Remaining| left.resource.group.is_empty() && left.resource.plural == "pods";
        let pods_left = observed.remaining.iter().any(|left| is_pods(&left));
        let next = observed.remaining.iter().filter(|left| is_pods(left) || !pods_left);
        for left in next.filter(|left| left.needs_deletion()) {
            actions.push(Action::DeleteAll {
                resource: left.resource.clone(),
                namespace: meta::name(namespace).to_owned(),
            });
        }
        actions.push(Action::Wake { after: RECHECK });
    } else if ours {
        // A status written just now has moved the resourceVersion: its event brings the key back.
        if actions.is_empty() {
            let mut copy = namespace.clone();
            copy.spec.get_or_insert_default().finalizers = Some(others);
            actions.push(Action::update_subresource(&copy, "finalize"));
        }
    }
    actions
}

/// The failure to report when pods outlast their grace period although no finalizer holds them: their kubelet has not stopped them.
#[must_use]
pub fn overdue_pods(observed: &Observed, cached: &[Arc<CachedPod>]) -> Option<Failure> {
    let left = observed.remaining.iter().find(|left| left.resource == Resource::of::<CachedPod>())?;
    let running = cached.iter().filter(|pod| !pod.is_terminated());
    let grace = running.filter_map(|pod| pod.spec.termination_grace_period_seconds).max();
    // Finished pods have no grace period, but are not overdue before they are deleted.
    let grace = grace.or((left.deleting == left.count).then_some(0))?;
    let due = meta::after_seconds(observed.namespace.metadata.deletion_timestamp.as_ref()?.0, grace);

    let name = meta::name(&*observed.namespace);
    let message = format!("unexpected items still remain in namespace: {name} for gvr: /v1, Resource=pods");
    (left.finalizers.is_empty() && due <= observed.now).then_some(Failure { reason: "FailedDelete", message })
}

/// Deletes the Jobs ahead of their turn if only they keep the last pods. With `backoffLimitPerIndex`, a failed pod keeps its
/// finalizer until it is replaced, and a terminating namespace admits no replacement.
#[must_use]
pub fn release_job_pods(observed: &Observed, cached: &[Arc<CachedPod>]) -> Option<Action> {
    let jobs = observed.remaining.iter().find(|left| left.resource == Resource::of::<Job>())?;
    let awaits_replacement =
        |pod: &CachedPod| meta::is_deleting(pod) && is_tracked(pod) && meta::annotation(pod, INDEX_FAILURES).is_some();
    let is_stuck = cached.iter().all(|pod| pod.is_terminated()) && cached.iter().any(|pod| awaits_replacement(pod));

    let namespace = meta::name(&*observed.namespace).to_owned();
    (is_stuck && jobs.deleting < jobs.count).then(|| Action::DeleteAll { resource: jobs.resource.clone(), namespace })
}

/// Upstream's conditions (`pkg/controller/namespace/deletion/status_condition_utils.go`): the type, the reason when it
/// is true, and the reason and message when it is false.
const CONDITIONS: [[&str; 4]; 5] = [
    [
        NamespaceConditionType::NamespaceDeletionDiscoveryFailure.as_str(),
        "DiscoveryFailed",
        "ResourcesDiscovered",
        "All resources successfully discovered",
    ],
    [
        NamespaceConditionType::NamespaceDeletionGroupVersionParsingFailure.as_str(),
        "GroupVersionParsingFailed",
        "ParsedGroupVersions",
        "All legacy kube types successfully parsed",
    ],
    [
        NamespaceConditionType::NamespaceDeletionContentFailure.as_str(),
        "ContentDeletionFailed",
        "ContentDeleted",
        "All content successfully deleted, may be waiting on finalization",
    ],
    [
        NamespaceConditionType::NamespaceContentRemaining.as_str(),
        "SomeResourcesRemain",
        "ContentRemoved",
        "All content successfully removed",
    ],
    [
        NamespaceConditionType::NamespaceFinalizersRemaining.as_str(),
        "SomeFinalizersRemain",
        "ContentHasNoFinalizers",
        "All content-preserving finalizers finished",
    ],
];

/// The message of the last failed deletion. A new leader knows of none, and keeps its predecessor's until it has tried itself.
fn deletion_failure(observed: &Observed) -> Option<String> {
    if let Some(failure) = observed.failure.as_ref().filter(|failure| failure.reason == "FailedDelete") {
        return Some(format!("Failed to delete all resource types, 1 remaining: {}", failure.message));
    }
    if !observed.remaining.iter().any(Remaining::needs_deletion) {
        return None;
    }

    let mut conditions = observed.namespace.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let reported = conditions.find(|condition| condition.reason.as_deref() == Some("ContentDeletionFailed"))?;
    reported.message.clone()
}

fn status(observed: &Observed, deletion_failure: Option<String>) -> NamespaceStatus {
    // Upstream counts the content only once all pods are gone.
    let pods_left =
        observed.remaining.iter().any(|left| left.resource.group.is_empty() && left.resource.plural == "pods");
    let remaining: &[Remaining] = if pods_left { &[] } else { &observed.remaining };
    let describe = |left: &Remaining| {
        format!("{}.{} has {} resource instances", left.resource.plural, left.resource.group, left.count)
    };
    let mut kinds: Vec<String> = remaining.iter().map(describe).collect();
    kinds.sort();

    let mut finalizers: BTreeMap<&str, usize> = BTreeMap::new();
    for (finalizer, count) in remaining.iter().flat_map(|left| &left.finalizers) {
        *finalizers.entry(finalizer).or_default() += count;
    }
    let waiting = finalizers.iter().map(|(finalizer, count)| format!("{finalizer} in {count} resource instances"));

    let discovery_failed = format!(
        "Discovery failed for some groups, {} failing: unable to retrieve the complete list of server APIs",
        observed.failures.len()
    );
    let list =
        |heading: &str, items: Vec<String>| (!items.is_empty()).then(|| format!("{heading}: {}", items.join(", ")));
    let problems = [
        list(&discovery_failed, observed.failures.clone()),
        // Discovery splits a group from its version without parsing either.
        None,
        deletion_failure,
        list("Some resources are remaining", kinds),
        list("Some content in the namespace has finalizers remaining", waiting.collect()),
    ];

    let before = observed.namespace.status.as_ref().and_then(|status| status.conditions.as_ref());
    let conditions = CONDITIONS.into_iter().zip(problems).map(|([kind, failed, succeeded, success], problem)| {
        let (status, reason) = if problem.is_some() { ("True", failed) } else { ("False", succeeded) };
        let unchanged = before.into_iter().flatten().find(|old| old.type_ == kind && old.status == status);
        let since = unchanged.and_then(|old| old.last_transition_time.clone());
        NamespaceCondition {
            type_: kind.to_owned(),
            status: status.to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(problem.unwrap_or_else(|| success.to_owned())),
            last_transition_time: Some(since.unwrap_or_else(|| meta::wire_time(observed.now))),
        }
    });

    // Other controllers' conditions stay.
    let mut all = before.cloned().unwrap_or_default();
    for condition in conditions {
        match all.iter_mut().find(|old| old.type_ == condition.type_) {
            Some(old) => *old = condition,
            None => all.push(condition),
        }
    }
    NamespaceStatus { phase: Some("Terminating".to_owned()), conditions: Some(all) }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Secret;
    use serde_json::json;

    use super::*;

    fn observed(remaining: Vec<Remaining>) -> Observed {
        let namespace = json!({
            "metadata": { "name": "a", "deletionTimestamp": "2026-01-01T00:00:00Z" },
            "spec": { "finalizers": ["kubernetes", "example.com/mine"] },
        });
        Observed {
            namespace: Arc::new(serde_json::from_value(namespace).unwrap()),
            remaining,
            failures: Vec::new(),
            now: Timestamp::UNIX_EPOCH,
            failure: None,
        }
    }

    fn left(resource: Resource, deleting: usize) -> Remaining {
        Remaining { resource, count: 2, deleting, finalizers: BTreeMap::new() }
    }

    fn settle(mut seen: Observed) -> Vec<String> {
        let mut copy = (*seen.namespace).clone();
        copy.status = Some(status(&seen, None));
        seen.namespace = Arc::new(copy);
        reconcile(&seen).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn jobs_are_deleted_early_when_their_failed_pods_wait_for_a_replacement() {
        let jobs = Remaining { resource: Resource::of::<Job>(), count: 1, deleting: 0, finalizers: BTreeMap::new() };
        let observed = Observed {
            namespace: Arc::default(),
            remaining: vec![jobs],
            failures: Vec::new(),
            now: Timestamp::UNIX_EPOCH,
            failure: None,
        };

        let tracking = "batch.kubernetes.io/job-tracking";
        for (phase, annotation, finalizer, deletes) in [
            ("Failed", INDEX_FAILURES, tracking, true),
            ("Failed", INDEX_FAILURES, "other", false),
            ("Running", INDEX_FAILURES, tracking, false),
            ("Failed", "other", tracking, false),
        ] {
            let metadata = serde_json::json!({
                "deletionTimestamp": "2027-01-01T00:00:00Z", "annotations": {annotation: "0"}, "finalizers": [finalizer],
            });
            let pod = crate::testing::parse(serde_json::json!({"metadata": metadata, "status": {"phase": phase}}));
            assert_eq!(release_job_pods(&observed, &[pod]).is_some(), deletes, "{phase} {annotation}");
        }
    }

    #[test]
    fn an_object_that_waits_for_its_dependents_is_deleted_again() {
        for (finalizer, deletes) in [("foregroundDeletion", true), ("example.com/hold", false)] {
            let mut secrets = left(Resource::of::<Secret>(), 2);
            secrets.finalizers.insert(finalizer.to_owned(), 1);

            let actions = reconcile(&observed(vec![secrets]));
            assert_eq!(actions.iter().any(|action| matches!(action, Action::DeleteAll { .. })), deletes, "{finalizer}");
        }
    }

    #[test]
    fn pods_go_before_everything_else() {
        let both = vec![left(Resource::of::<Secret>(), 0), left(Resource::of::<CachedPod>(), 0)];
        assert_eq!(settle(observed(both)), ["delete all pods in a", "wake after 15s"]);
        let waiting = vec![left(Resource::of::<Secret>(), 0), left(Resource::of::<CachedPod>(), 2)];
        assert_eq!(settle(observed(waiting)), ["wake after 15s"]);
        let rest = vec![left(Resource::of::<Secret>(), 0)];
        assert_eq!(settle(observed(rest)), ["delete all secrets in a", "wake after 15s"]);
    }

    #[test]
    fn an_empty_namespace_loses_our_finalizer_only() {
        let mut seen = observed(Vec::new());
        let mut copy = (*seen.namespace).clone();
        copy.status = Some(status(&seen, None));
        seen.namespace = Arc::new(copy);
        let [Action::Update { subresource: Some("finalize"), body, .. }] = &reconcile(&seen)[..] else {
            panic!("{:?}", reconcile(&seen))
        };
        assert_eq!(body["spec"]["finalizers"], json!(["example.com/mine"]));
    }

    #[test]
    fn an_empty_namespace_gets_a_last_status_only_if_another_finalizer_keeps_it() {
        let mut seen = observed(Vec::new());
        assert!(matches!(reconcile(&seen)[..], [Action::Update { subresource: Some("status"), .. }]));

        Arc::make_mut(&mut seen.namespace).spec.as_mut().unwrap().finalizers = Some(vec![FINALIZER.to_owned()]);
        assert!(matches!(reconcile(&seen)[..], [Action::Update { subresource: Some("finalize"), .. }]));
    }

    #[test]
    fn a_kind_that_does_not_answer_keeps_the_namespace() {
        let mut seen = observed(Vec::new());
        seen.failures.push("metrics.example: unavailable".to_owned());
        assert_eq!(settle(seen), ["wake after 15s"]);
    }

    #[test]
    fn the_status_says_whether_deleting_the_content_failed() {
        let mut seen = observed(vec![left(Resource::of::<CachedPod>(), 2)]);
        let failure = Failure { reason: "FailedDelete", message: "denied".into() };
        for (failure, expected) in [(None, "False"), (Some(failure), "True")] {
            seen.failure = failure;
            let conditions = status(&seen, deletion_failure(&seen)).conditions.unwrap();
            let condition = conditions.iter().find(|condition| condition.type_ == "NamespaceDeletionContentFailure");
            assert_eq!(condition.unwrap().status, expected);
        }
    }

    #[test]
    fn a_namespace_without_finalizers_is_left_alone() {
        let mut seen = observed(vec![left(Resource::of::<Secret>(), 0)]);
        Arc::make_mut(&mut seen.namespace).spec = None;
        assert!(reconcile(&seen).is_empty());
    }

    #[test]
    fn remaining_kinds_are_reported_beside_foreign_conditions() {
        let mut seen = observed(vec![left(Resource::of::<Secret>(), 2)]);
        let foreign = json!({ "conditions": [{ "type": "Mine", "status": "True" }] });
        Arc::make_mut(&mut seen.namespace).status = serde_json::from_value(foreign).unwrap();

        let conditions = json!(status(&seen, None).conditions);
        assert_eq!(conditions[0]["type"], "Mine");
        assert_eq!(conditions[4]["message"], "Some resources are remaining: secrets. has 2 resource instances");
    }

    #[test]
    fn content_is_not_reported_while_pods_are_left() {
        let seen = observed(vec![left(Resource::of::<Secret>(), 0), left(Resource::of::<CachedPod>(), 2)]);
        assert!(status(&seen, None).conditions.unwrap().iter().all(|condition| condition.status == "False"));
    }

    #[test]
    fn pods_are_overdue_after_their_grace_period_unless_a_finalizer_holds_them() {
        for (seconds, phase, finalizer, is_overdue) in [
            (29, "Running", None, false),
            (30, "Running", None, true),
            (0, "Failed", None, true),
            (30, "Running", Some("example.com/hold"), false),
        ] {
            let mut seen = observed(vec![left(Resource::of::<CachedPod>(), 2)]);
            seen.remaining[0].finalizers.extend(finalizer.map(|name: &str| (name.to_owned(), 1)));
            seen.now = meta::after_seconds("2026-01-01T00:00:00Z".parse().unwrap(), seconds);
            let pod = json!({ "spec": { "terminationGracePeriodSeconds": 30 }, "status": { "phase": phase } });

            assert_eq!(overdue_pods(&seen, &[crate::testing::parse(pod)]).is_some(), is_overdue, "{seconds} {phase}");
        }
    }
}
