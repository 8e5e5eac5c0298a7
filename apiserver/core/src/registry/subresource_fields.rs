//! Which fields a write to a subresource may change. Whatever the verb, patch type or admission webhook, the rest of
//! the object is the stored one.

use serde_json::{Value, json};
use xebec_api::declared_features::IN_PLACE_POD_LEVEL_RESOURCES_VERTICAL_SCALING;
use xebec_api::meta;

use super::StatusRule;
use super::write::WriteRules;
use crate::patch::without_managed_fields_reusing;

/// Metadata that every write carries: its preconditions and its field ownership.
const BOOKKEEPING: [&str; 3] = ["resourceVersion", "uid", "managedFields"];
/// What `pods/resize` changes in a container (KEP-1287).
const RESIZE_FIELDS: [&str; 2] = ["resources", "resizePolicy"];
const CONTAINER_LISTS: [&str; 2] = ["containers", "initContainers"];

impl<'a> WriteRules<'a> {
    /// The stored object with those fields of `sent` that a write to `subresource` may change. The main resource
    /// (`""`) changes everything but a status that has its own subresource.
    pub fn confine(self, subresource: &str, mut sent: Value, stored: &Value) -> Value {
        if subresource.is_empty() {
            if self.descriptor.status == StatusRule::Subresource {
                copy(stored, &mut sent, &["status"]);
            }
            return sent;
        }

        let bookkeeping = BOOKKEEPING.map(|field| vec!["metadata", field]);
        let paths = bookkeeping.into_iter().chain(self.writable_paths(subresource));
        let written: Vec<_> = paths.map(|path| (meta::remove(&mut sent, &path), path)).collect();
        let resized = (subresource == "resize").then(|| sent.take());

        let is_replaced = |field: &str| written.iter().any(|(_, path)| *path == [field]);
        let mut new = without_managed_fields_reusing(stored, sent, is_replaced);
        for (value, path) in written {
            match value {
                Some(value) if !value.is_null() => meta::set(&mut new, &path, value),
                _ => drop(meta::remove(&mut new, &path)),
            }
        }
        if let Some(sent) = resized {
            resize(&sent, &mut new);
        }
        new
    }

    /// The part of an applied configuration that `subresource` may change: the applier owns no other field, and
    /// conflicts on none.
    pub fn confine_configuration(self, subresource: &str, configuration: &Value) -> Value {
        if subresource.is_empty() {
            return self.confine("", configuration.clone(), &Value::Null);
        }

        let mut identity = json!({});
        for path in [&["apiVersion"][..], &["kind"], &["metadata", "name"], &["metadata", "namespace"]] {
            copy(configuration, &mut identity, path);
        }

        if subresource == "resize" {
            for list in CONTAINER_LISTS {
                let names =
                    meta::list_at(configuration, &["spec", list]).iter().map(|one| json!({"name": one["name"]}));
                let names: Vec<Value> = names.collect();
                if !names.is_empty() {
                    meta::set(&mut identity, &["spec", list], names.into());
                }
            }
        }

        self.confine(subresource, configuration.clone(), &identity)
    }

    fn writable_paths(self, subresource: &str) -> Vec<Vec<&'a str>> {
        match subresource {
            "status" | "approval" => {
                let metadata = self.descriptor.strategy.status_metadata.iter().map(|field| vec!["metadata", *field]);
                metadata.chain([vec!["status"]]).collect()
            }
            "scale" => vec![self.descriptor.replicas_path()],
            "resize" if self.features.is_on(IN_PLACE_POD_LEVEL_RESOURCES_VERTICAL_SCALING) => {
                vec![vec!["spec", "resources"]]
            }
            "finalize" => vec![vec!["spec", "finalizers"]],
            "ephemeralcontainers" => vec![vec!["spec", "ephemeralContainers"]],
            "binding" => vec![
                vec!["spec", "nodeName"],
                vec!["status", "conditions"],
                vec!["status", "nominatedNodeName"],
                vec!["metadata", "annotations"],
                vec!["metadata", "labels"],
            ],
            _ => Vec::new(),
        }
    }
}

/// Makes `to` have at `path` what `from` has there, or nothing.
fn copy(from: &Value, to: &mut Value, path: &[&str]) {
    match meta::get(from, path) {
        Some(value) => meta::set(to, path, value.clone()),
        None => drop(meta::remove(to, path)),
    }
}

