//! Workloads: their health, their rollout, and the patches that `kubectl rollout` sends.

use jiff::Timestamp;
use serde_json::{Value, json};
use xebec_api::meta;

use super::{
    health::{Health, State, condition, is_true},
    text::plain,
};

const REVISION: &str = "deployment.kubernetes.io/revision";
const CHANGE_CAUSE: &str = "kubernetes.io/change-cause";

/// A kind that owns pods, directly or not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Deployment,
    StatefulSet,
    DaemonSet,
    ReplicaSet,
    CronJob,
    Job,
}

impl Kind {
    pub const ALL: [Self; 6] =
        [Self::Deployment, Self::StatefulSet, Self::DaemonSet, Self::ReplicaSet, Self::CronJob, Self::Job];

    pub fn resource(self) -> &'static str {
        match self {
            Self::Deployment => "deployments.apps",
            Self::StatefulSet => "statefulsets.apps",
            Self::DaemonSet => "daemonsets.apps",
            Self::ReplicaSet => "replicasets.apps",
            Self::CronJob => "cronjobs.batch",
            Self::Job => "jobs.batch",
        }
    }

    pub fn of_resource(id: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.resource() == id)
    }

    /// Whether it replaces its pods when its template changes, and keeps revisions.
    pub fn rolls_out(self) -> bool {
        matches!(self, Self::Deployment | Self::StatefulSet | Self::DaemonSet)
    }
}

/// Numbers of pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replicas {
    pub desired: i64,
    /// Of any revision.
    pub existing: i64,
    pub updated: i64,
    pub ready: i64,
}

/// `None` for the kinds that run to completion.
pub fn replicas(kind: Kind, object: &Value) -> Option<Replicas> {
    let status = |field: &str| object["status"][field].as_i64().unwrap_or(0);
    let desired = object["spec"]["replicas"].as_i64().unwrap_or(1);
    let (desired, [existing, updated, ready]) = match kind {
        Kind::Deployment | Kind::StatefulSet => (desired, ["replicas", "updatedReplicas", "readyReplicas"]),
        Kind::ReplicaSet => (desired, ["replicas", "replicas", "readyReplicas"]),
        Kind::DaemonSet => {
            (status("desiredNumberScheduled"), ["currentNumberScheduled", "updatedNumberScheduled", "numberReady"])
        }
        Kind::CronJob | Kind::Job => return None,
    };
    Some(Replicas { desired, existing: status(existing), updated: status(updated), ready: status(ready) })
}

pub fn state(kind: Kind, object: &Value) -> State {
    if meta::deletion_timestamp(object).is_some() {
        return State::new(Health::Progressing, "Terminating");
    }
    let Some(Replicas { desired, existing, updated, ready }) = replicas(kind, object) else {
        return batch_state(kind, object);
    };

    let progressing = condition(object, "Progressing");
    let failure = condition(object, "ReplicaFailure");
    let strategy = &object["spec"]["updateStrategy"];
    let kept = strategy["rollingUpdate"]["partition"].as_i64().unwrap_or(0);
    let is_outdated = strategy["type"] != "OnDelete" && updated + kept < existing;
    let is_observed = object["status"]["observedGeneration"].as_i64().unwrap_or(0) >= meta::generation(object);
    let readiness = format!("{ready} of {desired} pods are ready");

    if is_true(failure) {
        State::new(Health::Failed, plain(&failure["reason"])).because(plain(&failure["message"]))
    } else if progressing["reason"] == "ProgressDeadlineExceeded" {
        State::new(Health::Failed, "Rollout stalled").because(plain(&progressing["message"]))
    } else if object["spec"]["paused"] == true {
        State::new(Health::Neutral, "Paused").because(readiness)
    } else if is_outdated {
        State::new(Health::Progressing, "Rolling out").because(format!("{updated} of {desired} pods are updated"))
    } else if existing != desired || !is_observed {
        State::new(Health::Progressing, "Scaling").because(readiness)
    } else if desired == 0 {
        State::new(Health::Neutral, "Scaled to 0")
    } else if ready == 0 {
        State::new(Health::Failed, "Unavailable").because(readiness)
    } else if ready < desired {
        State::new(Health::Warning, "Degraded").because(readiness)
    } else {
        State::new(Health::Healthy, "Available")
    }
}

fn batch_state(kind: Kind, object: &Value) -> State {
    let failed = condition(object, "Failed");
    if is_true(failed) {
        State::new(Health::Failed, "Failed").because(plain(&failed["message"]))
    } else if is_true(condition(object, "Complete")) {
        State::new(Health::Neutral, "Complete")
    } else if object["spec"]["suspend"] == true {
        State::new(Health::Neutral, "Suspended")
    } else if kind == Kind::CronJob {
        State::new(Health::Healthy, "Scheduled").because(plain(&object["spec"]["schedule"]))
    } else {
        State::new(Health::Progressing, "Running")
    }
}

