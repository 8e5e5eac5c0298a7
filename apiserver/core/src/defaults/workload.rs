//! Workload controllers.

use serde_json::{Map, Value, json};
use xebec_api::meta;

use super::{absent, child, empty, existing, items, pod_spec};
use crate::context::RequestContext;

/// The annotation in which apps/v1 carries the generation of a DaemonSet's template.
pub(crate) const TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";

fn template_spec(spec: &mut Value) {
    let template = child(spec, "template");
    absent(template, "metadata", Map::new());
    pod_spec(child(template, "spec"));
}

/// A Deployment.
pub fn deployment(object: &mut Value) {
    let spec = child(object, "spec");
    absent(spec, "replicas", 1);
    absent(spec, "revisionHistoryLimit", 10);
    absent(spec, "progressDeadlineSeconds", 600);
    let strategy = child(spec, "strategy");
    empty(strategy, "type", "RollingUpdate");
    if meta::str_at(strategy, &["type"]) == "RollingUpdate" {
        let rolling = child(strategy, "rollingUpdate");
        absent(rolling, "maxUnavailable", "25%");
        absent(rolling, "maxSurge", "25%");
    }
    template_spec(spec);
}

/// A ReplicaSet.
pub fn replica_set(object: &mut Value) {
    let spec = child(object, "spec");
    absent(spec, "replicas", 1);
    template_spec(spec);
}

/// A ReplicationController: selector and labels follow the template.
pub fn replication_controller(object: &mut Value) {
    let spec = child(object, "spec");
    absent(spec, "replicas", 1);
    let labels = meta::get(spec, &["template", "metadata", "labels"]).cloned();
    if let Some(labels) = labels.filter(|l| l.as_object().is_some_and(|l| !l.is_empty())) {
        absent(spec, "selector", labels.clone());
        if meta::labels(object).is_none_or(Map::is_empty) {
            meta::set(object, &["metadata", "labels"], labels);
        }
    }
    if let Some(template) = object["spec"].get_mut("template").filter(|t| t.is_object()) {
        pod_spec(child(template, "spec"));
    }
}

/// A StatefulSet.
pub fn stateful_set(object: &mut Value) {
    let spec = child(object, "spec");
    absent(spec, "replicas", 1);
    absent(spec, "revisionHistoryLimit", 10);
    empty(spec, "podManagementPolicy", "OrderedReady");

    let strategy = child(spec, "updateStrategy");
    if meta::str_at(strategy, &["type"]).is_empty() {
        strategy["type"] = "RollingUpdate".into();
        child(strategy, "rollingUpdate");
    }
    if meta::str_at(strategy, &["type"]) == "RollingUpdate"
        && let Some(rolling) = existing(strategy, "rollingUpdate")
    {
        absent(rolling, "partition", 0);
    }

    let retention = child(spec, "persistentVolumeClaimRetentionPolicy");
    empty(retention, "whenDeleted", "Retain");
    empty(retention, "whenScaled", "Retain");

    for claim in items(spec, "volumeClaimTemplates") {
        super::persistent_volume_claim(claim);
    }
    template_spec(spec);
    claim_template_types(object);
}

/// What a StatefulSet without the field has always done.
pub(crate) fn stateful_set_max_unavailable(object: &mut Value) {
    if let Some(strategy) = meta::get_mut(object, &["spec", "updateStrategy"])
        && strategy["type"] == "RollingUpdate"
        && let Some(rolling) = existing(strategy, "rollingUpdate")
    {
        absent(rolling, "maxUnavailable", 1);
    }
}

/// The claim templates of a StatefulSet have an `apiVersion` and a `kind`, which protobuf does not store.
pub fn claim_template_types(set: &mut Value) {
    for claim in existing(set, "spec").into_iter().flat_map(|spec| items(spec, "volumeClaimTemplates")) {
        empty(claim, "apiVersion", "v1");
        empty(claim, "kind", "PersistentVolumeClaim");
    }
}

/// A DaemonSet.
pub fn daemon_set(object: &mut Value) {
    if meta::annotation(object, TEMPLATE_GENERATION).is_none() {
        meta::set_annotation(object, TEMPLATE_GENERATION, "0");
    }

    let spec = child(object, "spec");
    absent(spec, "revisionHistoryLimit", 10);

    let strategy = child(spec, "updateStrategy");
    empty(strategy, "type", "RollingUpdate");
    if meta::str_at(strategy, &["type"]) == "RollingUpdate" {
        let rolling = child(strategy, "rollingUpdate");
        absent(rolling, "maxUnavailable", 1);
    }

    // Upstream's internal type has no absent value for these.
    for field in ["maxUnavailable", "maxSurge"] {
        if let Some(rolling) = existing(strategy, "rollingUpdate") {
            absent(rolling, field, 0);
        }
    }

    template_spec(spec);
}

