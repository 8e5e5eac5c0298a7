//! What is compared after a step: every field of every object, less names, times and orders that mean nothing.

use std::{collections::BTreeSet, net::Ipv4Addr};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use xebec_api::meta;

use crate::{
    api::Write,
    driver::{DRIVER, Objects},
    known_differences,
};

/// Lists that are sets.
const UNORDERED: [&str; 9] = [
    "finalizers",
    "ownerReferences",
    "subsets",
    "addresses",
    "notReadyAddresses",
    "ports",
    "endpoints",
    "taints",
    "reservedFor",
];
/// What follows these in a message is a tie: which of several pods an autoscaler's error names, and whether a quota that
/// rejects a replacement has already released the old pod.
const TIED_DETAILS: [&str; 3] = [" of Pod ", " in Pod ", ", requested: "];
/// Characters of a value in a printed difference.
const SHOWN_CHARS_MAX: usize = 400;

/// Replaces what differs between two runs of a scenario.
pub struct Names {
    namespace: String,
    /// Template hashes, in the order in which they appeared.
    hashes: Vec<String>,
}

impl Names {
    pub fn new(namespace: &str) -> Self {
        Self { namespace: namespace.to_owned(), hashes: Vec::new() }
    }

    pub fn learn(&mut self, object: &Value) {
        let name = match meta::kind(object) {
            "ReplicaSet" | "ControllerRevision" => meta::name(object),
            _ => meta::str_at(object, &["status", "updateRevision"]),
        };
        if let Some((_, hash)) = name.rsplit_once('-')
            && !self.hashes.iter().any(|known| known == hash)
        {
            self.hashes.push(hash.to_owned());
        }
    }

    pub fn canonical(&self, text: &str) -> String {
        if text.starts_with("uid-") {
            return "UID".to_owned();
        }
        if text.ends_with('Z') && text.parse::<Timestamp>().is_ok() {
            return "TIME".to_owned();
        }
        if text.starts_with("10.1") && text.parse::<Ipv4Addr>().is_ok() {
            return "POD_IP".to_owned();
        }

        let text = TIED_DETAILS.iter().find_map(|mark| text.split_once(mark)).map_or(text, |(error, _)| error);
        let mut text = text.replace(&self.namespace, "NS");
        for (number, hash) in self.hashes.iter().enumerate() {
            text = text.replace(hash, &format!("HASH{number}"));
        }
        text
    }

    fn canonical_value(&self, field: &str, value: &Value) -> Value {
        match value {
            Value::String(text) if field != "lastScheduleTime" => self.canonical(text).into(),
            Value::Array(conditions) if field == "conditions" => {
                let by_type = |condition| (meta::str_at(condition, &["type"]), self.canonical_value("", condition));
                conditions.iter().map(by_type).collect()
            }
            Value::Array(items) => {
                let mut items: Vec<_> = items.iter().map(|item| self.canonical_value("", item)).collect();
                if UNORDERED.contains(&field) {
                    items.sort_by_cached_key(Value::to_string);
                }
                items.into()
            }
            Value::Object(fields) => {
                let kept = fields.iter().filter(|(field, value)| *field != "resourceVersion" && !value.is_null());
                kept.map(|(field, value)| (self.canonical(field), self.canonical_value(field, value))).collect()
            }
            other => other.clone(),
        }
    }
}

/// How often a spec was written depends on timing. What counts is whether the status is of its last version.
fn drop_generation(object: &mut Value) {
    let generation = meta::remove(object, &["metadata", "generation"]);
    if let Some(observed) = meta::get_mut(object, &["status", "observedGeneration"]) {
        *observed = json!(if Some(&*observed) == generation.as_ref() { "current" } else { "old" });
    }
}

/// Whether the last write has this time depends on which changes it happened to combine.
fn drop_trigger_time(object: &mut Value) {
    meta::remove(object, &["metadata", "annotations", "endpoints.kubernetes.io/last-change-trigger-time"]);
}

/// A budget that cannot be counted keeps its last numbers, whichever moment they are of.
fn drop_stale_counts(object: &mut Value) {
    if meta::str_at(object, &["status", "conditions", "DisruptionAllowed", "reason"]) == "SyncFailed" {
        object["status"] =
            json!({"reason": "SyncFailed", "disruptionsAllowed": object["status"]["disruptionsAllowed"]});
    }
}

/// In two states, a Deployment's `Progressing` condition depends on which of its ReplicaSets' statuses the controller saw.
fn unify_progress(object: &mut Value) {
    const PROGRESSING: &[&str] = &["status", "conditions", "Progressing"];
    let has = |field| meta::i64_at(object, &["status", field]).is_some_and(|pods| pods > 0);

    if object["spec"]["strategy"]["type"] == "Recreate" && has("terminatingReplicas") && !has("replicas") {
        // If all old pods go in one status, the last rollout still counts as complete.
        meta::remove(object, PROGRESSING);
    } else if has("updatedReplicas")
        && let Some(condition) = meta::get_mut(object, PROGRESSING)
        && condition["reason"] == "NewReplicaSetCreated"
    {
        // Upstream sees no progress if `updatedReplicas` never fell in between.
        let subject = meta::str_at(condition, &["message"]).replace("Created new replica set", "ReplicaSet");
        condition["reason"] = json!("ReplicaSetUpdated");
        condition["message"] = json!(format!("{subject} is progressing."));
    }
}

