//! The objects and the crowds that cases share. Changes are in the namespace `a` and on the node `n`.

use serde_json::{Value, json};

use crate::fake::Fake;

pub(super) const LONG_AGO: &str = "2020-01-01T00:00:00Z";

/// A resource's plural and an object, whose namespace is in its metadata.
pub(super) type Stored = (&'static str, Value);

pub(super) fn put(fake: &Fake, (plural, object): &Stored) {
    fake.put(plural, object["metadata"]["namespace"].as_str().unwrap_or_default(), object.clone());
}

/// The object at `[NAMESPACE/]NAME`, whose UID is its name.
pub(super) fn object(plural: &'static str, path: &str, fields: Value) -> Stored {
    let metadata = match path.split_once('/') {
        Some((namespace, name)) => json!({ "namespace": namespace, "name": name, "uid": name }),
        None => json!({ "name": path, "uid": path }),
    };
    patched((plural, json!({ "metadata": metadata })), fields)
}

pub(super) fn patched(mut stored: Stored, patch: Value) -> Stored {
    json_patch::merge(&mut stored.1, &patch);
    stored
}

pub(super) fn with_metadata(stored: Stored, metadata: Value) -> Stored {
    patched(stored, json!({ "metadata": metadata }))
}

pub(super) fn deleting(stored: Stored) -> Stored {
    with_metadata(stored, json!({ "deletionTimestamp": LONG_AGO }))
}

/// The alphabetically first label is common to all.
pub(super) fn labels(name: &str) -> Value {
    json!({ "app": "shop", "name": name })
}

pub(super) fn namespaced(plural: &'static str, name: &str, spec: Value) -> Stored {
    object(plural, &format!("a/{name}"), json!({ "metadata": { "labels": labels(name) }, "spec": spec }))
}

pub(super) fn pod(name: &str) -> Stored {
    let status = json!({ "phase": "Running", "podIP": "10.0.0.1", "podIPs": [{ "ip": "10.0.0.1" }] });
    patched(namespaced("pods", name, json!({ "nodeName": "n" })), json!({ "status": status }))
}

pub(super) fn node() -> Stored {
    let annotations = json!({ "volumes.kubernetes.io/controller-managed-attach-detach": "true" });
    object("nodes", "n", json!({ "metadata": { "annotations": annotations }, "spec": {} }))
}

pub(super) fn ready_node(name: &str) -> Stored {
    let addresses = json!([{ "type": "InternalIP", "address": "192.0.2.1" }]);
    let status = json!({ "conditions": [{ "type": "Ready", "status": "True" }], "addresses": addresses });
    object("nodes", name, json!({ "spec": { "podCIDR": "10.244.0.0/24" }, "status": status }))
}

/// A node of [`wide`] with a new label.
pub(super) fn relabelled_node() -> Stored {
    with_metadata(ready_node("other-0"), json!({ "labels": { "a": "b" } }))
}

/// What every cluster has.
pub(super) fn base() -> Vec<Stored> {
    let namespace = |name: &str| object("namespaces", name, json!({}));
    vec![node(), namespace("a"), namespace(xebec_api::typed::network_policy::NAMESPACE)]
}

/// Pods without a controller, and bound claims, in the namespace and on the node that the changes are about.
pub(super) fn crowded(name: &str) -> Vec<Stored> {
    let claim = json!({ "namespace": "a", "name": name, "uid": name });
    vec![
        pod(name),
        namespaced("persistentvolumeclaims", name, json!({ "volumeName": name })),
        object("persistentvolumes", name, json!({ "spec": { "claimRef": claim } })),
    ]
}

/// Nodes, Services, and the ReplicaSets and Jobs of other owners.
pub(super) fn wide(name: &str) -> Vec<Stored> {
    let owners = json!([{ "kind": "Other", "uid": "other", "controller": true }]);
    let owned =
        |plural: &'static str| with_metadata(namespaced(plural, name, json!({})), json!({ "ownerReferences": owners }));
    vec![ready_node(name), namespaced("services", name, json!({})), owned("replicasets"), owned("jobs")]
}

/// Other namespaces and their contents.
pub(super) fn tenants(name: &str) -> Vec<Stored> {
    let path = format!("{name}/{name}");
    vec![
        object("namespaces", name, json!({})),
        with_metadata(pod(name), json!({ "namespace": name })),
        object("configmaps", &path, json!({})),
        object("resourcequotas", &path, json!({ "spec": { "hard": { "configmaps": "9" } } })),
    ]
}