fn resize(sent: &Value, pod: &mut Value) {
    for list in CONTAINER_LISTS {
        let containers = meta::get_mut(pod, &["spec", list]).and_then(Value::as_array_mut);
        for container in containers.into_iter().flatten() {
            let resized = meta::list_at(sent, &["spec", list]).iter().find(|one| one["name"] == container["name"]);
            for (resized, field) in resized.into_iter().flat_map(|resized| RESIZE_FIELDS.map(|field| (resized, field)))
            {
                copy(resized, container, &[field]);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::ResourceDescriptor;
    use std::collections::BTreeSet;
    use xebec_api::resource::{Verb, resources};
    use xebec_api::{Features, Release};

    /// An object whose every leaf is `value`, with the fields of all kinds that have subresources.
    fn object(value: &str) -> Value {
        let container = json!({"name": "c", "image": value, "resources": value, "resizePolicy": value});
        json!({"apiVersion": "v1", "kind": "K", "data": value,
            "metadata": {"name": value, "namespace": value, "labels": value, "annotations": value, "finalizers": value,
                "ownerReferences": value, "deletionTimestamp": value, "generation": value},
            "spec": {"replicas": value, "finalizers": value, "serviceAccountName": value, "nodeName": value,
                "ephemeralContainers": value, "containers": [container], "resources": value, "template": value},
            "status": {"phase": value, "conditions": value}})
    }

    fn leaves_with(value: &Value, wanted: &str, path: &str, found: &mut BTreeSet<String>) {
        match value {
            Value::Object(map) => map.iter().for_each(|(k, v)| leaves_with(v, wanted, &format!("{path}.{k}"), found)),
            Value::Array(items) => items.iter().for_each(|item| leaves_with(item, wanted, path, found)),
            leaf => found.extend((leaf == wanted).then(|| path[1..].to_owned())),
        }
    }

    /// The served kinds whose status changes no metadata.
    const STATUS_ONLY: [&str; 12] = [
        "APIService",
        "CustomResourceDefinition",
        "DeviceTaintRule",
        "FlowSchema",
        "PodCertificateRequest",
        "PriorityLevelConfiguration",
        "ResourceClaim",
        "ServiceCIDR",
        "StorageVersion",
        "StorageVersionMigration",
        "ValidatingAdmissionPolicy",
        "VolumeAttachment",
    ];

    #[test]
    fn every_subresource_of_every_kind_changes_only_its_own_fields() {
        let mut checked = 0;
        let releases = Release::all().flat_map(|release| resources().iter().map(move |resource| (release, resource)));

        for (release, resource) in releases {
            let descriptor =
                ResourceDescriptor::new(resource.gvk(), resource.plural, resource.namespaced, StatusRule::Subresource);
            let rules = WriteRules::new(&descriptor, Features::of(release));
            let writable = resource.subresources.iter().filter(|one| one.verbs.contains(&Verb::Update));
            for name in writable.map(|one| one.name).filter(|name| *name != "proxy") {
                let expected = match name {
                    "status" if STATUS_ONLY.contains(&resource.kind) => "status.conditions status.phase",
                    "status" if resource.kind == "Deployment" => {
                        "metadata.annotations metadata.finalizers status.conditions status.phase"
                    }
                    "status" | "approval" => {
                        "metadata.annotations metadata.finalizers metadata.labels status.conditions status.phase"
                    }
                    "scale" => "spec.replicas",
                    "finalize" => "spec.finalizers",
                    "ephemeralcontainers" => "spec.ephemeralContainers",
                    "resize" if release == Release::OLDEST => "spec.containers.resizePolicy spec.containers.resources",
                    "resize" => "spec.containers.resizePolicy spec.containers.resources spec.resources",
                    other => panic!("{}/{other} has no expectation", resource.plural),
                };
                let expected: BTreeSet<String> = expected.split(' ').map(str::to_owned).collect();
                let (mut changed, mut stated) = (BTreeSet::new(), BTreeSet::new());
                leaves_with(&rules.confine(name, object("new"), &object("old")), "new", "", &mut changed);
                assert_eq!(changed, expected, "{}/{name}", resource.plural);
                leaves_with(&rules.confine_configuration(name, &object("new")), "new", "", &mut stated);
                stated.retain(|path| path != "metadata.name" && path != "metadata.namespace");
                assert_eq!(stated, expected, "apply to {}/{name}", resource.plural);
                checked += 1;
            }
        }

        assert!(checked > 30, "{checked}");
    }
}
