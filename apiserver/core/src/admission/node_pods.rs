//! NodeRestriction for pods: mirror pods, pod status, evictions, and the tokens of a pod's ServiceAccount.
//!
//! The node authorizer lets a node read what its pods refer to. A node must therefore be unable to create a pod that
//! refers to anything, or to turn a mirror pod into an ordinary one.

use serde_json::Value;
use xebec_api::{Status, meta};

use super::node::{NodeWrite, require};
use super::{Operation, Request, Snapshot};
use crate::rbac::pod_references;

pub(super) const MIRROR: &str = "kubernetes.io/config.mirror";

/// Checks a node's request for a pod or one of its subresources.
pub(super) fn restrict(snapshot: &dyn Snapshot, write: NodeWrite<'_>) -> Result<(), Status> {
    let NodeWrite { request, object, node } = write;
    match (request.subresource, request.operation, request.old) {
        ("", Operation::Create, _) => mirror_pod(snapshot, request, object, node),
        ("", Operation::Delete, Some(old)) => require(write.owns(old), request, || {
            format!("node {node:?} can only delete pods with spec.nodeName set to itself")
        }),
        ("", ..) => {
            Err(request
                .forbidden(format!("unexpected operation, node {node:?} can only create and delete mirror pods")))
        }
        ("status", Operation::Update, Some(old)) => {
            require(write.owns(old), request, || {
                format!("node {node:?} can only update pod status for pods with spec.nodeName set to itself")
            })?;
            status_update(request, object, old, node)
        }
        ("eviction", Operation::Create, _) => {
            let pod = snapshot.get("", "pods", request.namespace, request.name);
            require(pod.is_some_and(|pod| write.owns(&pod)), request, || {
                format!("node {node} can only evict pods with spec.nodeName set to itself")
            })
        }
        (other, ..) => Err(request
            .forbidden(format!("unexpected pod subresource {other:?}, only 'status' and 'eviction' are allowed"))),
    }
}

fn mirror_pod(snapshot: &dyn Snapshot, request: &Request<'_>, pod: &Value, node: &str) -> Result<(), Status> {
    require(meta::annotation(pod, MIRROR).is_some(), request, || {
        format!("pod does not have {MIRROR:?} annotation, node {node:?} can only create mirror pods")
    })?;
    require(meta::str_at(pod, &["spec", "nodeName"]) == node, request, || {
        format!("node {node:?} can only create pods with spec.nodeName set to itself")
    })?;

    // Any other owner would let the node's pod be counted, or adopted, by a controller.
    let uid = snapshot.get("", "nodes", "", node).map(|found| meta::uid(&found).to_owned());
    let is_node = |owner: &Value| {
        (meta::api_version(owner), meta::kind(owner), meta::str_at(owner, &["name"])) == ("v1", "Node", node)
            && Some(meta::str_at(owner, &["uid"])) == uid.as_deref()
            && meta::bool_at(owner, &["controller"])
            && !meta::bool_at(owner, &["blockOwnerDeletion"])
    };
    let owners = meta::list_at(pod, &["metadata", "ownerReferences"]);
    require(matches!(owners, [owner] if is_node(owner)), request, || {
        format!("node {node:?} can only create pods with an owner reference set to itself")
    })?;

    match referenced_resource(pod) {
        Some(resource) => {
            Err(request.forbidden(format!("node {node:?} can not create pods that reference {resource}")))
        }
        None => Ok(()),
    }
}

/// The resource of some API object that a pod refers to.
fn referenced_resource(pod: &Value) -> Option<&'static str> {
    let volumes = || meta::list_at(pod, &["spec", "volumes"]).iter();
    let has_source = |name: &str| volumes().any(|volume| volume[name].is_object());
    let projects = |name: &str| projections(pod).any(|source| source[name].is_object());
    let others = [
        (projects("serviceAccountToken"), "serviceaccounts"),
        (projects("clusterTrustBundle"), "clustertrustbundles"),
        (projects("podCertificate"), "podcertificates"),
        (has_source("csi"), "csidrivers"),
        (has_source("glusterfs"), "endpoints"),
        (!meta::list_at(pod, &["spec", "resourceClaims"]).is_empty(), "resourceclaims"),
    ];

    let named = pod_references(pod).into_iter().map(|(resource, ..)| resource).min();
    named.or_else(|| others.into_iter().find_map(|(is_referenced, resource)| is_referenced.then_some(resource)))
}

pub(super) fn projections(pod: &Value) -> impl Iterator<Item = &Value> {
    meta::list_at(pod, &["spec", "volumes"]).iter().flat_map(|volume| meta::list_at(volume, &["projected", "sources"]))
}

