//! When a workload or a pod began to fail, and which of the changes before that may be the cause.

use std::num::NonZeroUsize;

use jiff::Timestamp;
use serde_json::Value;
use xebec_api::meta;
use xebec_journal_core::{Action, documents::Change, is_control_plane};

use super::{
    health::Health,
    history::Conditions,
    pod::PodSummary,
    references::References,
    text::timestamp,
    workload::{self, Kind},
};

/// How far back changes of a workload and of what it refers to count, in seconds. A ConfigMap's edit may take effect only
/// at a restart, and a container that keeps crashing shows only its last failure.
const RELATED_SECONDS: i64 = 24 * 3600;
/// The same for other changes in its namespace.
const UNRELATED_SECONDS: i64 = 3600;
/// A change this much later than the failure still counts, in seconds: a status has whole seconds, and a node its own clock.
const TOLERANCE_SECONDS: i64 = 2;
/// The request's times are multiples of this, in seconds, so that it stays the same while pods come and go.
const ROUNDING_SECONDS: i64 = 300;
/// Changes of the namespace that are examined.
const EXAMINED_MAX: usize = 200;

/// What a changed object has to do with the failing one, from the closest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Relation {
    /// It is the failing object, or controls it.
    Workload,
    Referenced,
    SameNamespace,
}

#[derive(Debug)]
pub struct Failure {
    /// Its beginning, as far as the status tells.
    pub since: Timestamp,
    namespace: String,
    /// Kinds and names of the failing object and its controllers.
    workload: Vec<(String, String)>,
    references: References,
}

impl Failure {
    /// `None` unless the pod needs attention.
    pub fn of_pod(pod: &Value, now: Timestamp) -> Option<Self> {
        let summary = PodSummary::new(pod);
        summary.health(now).needs_attention().then(|| Self::new(pod, summary.unready_since.unwrap_or(now)))
    }

    /// `None` unless the workload or one of its pods needs attention. A rollout whose pods crash is not failed for ten minutes.
    pub fn of_workload(kind: Kind, object: &Value, pods: &[&PodSummary], now: Timestamp) -> Option<Self> {
        // An evicted pod stays after it was replaced, but a Job's failed pods are its failure.
        let pods = || pods.iter().filter(|pod| kind == Kind::Job || !pod.is_finished);
        let has_failing_pod = pods().any(|pod| pod.health(now).needs_attention());
        if !has_failing_pod && !workload::state(kind, object).health.needs_attention() {
            return None;
        }

        let unready = pods().filter(|pod| pod.health(now) < Health::Healthy).filter_map(|pod| pod.unready_since);
        let conditions = meta::list_at(object, &["status", "conditions"]).iter();
        let adverse = conditions.filter(|condition| Health::of_condition(condition).needs_attention());
        let transitions = adverse.filter_map(|condition| timestamp(&condition["lastTransitionTime"]));
        Some(Self::new(object, unready.min().or_else(|| transitions.min()).unwrap_or(now)))
    }

    fn new(object: &Value, since: Timestamp) -> Self {
        let mut workload = vec![(meta::kind(object).to_owned(), meta::name(object).to_owned())];
        if let Some(owner) = meta::controller_of(object) {
            workload.push((owner.kind.to_owned(), owner.name.to_owned()));

            // A Deployment names its ReplicaSets by the hash of their template.
            if let Some(hash) = meta::label(object, "pod-template-hash")
                && let Some(deployment) = owner.name.strip_suffix(format!("-{hash}").as_str())
            {
                workload.push(("Deployment".to_owned(), deployment.to_owned()));
            }
        }
        Self { since, namespace: meta::namespace(object).to_owned(), workload, references: References::of(object) }
    }

    /// The changes to examine.
    pub fn conditions(&self) -> Conditions {
        let rounded = (self.since.as_second() + TOLERANCE_SECONDS).div_euclid(ROUNDING_SECONDS) * ROUNDING_SECONDS;
        // A status may hold any time.
        let text = |second: i64| Timestamp::from_second(second).unwrap_or(self.since).to_string();
        Conditions {
            namespace: self.namespace.clone(),
            since: text(rounded - RELATED_SECONDS),
            until: text(rounded + ROUNDING_SECONDS),
            limit: NonZeroUsize::new(EXAMINED_MAX),
            ..Conditions::default()
        }
    }

