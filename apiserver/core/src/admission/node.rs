//! TaintNodesByCondition and NodeRestriction.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use x509_parser::prelude::{FromDer as _, X509CertificationRequest};
use xebec_api::typed::node_labels;
use xebec_api::{Status, meta, typed::local_volume::Directory};

use super::{Operation, Request, Snapshot, node_pods, pod_certificates};
use crate::rbac::node_of_local_volume;

const NOT_READY: &str = "node.kubernetes.io/not-ready";

/// A new node gets no pods before it is ready.
pub(super) fn taint_new(request: &Request<'_>, node: &mut Value) {
    if !request.creates("", "nodes") {
        return;
    }
    let mut taints = meta::list_at(node, &["spec", "taints"]).to_vec();
    if !taints.iter().any(|t| meta::str_at(t, &["key"]) == NOT_READY && meta::str_at(t, &["effect"]) == "NoSchedule") {
        taints.push(json!({"key": NOT_READY, "effect": "NoSchedule"}));
        meta::set(node, &["spec", "taints"], taints.into());
    }
}

/// A node's request, with what it sends.
#[derive(Clone, Copy)]
pub(super) struct NodeWrite<'a> {
    pub request: &'a Request<'a>,
    pub object: &'a Value,
    pub node: &'a str,
}

impl NodeWrite<'_> {
    /// Whether the `spec.nodeName` of an object is the writer's.
    pub fn owns(self, object: &Value) -> bool {
        meta::str_at(object, &["spec", "nodeName"]) == self.node
    }
}

/// NodeRestriction: a kubelet writes itself and its pods (kubernetes `plugin/pkg/admission/noderestriction`).
pub(super) fn restrict(snapshot: &dyn Snapshot, request: &Request<'_>, object: &Value) -> Result<(), Status> {
    let user = &request.ctx.user;
    let Some(node) = user.node_name() else {
        let is_nameless = user.name == "system:node:" && user.in_group("system:nodes");
        return require(!is_nameless, request, || format!("could not determine node from user {:?}", user.name));
    };

    let write = NodeWrite { request, object, node };
    let subject = if request.operation == Operation::Delete { request.old.unwrap_or(object) } else { object };
    match (request.resource.group.as_str(), request.resource.resource.as_str(), request.subresource) {
        ("", "pods", _) => node_pods::restrict(snapshot, write),
        ("", "nodes", "" | "status") => own_node(request, object, node),
        ("", "serviceaccounts", "token") => node_pods::bound_token(snapshot, request, object, node),
        ("", "persistentvolumeclaims", _) => claim_status(request, object, node),
        ("", "persistentvolumes", _) => volume_record(request, object, node),
        ("coordination.k8s.io", "leases", _) => {
            require(request.namespace == "kube-node-lease", request, || {
                "can only access leases in the \"kube-node-lease\" system namespace".into()
            })?;
            require(meta::name(subject) == node, request, || {
                "can only access node lease with the same name as the requesting node".into()
            })
        }
        ("storage.k8s.io", "csinodes", _) => require(meta::name(subject) == node, request, || {
            "can only access CSINode with the same name as the requesting node".into()
        }),
        ("resource.k8s.io", "resourceslices", _) => {
            let is_own = |slice: &Value| meta::str_at(slice, &["spec", "nodeName"]) == node;
            require(is_own(subject) && request.old.is_none_or(is_own), request, || {
                "can only access ResourceSlices with the same NodeName as the requesting node".into()
            })
        }
        ("certificates.k8s.io", "certificatesigningrequests", "") if request.operation == Operation::Create => {
            own_csr(request, object)
        }
        ("certificates.k8s.io", "podcertificaterequests", _) => pod_certificates::restrict(snapshot, write),
        _ => Ok(()),
    }
}

/// 403 with `why` unless the condition holds.
pub(super) fn require(holds: bool, request: &Request<'_>, why: impl FnOnce() -> String) -> Result<(), Status> {
    if holds { Ok(()) } else { Err(request.forbidden(why())) }
}

/// A node reports the expansion of a claim's file system, and nothing else.
fn claim_status(request: &Request<'_>, claim: &Value, node: &str) -> Result<(), Status> {
    let (Some(old), "status") = (request.old, request.subresource) else {
        return Err(request.forbidden("may only update PVC status"));
    };

    let rest = |claim: &Value| {
        let mut rest = claim.clone();
        for field in ["capacity", "conditions", "allocatedResources", "allocatedResourceStatuses"] {
            meta::remove(&mut rest, &["status", field]);
        }
        for field in ["resourceVersion", "managedFields"] {
            meta::remove(&mut rest, &["metadata", field]);
        }
        rest
    };

    require(rest(claim) == rest(old), request, || {
        format!("node {node:?} is not allowed to update fields other than status.quantity and status.conditions")
    })
}