/// A Job.
pub fn job(object: &mut Value) {
    job_spec(child(object, "spec"), true);

    let labels = meta::get(object, &["spec", "template", "metadata", "labels"]).cloned();
    if let Some(labels) = labels
        && meta::labels(object).is_none_or(Map::is_empty)
    {
        meta::set(object, &["metadata", "labels"], labels);
    }
}

fn job_spec(spec: &mut Value, counts: bool) {
    let unset = |spec: &Value, key: &str| spec.get(key).is_none_or(Value::is_null);
    if counts {
        if unset(spec, "completions") && unset(spec, "parallelism") {
            spec["completions"] = json!(1);
        }
        absent(spec, "parallelism", 1);
        let per_index = !unset(spec, "backoffLimitPerIndex");
        absent(spec, "backoffLimit", if per_index { i64::from(i32::MAX) } else { 6 });

        absent(spec, "completionMode", "NonIndexed");
        absent(spec, "suspend", false);
        absent(spec, "manualSelector", false);
        let policy = if unset(spec, "podFailurePolicy") { "TerminatingOrFailed" } else { "Failed" };
        absent(spec, "podReplacementPolicy", policy);
    }

    for rule in existing(spec, "podFailurePolicy").into_iter().flat_map(|policy| items(policy, "rules")) {
        for pattern in items(rule, "onPodConditions") {
            empty(pattern, "status", "True");
        }
    }

    if let Some(spec) = existing(spec, "template") {
        absent(spec, "metadata", Map::new());
        pod_spec(child(spec, "spec"));
    }
}

/// A CronJob.
pub fn cron_job(object: &mut Value) {
    let spec = child(object, "spec");
    empty(spec, "concurrencyPolicy", "Allow");
    absent(spec, "suspend", false);
    absent(spec, "successfulJobsHistoryLimit", 3);
    absent(spec, "failedJobsHistoryLimit", 1);
    let template = child(spec, "jobTemplate");
    absent(template, "metadata", Map::new());
    job_spec(child(template, "spec"), false);
}

/// Gives a new Job a selector of its own UID, unless `manualSelector` (kubernetes `pkg/registry/batch/job/strategy.go`).
pub fn job_selector(object: &mut Value, _: &RequestContext) {
    if meta::bool_at(object, &["spec", "manualSelector"]) {
        return;
    }

    let uid = meta::uid(object).to_owned();
    let name = meta::name(object).to_owned();
    for (key, value) in [
        ("batch.kubernetes.io/controller-uid", &uid),
        ("batch.kubernetes.io/job-name", &name),
        ("controller-uid", &uid),
        ("job-name", &name),
    ] {
        absent(["spec", "template", "metadata", "labels"].into_iter().fold(&mut *object, child), key, value.as_str());
    }

    absent(
        ["spec", "selector", "matchLabels"].into_iter().fold(object, child),
        "batch.kubernetes.io/controller-uid",
        uid,
    );
}

/// A Job that was sent without labels has all of its template's, those that [`job_selector`] has added too. `admitted`
/// is the Job before that; if admission gave it other labels, they stay.
pub fn share_job_labels(job: &mut Value, admitted: &Value) {
    const TEMPLATE_LABELS: [&str; 4] = ["spec", "template", "metadata", "labels"];
    let is_shared = meta::get(admitted, &["metadata", "labels"]) == meta::get(admitted, &TEMPLATE_LABELS);
    if is_shared && let Some(labels) = meta::get(job, &TEMPLATE_LABELS).cloned() {
        meta::set(job, &["metadata", "labels"], labels);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deployments_roll_by_quarters() {
        let mut object = json!({"spec": {"selector": {}, "template": {}}});
        deployment(&mut object);
        assert_eq!(
            object["spec"]["strategy"],
            json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": "25%", "maxUnavailable": "25%"}})
        );
        assert_eq!(object["spec"]["progressDeadlineSeconds"], json!(600));
        assert_eq!(object["spec"]["template"]["spec"]["restartPolicy"], json!("Always"));
        let mut recreate = json!({"spec": {"strategy": {"type": "Recreate"}}});
        deployment(&mut recreate);
        assert_eq!(recreate["spec"]["strategy"], json!({"type": "Recreate"}));
    }

    #[test]
    fn jobs_complete_once_unless_told_otherwise() {
        let mut object = json!({"spec": {"template": {}}});
        job(&mut object);
        assert_eq!((&object["spec"]["completions"], &object["spec"]["parallelism"]), (&json!(1), &json!(1)));
        let mut queue = json!({"spec": {"parallelism": 3, "template": {}}});
        job(&mut queue);
        assert!(queue["spec"].get("completions").is_none());
    }
}
