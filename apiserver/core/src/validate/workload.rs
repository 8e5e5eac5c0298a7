//! Workload controllers that keep pods running (kubernetes `pkg/apis/apps/validation`).

use std::collections::HashSet;

use serde_json::{Value, json};
use xebec_api::meta;
use xebec_api::selector::LabelSelector;

use super::cursor::{Cursor, lookup, text};
use super::formats::int_or_percent_value;

checks!(
    replication_controller,
    replica_set,
    deployment,
    deployment_strategy,
    daemon_set,
    daemon_set_strategy,
    stateful_set,
    stateful_set_strategy,
    stateful_set_update,
    replica_counts,
    stateful_set_counts,
    disruption_budget,
);

/// Reports a template whose pods the selector would not select.
pub(super) fn selects_template(spec: &Cursor<'_>, selector: &LabelSelector) {
    let labels = spec.at("template.metadata.labels");
    if !selector.matches(labels.value.as_object()) {
        labels.invalid("`selector` does not match template `labels`");
    }
}

/// The selector, which is no catch-all, if it can be parsed. Without one nothing is selected.
fn selector(spec: &Cursor<'_>, noun: &str) -> Option<LabelSelector> {
    let Some(selector) = spec.get("selector") else { return Some(LabelSelector::nothing()) };
    if !selector.has("matchLabels") && !selector.has("matchExpressions") {
        selector.invalid(format!("empty selector is invalid for {noun}"));
    }
    LabelSelector::from_object(selector.value).ok()
}

/// The pods of these controllers never finish.
fn runs_forever(spec: &Cursor<'_>, kind: &str) {
    spec.at("template.spec.restartPolicy").one_of(&["Always"]);
    if let Some(deadline) = spec.get("template.spec.activeDeadlineSeconds") {
        deadline.forbidden(format!("activeDeadlineSeconds in {kind} is not Supported"));
    }
}

fn replication_controller(spec: &Cursor<'_>) {
    if !spec.has("template") {
        return;
    }
    if let Some(labels) = spec.value["selector"].as_object() {
        selects_template(spec, &LabelSelector::from_labels(labels));
    }
    runs_forever(spec, "ReplicationController");
}

fn replica_set(spec: &Cursor<'_>) {
    let Some(selector) = selector(spec, "deployment") else {
        return spec.at("selector").invalid("invalid label selector");
    };
    selects_template(spec, &selector);
    spec.at("template").validate_as("core.v1.PodTemplateSpec");
    runs_forever(spec, "ReplicaSet");
}

fn deployment(spec: &Cursor<'_>) {
    replica_set(spec);
    let ready_seconds = spec.number("minReadySeconds").unwrap_or(0);
    if let Some(deadline) = spec.get("progressDeadlineSeconds").filter(|deadline| deadline.int() <= ready_seconds) {
        deadline.invalid("must be greater than minReadySeconds");
    }
}

fn deployment_strategy(strategy: &Cursor<'_>) {
    match (strategy.text("type"), strategy.get("rollingUpdate")) {
        ("Recreate", Some(rolling)) => rolling.forbidden("may not be specified when strategy `type` is 'Recreate'"),
        ("RollingUpdate", Some(rolling)) => {
            rolling.validate_as("apps.v1.RollingUpdateDeployment");
            if ["maxUnavailable", "maxSurge"].iter().all(|field| int_or_percent_value(&rolling.at(field)) == 0) {
                rolling.at("maxUnavailable").invalid("may not be 0 when `maxSurge` is 0");
            }
        }
        ("Recreate" | "RollingUpdate", None) => {}
        _ => strategy.unsupported(&["Recreate", "RollingUpdate"]),
    }
}

fn daemon_set(spec: &Cursor<'_>) {
    if let Some(selector) = &selector(spec, "daemonset") {
        selects_template(spec, selector);
    }
    runs_forever(spec, "DaemonSet");
}

fn daemon_set_strategy(strategy: &Cursor<'_>) {
    match (strategy.text("type"), strategy.get("rollingUpdate")) {
        ("RollingUpdate", Some(rolling)) => {
            rolling.validate_as("apps.v1.RollingUpdateDaemonSet");
            let unavailable = rolling.at("maxUnavailable");
            let surge = rolling.at("maxSurge");
            match (int_or_percent_value(&unavailable), int_or_percent_value(&surge)) {
                (0, 0) => unavailable.required("cannot be 0 when maxSurge is 0"),
                (0, _) | (_, 0) => {}
                _ => surge.invalid("may not be set when maxUnavailable is non-zero"),
            }
        }
        ("RollingUpdate" | "OnDelete", _) => {}
        _ => strategy.unsupported(&["RollingUpdate", "OnDelete"]),
    }
}