/// A node records the state of its own local volumes' directories, and nothing else. It cannot take a record back.
fn volume_record(request: &Request<'_>, volume: &Value, node: &str) -> Result<(), Status> {
    let own =
        request.old.filter(|old| request.operation == Operation::Update && node_of_local_volume(old) == Some(node));
    let Some(old) = own else {
        return Err(request.forbidden(format!("node {node:?} can only update its own local volumes")));
    };

    let rest = |volume: &Value| {
        let mut rest = volume.clone();
        meta::set(&mut rest, &["metadata", "annotations", Directory::ANNOTATION], Value::Null);
        for field in ["resourceVersion", "managedFields"] {
            meta::remove(&mut rest, &["metadata", field]);
        }
        rest
    };

    let has_record = meta::annotation(volume, Directory::ANNOTATION).is_some();
    require(has_record && rest(volume) == rest(old), request, || {
        format!("node {node:?} can only set the annotation {}", Directory::ANNOTATION)
    })
}

/// A node requests kubelet certificates in its own name only.
fn own_csr(request: &Request<'_>, csr: &Value) -> Result<(), Status> {
    let signer = meta::str_at(csr, &["spec", "signerName"]);
    if !matches!(signer, "kubernetes.io/kubelet-serving" | "kubernetes.io/kube-apiserver-client-kubelet") {
        return Ok(());
    }
    let name = common_name(meta::str_at(csr, &["spec", "request"]));
    let name = name.ok_or_else(|| request.forbidden("unable to parse csr"))?;
    let user = &request.ctx.user.name;
    require(name == *user, request, || format!("can only create a node CSR with CN={user}"))
}

fn common_name(encoded: &str) -> Option<String> {
    let pem = STANDARD.decode(encoded).ok()?;
    let (_, pem) = x509_parser::pem::parse_x509_pem(&pem).ok()?;
    let (_, csr) = X509CertificationRequest::from_der(&pem.contents).ok()?;
    let name = csr.certification_request_info.subject.iter_common_name().last()?;
    name.as_str().ok().map(str::to_owned)
}

fn own_node(request: &Request<'_>, object: &Value, node: &str) -> Result<(), Status> {
    let name = if request.name.is_empty() { meta::name(object) } else { request.name };
    if name != node {
        return Err(request.forbidden(format!("node {node:?} is not allowed to modify node {name:?}")));
    }
    if request.operation == Operation::Delete {
        return Ok(());
    }

    let old = request.old.unwrap_or(&Value::Null);
    let source = &object["spec"]["configSource"];
    require(source.is_null() || *source == old["spec"]["configSource"], request, || {
        format!("node {node:?} is not allowed to set configSource")
    })?;

    if request.operation == Operation::Update {
        if meta::list_at(object, &["spec", "taints"]) != meta::list_at(old, &["spec", "taints"]) {
            return Err(request.forbidden(format!("node {node:?} is not allowed to modify taints")));
        }
        if meta::get(object, &["metadata", "ownerReferences"]) != meta::get(old, &["metadata", "ownerReferences"]) {
            return Err(request.forbidden(format!("node {node:?} is not allowed to modify ownerReferences")));
        }
    }

    let mut forbidden: Vec<&str> =
        changed_labels(object, request.old).into_iter().filter(|key| node_labels::is_reserved(key)).collect();
    if forbidden.is_empty() {
        return Ok(());
    }

    forbidden.sort_unstable();
    let verb = if request.operation == Operation::Create { "set" } else { "modify" };
    Err(request.forbidden(format!("is not allowed to {verb} the following labels: {}", forbidden.join(", "))))
}

fn changed_labels<'a>(new: &'a Value, old: Option<&'a Value>) -> Vec<&'a str> {
    let labels = |object: Option<&'a Value>| object.and_then(meta::labels);
    let before = labels(old);
    let after = labels(Some(new));
    let value =
        |labels: Option<&'a serde_json::Map<String, Value>>, key: &str| labels.and_then(|l| l.get(key)).cloned();
    let keys = before.into_iter().chain(after).flat_map(|labels| labels.keys());
    keys.filter(|key| value(before, key) != value(after, key)).map(String::as_str).collect()
}

