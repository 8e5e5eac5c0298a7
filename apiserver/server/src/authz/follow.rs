//! Keeps RBAC and the node authorizer current from the watch caches.

use super::Authorizer;
use crate::cache::{Cache, Cursor, Entry, Event, NODE_NAME};
use crate::objects::Objects;
use crate::registry::ServedResource;
use serde_json::Value;
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use xebec_api::codec;

/// The resources that authorization depends on.
pub(super) const FOLLOWED: [(&str, &str); 9] = [
    ("rbac.authorization.k8s.io", "clusterroles"),
    ("rbac.authorization.k8s.io", "clusterrolebindings"),
    ("rbac.authorization.k8s.io", "roles"),
    ("rbac.authorization.k8s.io", "rolebindings"),
    ("", "pods"),
    ("", "persistentvolumes"),
    ("storage.k8s.io", "volumeattachments"),
    ("resource.k8s.io", "resourceslices"),
    ("certificates.k8s.io", "podcertificaterequests"),
];
/// What the node authorizer reads of a pod, besides its name.
const POD_FIELDS: [&[&str]; 4] = [
    &["metadata", "annotations"],
    &["spec"],
    &["status", "resourceClaimStatuses"],
    &["status", "extendedResourceClaimStatus"],
];
/// The bulk of a pod. None of these fields, at any depth, names an object that the pod lets its node read.
const POD_FIELDS_UNREAD: [&str; 22] = [
    "managedFields",
    "labels",
    "ownerReferences",
    "affinity",
    "tolerations",
    "topologySpreadConstraints",
    "securityContext",
    "command",
    "args",
    "ports",
    "resources",
    "volumeMounts",
    "livenessProbe",
    "readinessProbe",
    "startupProbe",
    "lifecycle",
    "fieldRef",
    "downwardAPI",
    "items",
    "conditions",
    "containerStatuses",
    "initContainerStatuses",
];
/// Timeout of one wait for a cache to sync; the wait is retried.
const FILL_WAIT: Duration = Duration::from_secs(5);

/// The objects that the authorizer has been given.
type Keys = HashSet<Arc<str>>;

pub(super) async fn follow(authorizer: Arc<Authorizer>, objects: Arc<Objects>) {
    let followers = FOLLOWED.into_iter().map(|(group, resource)| {
        let served = objects.registry.preferred(group, resource).expect("what authorization depends on is built in");
        follow_one(Arc::clone(&authorizer), Arc::clone(served), objects.cache(served))
    });
    futures::future::join_all(followers).await;
}

async fn follow_one(authorizer: Arc<Authorizer>, served: Arc<ServedResource>, cache: Arc<Cache>) {
    let resource = served.api.plural.as_str();
    let mut known = Keys::new();
    let mut is_unread = true;

    loop {
        while !cache.wait(1, FILL_WAIT).await {}
        let (snapshot, _, cursor) = cache.snapshot_and_cursor();

        for key in known.iter().filter(|key| !snapshot.contains_key(*key)) {
            let (namespace, name) = split(key);
            authorizer.remove(resource, namespace, name);
        }
        for entry in snapshot.values() {
            authorizer.apply(resource, &read(&served, entry));
            tokio::task::coop::consume_budget().await;
        }

        if std::mem::take(&mut is_unread) {
            authorizer.unread.fetch_sub(1, Ordering::AcqRel);
        }
        known = snapshot.into_iter().map(|(key, _)| key).collect();
        drain(&authorizer, &served, cursor, &mut known).await;
    }
}

/// Applies events until the cursor has missed some; the caller then starts again from a snapshot.
async fn drain(authorizer: &Authorizer, served: &ServedResource, mut cursor: Cursor, known: &mut Keys) {
    while let Ok(batch) = cursor.next().await {
        for event in batch.events {
            apply_event(authorizer, served, &event, known);
            tokio::task::coop::consume_budget().await;
        }
    }
}