/// A DaemonSet races with the taint manager to delete its pod, and the deletion raises the pod's generation.
fn drop_eviction_generation(object: &mut Value) {
    if meta::controller_of(object).is_some_and(|owner| owner.kind == "DaemonSet") {
        meta::remove(object, &["status", "conditions", "DisruptionTarget", "observedGeneration"]);
    }
}

/// Which slice holds which endpoints is a tie, so a slice is named by its Service, writer, family and ports.
fn rename_slice(slice: &mut Value) {
    let ports = meta::list_at(slice, &["ports"]).iter().map(|port| port["port"].to_string());
    let labels = ["kubernetes.io/service-name", "endpointslice.kubernetes.io/managed-by"];
    let mut parts = labels.map(|label| meta::label(slice, label).unwrap_or_default().to_owned()).to_vec();
    parts.push(meta::str_at(slice, &["addressType"]).to_owned());
    parts.extend(ports);
    if meta::owner_references(slice).is_empty() {
        parts.push("orphan".to_owned());
    }
    meta::remove(slice, &["metadata", "generateName"]);
    meta::set_name(slice, &parts.join(":"));
}

#[derive(Serialize, Deserialize)]
pub struct Snapshot(Value);

impl Snapshot {
    /// `writes` are those of the step, and `rejection` is the API server's reason if it rejected the step.
    pub fn new(names: &Names, objects: &Objects, writes: &[Write], rejection: Option<&str>) -> Self {
        let mut entries = Map::new();
        for object in objects.all().filter(|object| !known_differences::is_left_out(objects, object)) {
            let mut object = names.canonical_value("", object);
            drop_generation(&mut object);
            if meta::kind(&object) == "EndpointSlice" {
                rename_slice(&mut object);
            }
            drop_trigger_time(&mut object);
            drop_stale_counts(&mut object);
            unify_progress(&mut object);
            drop_eviction_generation(&mut object);
            known_differences::remove(objects, &mut object);

            let mut key = format!("{} {}", meta::kind(&object), meta::name(&object));
            while entries.contains_key(&key) {
                key.push('+');
            }
            entries.insert(key, object);
        }

        // An object that was deleted and created again looks as it did.
        for write in writes.iter().filter(|write| write.writer != DRIVER && write.old.is_none()) {
            let kind = meta::kind(write.object());
            if !kind.starts_with("Endpoint") && kind != "ControllerRevision" {
                entries.insert(format!("created {kind} {}", names.canonical(meta::name(write.object()))), json!(true));
            }
        }

        entries.insert("rejection".to_owned(), json!(rejection));
        Self(entries.into())
    }

    pub fn differences(&self, other: &Self) -> Vec<Difference> {
        differences(&self.0, &other.0)
    }
}

pub struct Difference {
    pub path: String,
    pub left: String,
    pub right: String,
}

pub fn differences(left: &Value, right: &Value) -> Vec<Difference> {
    let mut found = Vec::new();
    collect("", left, right, &mut found);
    found
}

fn collect(path: &str, left: &Value, right: &Value, found: &mut Vec<Difference>) {
    if left == right {
        return;
    }

    match (left, right) {
        (Value::Object(left_fields), Value::Object(right_fields)) => {
            let separator = if path.is_empty() { "" } else { "." };
            for field in left_fields.keys().chain(right_fields.keys()).collect::<BTreeSet<_>>() {
                collect(&format!("{path}{separator}{field}"), &left[field], &right[field], found);
            }
        }
        (Value::Array(left), Value::Array(right)) if left.len() == right.len() => {
            for (index, (left, right)) in left.iter().zip(right).enumerate() {
                collect(&format!("{path}[{index}]"), left, right, found);
            }
        }
        _ => found.push(Difference { path: path.to_owned(), left: shown(left), right: shown(right) }),
    }
}

fn shown(value: &Value) -> String {
    match value {
        Value::Null => "absent".to_owned(),
        _ if value.get("metadata").is_some() => "present".to_owned(),
        _ => value.to_string().chars().take(SHOWN_CHARS_MAX).collect(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn snapshot(namespace: &str, hash: &str, time: &str, ready: u32) -> Snapshot {
        let set = json!({
            "kind": "ReplicaSet", "status": {"readyReplicas": ready},
            "metadata": {"name": format!("web-{hash}"), "namespace": namespace, "creationTimestamp": time},
        });
        let mut names = Names::new(namespace);
        names.learn(&set);

        let write = Write {
            writer: String::new(),
            at: tokio::time::Instant::now(),
            step: 0,
            old: None,
            new: Some(Arc::new(set)),
        };
        let mut objects = Objects::default();
        objects.apply(&write);
        Snapshot::new(&names, &objects, &[write], None)
    }

    #[test]
    fn a_status_differs_and_names_and_times_do_not() {
        let left = snapshot("ns00001", "5d4f8", "2020-01-01T00:00:00Z", 1);
        let right = snapshot("ns00002", "7bc96", "2021-01-01T00:00:00Z", 2);

        let paths: Vec<_> = left.differences(&right).into_iter().map(|difference| difference.path).collect();
        assert_eq!(paths, ["ReplicaSet web-HASH0.status.readyReplicas"]);
    }
}