/// Labels decide which Services send traffic to a pod, and claim statuses which ResourceClaims its node may read.
fn status_update(request: &Request<'_>, new: &Value, old: &Value, node: &str) -> Result<(), Status> {
    for (what, path) in [
        ("labels", &["metadata", "labels"][..]),
        ("the mirror pod annotation", &["metadata", "annotations", MIRROR]),
        ("resource claim statuses", &["status", "resourceClaimStatuses"]),
        ("extended resource claim status", &["status", "extendedResourceClaimStatus"]),
    ] {
        require(meta::get(new, path) == meta::get(old, path), request, || {
            format!("node {node:?} cannot update {what} through pod status")
        })?;
    }
    Ok(())
}

/// A node gets tokens only bound to a pod of its own, so that none outlives the pod.
pub(super) fn bound_token(
    snapshot: &dyn Snapshot,
    request: &Request<'_>,
    token: &Value,
    node: &str,
) -> Result<(), Status> {
    let reference = &token["spec"]["boundObjectRef"];
    let name = meta::str_at(reference, &["name"]);
    let uid = meta::str_at(reference, &["uid"]);
    let is_pod = (meta::api_version(reference), meta::kind(reference)) == ("v1", "Pod") && !name.is_empty();
    require(is_pod, request, || "node requested token not bound to a pod".into())?;
    require(!uid.is_empty(), request, || "node requested token with a pod binding without a uid".into())?;

    let pod = snapshot.get("", "pods", request.namespace, name);
    let pod = pod.ok_or_else(|| Status::not_found(&xebec_api::GroupResource::new("", "pods"), name))?;
    require(meta::uid(&pod) == uid, request, || {
        format!(
            "the UID in the bound object reference ({uid}) does not match the UID in record. The object might have been deleted and then recreated"
        )
    })?;
    require(meta::str_at(&pod, &["spec", "nodeName"]) == node, request, || {
        "node requested token bound to a pod scheduled on a different node".into()
    })?;

    require(meta::list_at(token, &["spec", "audiences"]).len() <= 1, request, || {
        "node may only request 0 or 1 audiences".into()
    })
}

/// The audience of a node's TokenRequest, if neither the pod nor a CSI driver of its volumes asks for it. The node then
/// needs the verb `request-serviceaccounts-token-audience` on a resource named as the audience (KEP-4412).
pub fn unlisted_token_audience(snapshot: &dyn Snapshot, request: &Request<'_>, token: &Value) -> Option<String> {
    if request.ctx.user.node_name().is_none() || !request.is("", "serviceaccounts") || request.subresource != "token" {
        return None;
    }

    let audience = meta::list_at(token, &["spec", "audiences"]).first().and_then(Value::as_str).unwrap_or_default();
    let names_it = |source: &Value| source.is_object() && meta::str_at(source, &["audience"]) == audience;

    let pod = snapshot.get("", "pods", request.namespace, meta::str_at(token, &["spec", "boundObjectRef", "name"]));
    let is_listed = pod.is_some_and(|pod| {
        let drivers =
            meta::list_at(&pod, &["spec", "volumes"]).iter().filter_map(|one| csi_driver(snapshot, &pod, one));
        let mut drivers = drivers.filter_map(|name| snapshot.get("storage.k8s.io", "csidrivers", "", &name));
        projections(&pod).any(|source| names_it(&source["serviceAccountToken"]))
            || drivers.any(|driver| meta::list_at(&driver, &["spec", "tokenRequests"]).iter().any(names_it))
    });

    (!is_listed).then(|| audience.to_owned())
}

/// The name of the CSI driver that mounts a pod's volume.
fn csi_driver(snapshot: &dyn Snapshot, pod: &Value, volume: &Value) -> Option<String> {
    let driver = |spec: &Value| spec["csi"]["driver"].as_str().map(str::to_owned);
    let claim = match volume["persistentVolumeClaim"]["claimName"].as_str() {
        Some(name) => name.to_owned(),
        None if volume["ephemeral"].is_object() => format!("{}-{}", meta::name(pod), meta::str_at(volume, &["name"])),
        None => return driver(volume),
    };
    let claim = snapshot.get("", "persistentvolumeclaims", meta::namespace(pod), &claim)?;
    driver(&snapshot.get("", "persistentvolumes", "", claim["spec"]["volumeName"].as_str()?)?["spec"])
}

#[cfg(test)]
mod tests {
    use super::super::test_world::World;
    use super::*;
    use crate::context::{User, test_context};
    use serde_json::json;
    use xebec_api::GroupResource;