#[cfg(test)]
mod tests {
    use super::super::test_world::World;
    use super::*;
    use crate::context::{User, test_context};
    use xebec_api::GroupResource;

    fn run(operation: Operation, resource: &str, name: &str, object: Value, old: Option<Value>) -> Result<(), String> {
        let ctx = test_context(User::new("system:node:n1", &["system:nodes"]));
        let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
        let (resource, group) = resource.split_once('.').unwrap_or((resource, ""));
        let resource = GroupResource::new(group, resource);
        let request = Request {
            operation,
            resource: &resource,
            subresource,
            namespace: "ns",
            name,
            old: old.as_ref(),
            ctx: &ctx,
        };
        restrict(&World::default(), &request, &object).map_err(|s| s.message)
    }

    #[test]
    fn a_kubelet_writes_only_its_own_objects() {
        let pod = |node: &str| Some(json!({"spec": {"nodeName": node}}));
        assert!(run(Operation::Update, "pods/status", "p", json!({}), pod("n1")).is_ok());
        assert!(run(Operation::Update, "pods/status", "p", json!({}), pod("n2")).is_err());
        assert!(run(Operation::Delete, "pods", "p", Value::Null, pod("n1")).is_ok());
        assert!(run(Operation::Delete, "pods", "p", Value::Null, pod("n2")).is_err());
        assert!(run(Operation::Create, "pods", "p", json!({}), None).is_err());
        assert_eq!(
            run(Operation::Update, "nodes/status", "n2", json!({}), Some(json!({}))),
            Err("nodes \"n2\" is forbidden: node \"n1\" is not allowed to modify node \"n2\"".into())
        );
        let labelled = |key: &str| json!({"metadata": {"name": "n1", "labels": {key: "x"}}});
        assert!(run(Operation::Create, "nodes", "", labelled("kubernetes.io/hostname"), None).is_ok());
        assert!(run(Operation::Create, "nodes", "", labelled("node-role.kubernetes.io/master"), None).is_err());
        assert!(run(Operation::Create, "nodes", "", labelled("example.com/x"), None).is_ok());
    }

    #[test]
    fn a_kubelet_publishes_resource_slices_of_its_own_node_only() {
        let slice = |node: &str| json!({"spec": {"nodeName": node}});
        let resource = "resourceslices.resource.k8s.io";
        assert!(run(Operation::Create, resource, "s", slice("n1"), None).is_ok());
        assert!(run(Operation::Create, resource, "s", slice("n2"), None).is_err());
        assert!(run(Operation::Update, resource, "s", slice("n1"), Some(slice("n2"))).is_err());
        assert!(run(Operation::Delete, resource, "s", Value::Null, Some(slice("n2"))).is_err());
    }

    #[test]
    fn a_kubelet_sets_only_the_record_of_its_own_local_volumes() {
        let volume = |node: &str| {
            let csi = json!({"driver": "local.xebec.io", "volumeAttributes": {"node": node}});
            json!({"metadata": {"name": "v"}, "spec": {"csi": csi}})
        };
        let with = |mut volume: Value, path: &[&str]| {
            meta::set(&mut volume, path, json!("created"));
            volume
        };
        let recorded = |node| with(volume(node), &["metadata", "annotations", Directory::ANNOTATION]);
        let update = |old, new| run(Operation::Update, "persistentvolumes", "v", new, Some(old));

        assert_eq!(update(volume("n1"), recorded("n1")), Ok(()));

        assert!(update(volume("n2"), recorded("n2")).is_err());
        assert!(update(volume("n2"), recorded("n1")).is_err());
        assert!(update(recorded("n1"), volume("n1")).is_err());
        for path in [&["spec", "claimRef"][..], &["metadata", "finalizers"], &["metadata", "annotations", "other"]] {
            assert!(update(volume("n1"), with(recorded("n1"), path)).is_err(), "{path:?}");
        }
        assert!(run(Operation::Create, "persistentvolumes", "v", recorded("n1"), None).is_err());
    }

    #[test]
    fn a_kubelet_reports_only_the_expansion_of_a_claim() {
        let claim = |phase: &str, size: &str| json!({"status": {"phase": phase, "capacity": {"storage": size}}});
        let update = |new| run(Operation::Update, "persistentvolumeclaims/status", "c", new, Some(claim("Bound", "1")));
        assert!(update(claim("Bound", "2")).is_ok());
        assert!(update(claim("Lost", "1")).is_err());
    }
}