fn stateful_set(spec: &Cursor<'_>) {
    if !matches!(spec.text("podManagementPolicy"), "OrderedReady" | "Parallel") {
        spec.at("podManagementPolicy").invalid("must be 'OrderedReady' or 'Parallel'");
    }
    match selector(spec, "statefulset") {
        Some(selector) => {
            selects_template(spec, &selector);
            spec.with(&pod_template_of(spec), spec.path.child("template")).validate_as("core.v1.PodTemplateSpec");
        }
        None => spec.at("selector").invalid(""),
    }
    runs_forever(spec, "StatefulSet");
}

/// The template as the controller completes it: each claim template is a volume, and replaces one of its name. The
/// controller also sets the hostname and subdomain.
fn pod_template_of(spec: &Cursor<'_>) -> Value {
    let mut claims: Vec<&str> = spec.list("volumeClaimTemplates").iter().map(meta::name).collect();
    let mut names = HashSet::new();
    claims.retain(|name| names.insert(*name));
    let own = spec.list("template.spec.volumes").iter().filter(|volume| !names.contains(text(volume, "name")));
    let claimed = claims.iter().map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}));
    let mut template = spec.value["template"].clone();
    meta::set(&mut template, &["spec", "volumes"], claimed.chain(own.cloned()).collect());
    meta::remove(&mut template, &["spec", "hostname"]);
    meta::remove(&mut template, &["spec", "subdomain"]);
    template
}

fn stateful_set_strategy(strategy: &Cursor<'_>) {
    match (strategy.text("type"), strategy.get("rollingUpdate")) {
        ("RollingUpdate", Some(rolling)) => rolling.validate_as("apps.v1.RollingUpdateStatefulSetStrategy"),
        ("OnDelete", Some(rolling)) => rolling.invalid("only allowed for updateStrategy 'RollingUpdate'"),
        ("RollingUpdate" | "OnDelete", None) => {}
        _ => strategy.invalid("must be 'RollingUpdate' or 'OnDelete'"),
    }
}

fn stateful_set_update(set: &Cursor<'_>) {
    const FIXED: [&str; 4] =
        ["spec.selector", "spec.volumeClaimTemplates", "spec.serviceName", "spec.podManagementPolicy"];
    if set.is_since(37) {
        for path in FIXED {
            set.immutable(path, path);
        }
    } else if FIXED.into_iter().any(|path| set.changed(path)) {
        set.at("spec").forbidden(
            "updates to statefulset spec for fields other than 'replicas', 'ordinals', 'template', 'updateStrategy', \
             'revisionHistoryLimit', 'persistentVolumeClaimRetentionPolicy' and 'minReadySeconds' are forbidden",
        );
    }
}

fn at_most(status: &Cursor<'_>, fields: &[&str], bound: &str, shown: &str) {
    let count = |field: &str| lookup(status.value, field).as_i64().unwrap_or(0);
    for field in fields.iter().filter(|field| count(field) > count(bound)) {
        status.at(field).or_zero().invalid(format!("cannot be greater than {shown}"));
    }
}

fn replica_counts(status: &Cursor<'_>) {
    let own = ["updatedReplicas", "fullyLabeledReplicas"].into_iter().filter(|field| status.has(field));
    let fields: Vec<&str> = own.chain(["readyReplicas", "availableReplicas"]).collect();
    at_most(status, &fields, "replicas", "status.replicas");
    at_most(status, &["availableReplicas"], "readyReplicas", "readyReplicas");
}

fn stateful_set_counts(status: &Cursor<'_>) {
    let fields = ["readyReplicas", "currentReplicas", "updatedReplicas", "availableReplicas"];
    at_most(status, &fields, "replicas", "status.replicas");
    at_most(status, &["availableReplicas"], "readyReplicas", "status.readyReplicas");
}

fn disruption_budget(spec: &Cursor<'_>) {
    if spec.has("minAvailable") && spec.has("maxUnavailable") {
        spec.invalid("minAvailable and maxUnavailable cannot be both set");
    }
}