    fn with<T>(path: &str, operation: Operation, old: Option<&Value>, check: impl Fn(&World, &Request<'_>) -> T) -> T {
        let pod = json!({"metadata": {"name": "p", "namespace": "ns", "uid": "u"}, "spec": {"nodeName": "n1", "volumes": [
            {"projected": {"sources": [{"serviceAccountToken": {"path": "token"}}]}},
            {"persistentVolumeClaim": {"claimName": "c"}}]}});
        let world = World::default()
            .with("/nodes//n1", json!({"metadata": {"uid": "node-uid"}}))
            .with("/pods/ns/p", pod)
            .with("/persistentvolumeclaims/ns/c", json!({"spec": {"volumeName": "v"}}))
            .with("/persistentvolumes//v", json!({"spec": {"csi": {"driver": "d"}}}))
            .with("storage.k8s.io/csidrivers//d", json!({"spec": {"tokenRequests": [{"audience": "storage"}]}}));
        let ctx = test_context(User::new("system:node:n1", &["system:nodes"]));
        let (resource, subresource) = path.split_once('/').unwrap_or((path, ""));
        let resource = GroupResource::new("", resource);
        check(
            &world,
            &Request { operation, resource: &resource, subresource, namespace: "ns", name: "p", old, ctx: &ctx },
        )
    }

    fn mirror() -> Value {
        let owner = json!({"apiVersion": "v1", "kind": "Node", "name": "n1", "uid": "node-uid", "controller": true});
        json!({"metadata": {"annotations": {MIRROR: "x"}, "ownerReferences": [owner]}, "spec": {"nodeName": "n1"}})
    }

    #[test]
    fn a_mirror_pod_refers_to_no_api_object() {
        let create = |pod: &Value| {
            with("pods", Operation::Create, None, |w, request| {
                restrict(w, NodeWrite { request, object: pod, node: "n1" })
            })
        };
        assert_eq!(create(&mirror()), Ok(()));

        for (field, value) in [
            ("serviceAccountName", json!("sa")),
            ("imagePullSecrets", json!([{"name": "s"}])),
            ("containers", json!([{"envFrom": [{"secretRef": {"name": "s"}}]}])),
            ("volumes", json!([{"secret": {"secretName": "s"}}])),
            ("volumes", json!([{"configMap": {"name": "c"}}])),
            ("volumes", json!([{"persistentVolumeClaim": {"claimName": "c"}}])),
            ("volumes", json!([{"projected": {"sources": [{"serviceAccountToken": {}}]}}])),
            ("resourceClaims", json!([{"resourceClaimTemplateName": "t"}])),
        ] {
            let mut pod = mirror();
            pod["spec"][field] = value;
            let refusal = create(&pod).expect_err(field).message;
            assert!(refusal.contains("can not create pods that reference"), "{refusal}");
        }

        let mut adopted = mirror();
        adopted["metadata"]["ownerReferences"][0]["kind"] = json!("ReplicaSet");
        assert!(create(&adopted).is_err());
    }

    #[test]
    fn a_status_update_changes_neither_labels_nor_the_mirror_annotation() {
        let old = mirror();
        let update = |path: &[&str], value: Value| {
            let mut new = old.clone();
            meta::set(&mut new, path, value);
            with("pods/status", Operation::Update, Some(&old), |w, request| {
                restrict(w, NodeWrite { request, object: &new, node: "n1" })
            })
            .is_ok()
        };
        assert!(update(&["status", "phase"], json!("Running")));
        assert!(!update(&["metadata", "labels"], json!({"app": "web"})));
        assert!(!update(&["metadata", "annotations"], json!({})));
        assert!(!update(&["status", "resourceClaimStatuses"], json!([{"resourceClaimName": "other"}])));
    }

    #[test]
    fn a_token_is_bound_to_an_own_pod_and_for_an_audience_that_it_uses() {
        let check = |spec: Value| {
            let token = json!({"spec": spec});
            with("serviceaccounts/token", Operation::Create, None, |world, request| {
                bound_token(world, request, &token, "n1").map(|()| unlisted_token_audience(world, request, &token)).ok()
            })
        };
        let bound = json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u"});
        assert_eq!(check(json!({})), None);
        assert_eq!(check(json!({"boundObjectRef": bound})), Some(None));
        assert_eq!(check(json!({"boundObjectRef": bound, "audiences": ["storage"]})), Some(None));
        assert_eq!(check(json!({"boundObjectRef": bound, "audiences": ["vault"]})), Some(Some("vault".into())));
        assert_eq!(check(json!({"boundObjectRef": bound, "audiences": ["storage", "vault"]})), None);
    }
}
