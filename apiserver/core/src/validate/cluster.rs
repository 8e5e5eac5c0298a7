//! Namespaces, Nodes, RuntimeClasses and PriorityClasses.

use std::collections::HashSet;

use xebec_api::field::Error;
use xebec_api::meta;

use super::cursor::{Cursor, lookup};
use super::{formats, resources};

checks!(
    migrated_resource,
    migration_status,
    finalizer_name,
    namespace_status,
    node,
    node_create,
    node_update,
    node_resources,
    declared_features,
    runtime_class,
    priority_class,
    priority_class_update,
);

/// Highest priority of a class that is not built in.
const USER_PRIORITY_MAX: i64 = 1_000_000_000;
/// The PriorityClasses that every cluster has.
pub(crate) const SYSTEM_PRIORITIES: [(&str, i64); 2] =
    [("system-cluster-critical", 2_000_000_000), ("system-node-critical", 2_000_001_000)];

fn finalizer_name(finalizer: &Cursor<'_>) {
    formats::qualified_name(finalizer);
    if crate::metadata::is_loose_finalizer(finalizer.str()) {
        finalizer.invalid("name is neither a standard finalizer name nor is it fully qualified");
    }
}

fn namespace_status(namespace: &Cursor<'_>) {
    let phase = namespace.aliased("status.phase", "status.Phase");
    match (namespace.has("metadata.deletionTimestamp"), phase.str()) {
        (false, "Active") | (true, "Terminating") => {}
        (false, _) => phase.invalid("may only be 'Active' if `deletionTimestamp` is empty"),
        (true, _) => phase.invalid("may only be 'Terminating' if `deletionTimestamp` is not empty"),
    }
}

fn node(node: &Cursor<'_>) {
    let mut seen = HashSet::new();
    for taint in node.aliased("spec.taints", "metadata.taints").items() {
        taint.validate_as("core.v1.Taint");
        if !seen.insert((taint.text("key"), taint.text("effect"))) {
            let detail = "taints must be unique by key and effect pair".to_owned();
            taint.report(|path| Error { detail, ..Error::duplicate(path, taint.value.clone()) });
        }
    }
    if !formats::is_one_per_family(&node.texts("spec.podCIDRs")) {
        node.at("spec.podCIDRs").invalid("may specify no more than one CIDR for each IP family");
    }
}

/// A Node is the one kind that is created with its status.
fn node_create(node: &Cursor<'_>) {
    node_resources(&node.at("status"));
    declared_features(&node.at("status"));
}

fn node_resources(status: &Cursor<'_>) {
    for amounts in ["capacity", "allocatable"].into_iter().filter_map(|name| status.get(name)) {
        for (name, amount) in amounts.entries() {
            resources::amount(&amount.with(amount.value, amounts.path.child(name)), name);
        }
    }
}

/// Sorted, so that a scheduler can search them.
fn declared_features(status: &Cursor<'_>) {
    let mut previous = None;
    for feature in status.each("declaredFeatures") {
        let name = feature.str();
        if previous == Some(name) {
            feature.duplicate(name);
        } else if previous > Some(name) {
            feature.invalid("list must be sorted alphabetically");
        }

        if let Some(problem) = feature_name_problem(name) {
            feature.invalid(format!("invalid feature name {name:?}: {problem}"));
        }
        previous = Some(name);
    }
}

fn feature_name_problem(name: &str) -> Option<&'static str> {
    let is_segment = |segment: &str| {
        segment.starts_with(|first: char| first.is_ascii_alphabetic())
            && segment.bytes().all(|byte| byte.is_ascii_alphanumeric())
    };

    if name.len() > 253 {
        Some("must be no more than 253 characters")
    } else if !name.starts_with(|first: char| first.is_ascii_uppercase()) || !name.split('/').all(is_segment) {
        Some(
            "must start with an UpperCamelCase segment, with subsequent segments separated by '/' (e.g., MyFeature or \
             MyFeature/mySubFeature), and contain only alphanumeric characters and slashes",
        )
    } else {
        None
    }
}

fn node_update(node: &Cursor<'_>) {
    for (path, name) in [("spec.podCIDRs", "podCIDR"), ("spec.providerID", "providerID")] {
        if lookup(node.old, path).is_null() || !node.changed(path) {
            continue;
        }

        if name == "providerID" && node.is_since(37) {
            let verb = if node.has(path) { "modified" } else { "cleared" };
            node.at(path).invalid_as(serde_json::Value::Null, format!("field cannot be {verb} once set"));
        } else {
            node.at(path).forbidden(format!("node updates may not change {name} except from \"\" to valid"));
        }
    }
    if node.changed("spec.externalID") {
        node.at("spec.externalID").forbidden("may not be updated");
    }
}

fn runtime_class(class: &Cursor<'_>) {
    if let Some(amounts) = class.get("overhead.podFixed") {
        resources::overhead(&amounts, &class.path.child("overhead"));
    }
    let mut seen = HashSet::new();
    for toleration in class.each("scheduling.tolerations") {
        if !seen.insert(["key", "operator", "value", "effect"].map(|field| toleration.text(field))) {
            toleration.duplicate(toleration.value.clone());
        }
    }
}

fn priority_class(class: &Cursor<'_>) {
    let name = meta::name(class.value);
    let value = class.number("value").unwrap_or(0);
    if !name.starts_with("system-") {
        if value > USER_PRIORITY_MAX {
            class
                .at("value")
                .forbidden(format!("maximum allowed value of a user defined priority is {USER_PRIORITY_MAX}"));
        }
    } else if !SYSTEM_PRIORITIES.contains(&(name, value)) || class.is_true("globalDefault") {
        class
            .at("metadata.name")
            .forbidden("priority class names with 'system-' prefix are reserved for system use only");
    }
}

fn priority_class_update(class: &Cursor<'_>) {
    if class.changed("value") {
        class.at("value").forbidden("may not be changed in an update.");
    }
}

fn migrated_resource(spec: &Cursor<'_>) {
    match spec.get("resource.resource").filter(|name| !name.str().is_empty()) {
        Some(name) => name.problems_of(name.str(), xebec_api::name_rules::dns_1035_label),
        None => spec.at("resource.resource").required("resource is required to be set"),
    }
    if let Some(group) = spec.get("resource.group").filter(|group| !group.str().is_empty()) {
        group.problems_of(group.str(), xebec_api::name_rules::dns_subdomain);
    }
}

/// A migration ends once, in one way, and keeps the resourceVersion at which it began.
fn migration_status(migration: &Cursor<'_>) {
    if !migration.has_feature("StorageVersionMigrator") {
        return;
    }
    if !lookup(migration.old, "status.resourceVersion").is_null() {
        migration.immutable("status.resourceVersion", "status.resourceVersion");
    }

    let holds = |object: &serde_json::Value, kind: &str| {
        let mut conditions = meta::list_at(object, &["status", "conditions"]).iter();
        conditions.any(|condition| condition["type"] == kind && condition["status"] == "True")
    };
    let conditions = migration.at("status.conditions");
    if holds(migration.value, "Succeeded") && holds(migration.value, "Failed") {
        conditions.invalid("Both success and failed conditions cannot be true at the same time");
    }
    for (kind, noun) in [("Succeeded", "Success"), ("Failed", "Failed")] {
        if holds(migration.old, kind) && !holds(migration.value, kind) {
            conditions.invalid(format!("{noun} condition cannot be set to false once it is true"));
        }
    }
}