fn apply_event(authorizer: &Authorizer, served: &ServedResource, event: &Event, known: &mut Keys) {
    match &event.current {
        Some(entry) => {
            if event.previous.is_none() {
                known.insert(Arc::clone(&event.key));
            }
            if !(served.descriptor.is("", "Pod") && grants_the_same(event.previous.as_deref(), entry)) {
                authorizer.apply(&served.api.plural, &read(served, entry));
            }
        }
        None => {
            known.remove(&event.key);
            let (namespace, name) = split(&event.key);
            authorizer.remove(&served.api.plural, namespace, name);
        }
    }
}

/// Most changes of a pod are of its status alone. One without a node grants nothing.
fn grants_the_same(old: Option<&Entry>, new: &Entry) -> bool {
    let Some(old) = old.filter(|old| old.field(NODE_NAME).is_some()) else { return new.field(NODE_NAME).is_none() };

    let encoded = old.known_protobuf().zip(new.known_protobuf());
    encoded.is_some_and(|(old, new)| POD_FIELDS.iter().all(|path| codec::is_same_at(&old, &new, path)))
}

/// Pods change often, so only what the node authorizer reads of them is decoded.
fn read(served: &ServedResource, entry: &Entry) -> Value {
    if !served.descriptor.is("", "Pod") {
        served.read(entry)
    } else if entry.field(NODE_NAME).is_some() {
        entry.partial_value(|bytes| codec::decode_without(bytes, &POD_FIELDS_UNREAD))
    } else {
        entry.partial_value(|bytes| codec::decode_outline(bytes, &[]))
    }
}

fn split(key: &str) -> (&str, &str) {
    key.split_once('/').unwrap_or(("", key))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use xebec_api::GroupVersionKind;
    use xebec_apiserver_core::rbac::NodeGraph;

    #[test]
    fn no_reference_of_a_pod_is_in_an_unread_field() {
        let container = |name: &str| {
            let named = |suffix: &str| json!({"name": format!("{name}-{suffix}")});
            json!([{"name": name, "envFrom": [{"secretRef": named("all")}, {"configMapRef": named("all")}],
                "env": [{"valueFrom": {"secretKeyRef": named("key")}}, {"valueFrom": {"configMapKeyRef": named("key")}}]}])
        };
        let volumes = json!([{"secret": {"secretName": "volume"}}, {"configMap": {"name": "volume"}},
            {"projected": {"sources": [{"secret": {"name": "projected"}}, {"configMap": {"name": "projected"}}]}},
            {"csi": {"nodePublishSecretRef": {"name": "csi"}}}, {"rbd": {"secretRef": {"name": "rbd"}}},
            {"persistentVolumeClaim": {"claimName": "claim"}}, {"name": "v", "ephemeral": {}}]);
        let pod = json!({"metadata": {"name": "p", "namespace": "ns"},
            "spec": {"nodeName": "n", "serviceAccountName": "account", "imagePullSecrets": [{"name": "pull"}],
                "containers": container("c"), "initContainers": container("i"), "ephemeralContainers": container("e"),
                "volumes": volumes, "resourceClaims": [{"resourceClaimName": "spec"}]},
            "status": {"resourceClaimStatuses": [{"resourceClaimName": "status"}],
                "extendedResourceClaimStatus": {"resourceClaimName": "extended"}}});

        let stored = codec::encode_envelope(&GroupVersionKind::new("", "v1", "Pod"), &pod).unwrap();
        let mut graph = NodeGraph::default();
        graph.apply_pod(&codec::decode_without(&stored, &POD_FIELDS_UNREAD).unwrap());

        for (resource, names) in [
            ("secrets", "c-all c-key i-all i-key e-all e-key volume projected csi rbd pull"),
            ("configmaps", "c-all c-key i-all i-key e-all e-key volume projected"),
            ("persistentvolumeclaims", "claim p-v"),
            ("resourceclaims", "spec status extended"),
            ("serviceaccounts", "account"),
        ] {
            names.split(' ').for_each(|name| assert!(graph.needs("n", resource, "ns", name), "{resource}/{name}"));
        }
    }
}