    /// Those of the namespace's changes that may be the cause: the most closely related first, and then the newest.
    pub fn preceding<'a>(&self, changes: &'a [Change]) -> Vec<(Relation, &'a Change)> {
        let mut found: Vec<_> = changes.iter().filter_map(|change| Some((self.relation(change)?, change))).collect();
        found.sort_by_key(|(relation, change)| (*relation, std::cmp::Reverse(change.id)));
        found
    }

    fn relation(&self, change: &Change) -> Option<Relation> {
        let seconds_before = self.since.as_second() - change.time.as_second();
        if seconds_before < -TOLERANCE_SECONDS {
            return None;
        }

        let object = &change.object;
        let is_by_person = !change.author.as_ref().is_some_and(is_control_plane);
        let is_workload = self.workload.iter().any(|(kind, name)| *kind == object.kind && *name == object.name);
        // An autoscaler's scaling may be a cause. That a pod was created and bound is none.
        let is_routine = !is_by_person && (change.cause.is_some() || object.is("", "pods"));
        // Nor is it that the namespace got its default ServiceAccount and the CA's ConfigMap.
        let is_namespace_setup = !is_by_person && change.action == Action::Create;

        if is_workload && !is_routine {
            Some(Relation::Workload)
        } else if self.references.contains(object) && !is_namespace_setup {
            Some(Relation::Referenced)
        } else {
            (is_by_person && seconds_before <= UNRELATED_SECONDS).then_some(Relation::SameNamespace)
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use xebec_journal_core::Author;

    use super::*;
    use crate::model::history::tests::{change, time};

    const FAILED: &str = "2026-01-05T14:01:00Z";
    const NOW: &str = "2026-01-05T15:00:00Z";

    /// A pod of the Deployment web that reads the ConfigMap settings.
    fn pod(status: Value) -> Value {
        let owner = json!({"kind": "ReplicaSet", "name": "web-5d8", "controller": true});
        let labels = json!({"pod-template-hash": "5d8"});
        let metadata = json!({"namespace": "shop", "name": "web-5d8-x", "labels": labels, "ownerReferences": [owner]});
        let container = json!({"name": "a", "envFrom": [{"configMapRef": {"name": "settings"}}]});
        json!({"kind": "Pod", "metadata": metadata, "spec": {"containers": [container]}, "status": status})
    }

    fn crashing_pod(since: &str) -> Value {
        pod(json!({
            "phase": "Running",
            "conditions": [{"type": "Ready", "status": "False", "lastTransitionTime": since}],
            "containerStatuses": [{"name": "a", "state": {"waiting": {"reason": "CrashLoopBackOff"}}}],
        }))
    }

    fn pod_failure(since: &str) -> Failure {
        Failure::of_pod(&crashing_pod(since), time(NOW)).unwrap()
    }

    fn deployment_fails_since(status: Value, pods: &[Value]) -> Option<Timestamp> {
        let pods: Vec<PodSummary> = pods.iter().map(PodSummary::new).collect();
        let pods: Vec<&PodSummary> = pods.iter().collect();
        let deployment = json!({"kind": "Deployment", "spec": {"replicas": 1}, "status": status});
        Failure::of_workload(Kind::Deployment, &deployment, &pods, time(NOW)).map(|failure| failure.since)
    }

    fn by_controller(change: Change) -> Change {
        Change { author: Some(Author { user: "system:kube-controller-manager".into(), ..Author::default() }), ..change }
    }

    #[test]
    fn the_workload_comes_first_then_what_it_refers_to_then_other_changes_by_people() {
        let changes = [
            change(9, "2026-01-05T14:02:00Z", "Deployment.apps/web"),
            by_controller(change(8, "2026-01-05T14:00:50Z", "Pod/web-5d8-x")),
            change(7, "2026-01-05T14:00:40Z", "Secret/settings"),
            by_controller(change(6, "2026-01-05T14:00:30Z", "Deployment.apps/other")),
            change(5, "2026-01-05T09:00:00Z", "ConfigMap/settings"),
            change(4, "2026-01-05T08:00:00Z", "Secret/other"),
            by_controller(change(3, "2026-01-05T07:00:00Z", "Deployment.apps/web")),
            change(2, "2026-01-05T06:00:00Z", "Deployment.apps/web"),
        ];
        let found = pod_failure(FAILED).preceding(&changes);

        let found: Vec<_> = found.into_iter().map(|(relation, change)| (relation, change.id)).collect();
        let expected =
            [(Relation::Workload, 3), (Relation::Workload, 2), (Relation::Referenced, 5), (Relation::SameNamespace, 7)];
        assert_eq!(found, expected);
    }

    #[test]
    fn a_change_in_the_second_of_the_failure_precedes_it() {
        let changes = [change(2, "2026-01-05T14:01:00.9Z", "Deployment.apps/web")];
        assert_eq!(pod_failure(FAILED).preceding(&changes).len(), 1);
    }

    #[test]
    fn a_rollout_fails_with_its_first_crashing_pod() {
        let rolling_out = json!({"replicas": 3, "updatedReplicas": 2, "readyReplicas": 1});
        let pods = [crashing_pod("2026-01-05T14:30:00Z"), crashing_pod(FAILED)];

        assert_eq!(deployment_fails_since(rolling_out.clone(), &[]), None);
        assert_eq!(deployment_fails_since(rolling_out, &pods), Some(time(FAILED)));
    }

    #[test]
    fn a_workload_without_pods_fails_since_its_condition() {
        let refused =
            json!({"conditions": [{"type": "ReplicaFailure", "status": "True", "lastTransitionTime": FAILED}]});
        assert_eq!(deployment_fails_since(refused, &[]), Some(time(FAILED)));
    }

    #[test]
    fn an_evicted_pod_that_was_replaced_is_no_failure_of_its_workload() {
        let available = json!({"replicas": 1, "updatedReplicas": 1, "readyReplicas": 1});
        assert_eq!(deployment_fails_since(available, &[pod(json!({"phase": "Failed", "reason": "Evicted"}))]), None);
    }

    #[test]
    fn failures_that_are_close_in_time_share_one_request() {
        let conditions = pod_failure(FAILED).conditions();

        assert_eq!(pod_failure("2026-01-05T14:04:00Z").conditions(), conditions);
        assert_eq!((&*conditions.since, &*conditions.until), ("2026-01-04T14:00:00Z", "2026-01-05T14:05:00Z"));
    }
}