/// The images of a workload's or a ControllerRevision's pod template.
pub fn images(object: &Value) -> String {
    let specs = [&object["spec"], &object["spec"]["jobTemplate"]["spec"], &object["data"]["spec"]];
    let containers = specs.into_iter().flat_map(|spec| meta::list_at(spec, &["template", "spec", "containers"]));
    containers.map(|container| meta::str_at(container, &["image"])).collect::<Vec<_>>().join(", ")
}

/// The number of a ReplicaSet or a ControllerRevision.
pub fn revision(object: &Value) -> Option<i64> {
    object["revision"].as_i64().or_else(|| meta::annotation(object, REVISION)?.parse().ok())
}

pub fn change_cause(revision: &Value) -> &str {
    meta::annotation(revision, CHANGE_CAUSE).unwrap_or_default()
}

/// The revisions that `owner` controls, newest first.
pub fn revisions<'a>(owner: &Value, candidates: impl Iterator<Item = &'a Value>) -> Vec<(i64, &'a Value)> {
    let owned =
        candidates.filter(|candidate| meta::controller_of(candidate).is_some_and(|by| by.uid == meta::uid(owner)));
    let mut revisions: Vec<_> = owned.filter_map(|candidate| Some((revision(candidate)?, candidate))).collect();
    revisions.sort_by_key(|(number, _)| std::cmp::Reverse(*number));
    revisions
}

/// The resource below `/apis/apps/v1` that holds a kind's revisions.
pub fn revision_resource(kind: Kind) -> &'static str {
    if kind == Kind::Deployment { "replicasets" } else { "controllerrevisions" }
}

/// A merge patch, as `kubectl rollout restart` sends.
pub fn restart_patch(now: Timestamp) -> Value {
    let annotations = json!({"kubectl.kubernetes.io/restartedAt": now.to_string()});
    json!({"spec": {"template": {"metadata": {"annotations": annotations}}}})
}

/// The content type and the patch that return `workload` to a revision (kubectl `polymorphichelpers/rollback.go`).
pub fn rollback_patch(kind: Kind, workload: &Value, revision: &Value) -> (&'static str, Value) {
    if kind != Kind::Deployment {
        return ("application/strategic-merge-patch+json", revision["data"].clone());
    }

    let mut template = revision["spec"]["template"].clone();
    meta::remove(&mut template, &["metadata", "labels", "pod-template-hash"]);
    let mut patch = vec![json!({"op": "replace", "path": "/spec/template", "value": template})];

    // The controller copies the cause to the ReplicaSet, which must keep its own.
    let path = format!("/metadata/annotations/{}", CHANGE_CAUSE.replace('/', "~1"));
    match (change_cause(revision), change_cause(workload)) {
        ("", "") => {}
        ("", _) => patch.push(json!({"op": "remove", "path": path})),
        (cause, _) => patch.push(json!({"op": "add", "path": path, "value": cause})),
    }
    ("application/json-patch+json", patch.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deployments_state_follows_its_counts() {
        for (desired, [existing, updated, ready], word) in [
            (3, [3, 3, 3], "Available"),
            (3, [4, 1, 3], "Rolling out"),
            (5, [3, 3, 3], "Scaling"),
            (3, [3, 3, 2], "Degraded"),
            (3, [3, 3, 0], "Unavailable"),
            (0, [0, 0, 0], "Scaled to 0"),
        ] {
            let status = json!({"replicas": existing, "updatedReplicas": updated, "readyReplicas": ready});
            assert_eq!(state(Kind::Deployment, &json!({"spec": {"replicas": desired}, "status": status})).word, word);
        }
    }

    #[test]
    fn pods_below_a_partition_are_no_unfinished_rollout() {
        let spec = json!({"replicas": 3, "updateStrategy": {"rollingUpdate": {"partition": 2}}});
        let set = json!({"spec": spec, "status": {"replicas": 3, "updatedReplicas": 1, "readyReplicas": 3}});
        assert_eq!(state(Kind::StatefulSet, &set).word, "Available");
    }

    #[test]
    fn a_rollback_restores_the_template_without_its_hash_and_drops_the_newer_cause() {
        let deployment = json!({"metadata": {"annotations": {CHANGE_CAUSE: "v2"}}});
        let old = json!({"spec": {"template": {"metadata": {"labels": {"app": "a", "pod-template-hash": "1"}}}}});
        let expected = json!([
            {"op": "replace", "path": "/spec/template", "value": {"metadata": {"labels": {"app": "a"}}}},
            {"op": "remove", "path": "/metadata/annotations/kubernetes.io~1change-cause"},
        ]);
        assert_eq!(rollback_patch(Kind::Deployment, &deployment, &old).1, expected);
    }
}
