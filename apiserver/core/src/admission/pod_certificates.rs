//! Admission of PodCertificateRequests (KEP-4317).
//!
//! A signer trusts the identities in a request, so NodeRestriction checks each of them: a node creates requests only in
//! its own name, for an ordinary pod that it runs, with that pod's ServiceAccount, and for a signer that the pod mounts.
//! The start of an issued certificate is compared with the request's time here, since validation has no clock.

use serde_json::Value;
use xebec_api::field::{Error, Path};
use xebec_api::{GroupKind, GroupResource, Status, meta, time};

use super::node::{NodeWrite, require};
use super::node_pods::{MIRROR, projections};
use super::{Request, Snapshot};

const GROUP: &str = "certificates.k8s.io";
const RESOURCE: &str = "podcertificaterequests";
/// How far `status.notBefore` may be from the time at which it is written.
const SKEW_SECONDS_MAX: i64 = 300;

/// NodeRestriction for any write of a node to a PodCertificateRequest.
pub(super) fn restrict(snapshot: &dyn Snapshot, write: NodeWrite<'_>) -> Result<(), Status> {
    let NodeWrite { request, object, node } = write;
    let spec = |field: &str| meta::str_at(object, &["spec", field]);
    require(request.creates(GROUP, RESOURCE), request, || {
        format!("node {node:?} can only create PodCertificateRequests")
    })?;
    require(write.owns(object), request, || {
        format!("node {node:?} can only create PodCertificateRequests with spec.nodeName set to itself")
    })?;

    // Not 403: the cache may lag, and then a retry succeeds.
    let find = |resource: &str, namespace: &str, name: &str, uid: &str| {
        let of_core = GroupResource::new("", resource);
        match snapshot.get("", resource, namespace, name) {
            None => Err(Status::not_found(&of_core, name)),
            Some(found) if meta::uid(&found) == uid => Ok(found),
            Some(_) => Err(Status::conflict(&of_core, name, &format!("its UID is not the requested {uid:?}"))),
        }
    };
    find("nodes", "", node, spec("nodeUID"))?;

    let name = spec("podName");
    let pod = find("pods", request.namespace, name, spec("podUID"))?;
    require(write.owns(&pod), request, || format!("pod {name:?} is not running on node {node:?}"))?;
    require(meta::annotation(&pod, MIRROR).is_none(), request, || format!("pod {name:?} is a mirror pod"))?;

    let account = spec("serviceAccountName");
    require(meta::str_at(&pod, &["spec", "serviceAccountName"]) == account, request, || {
        format!("pod {name:?} does not use the service account {account:?}")
    })?;
    find("serviceaccounts", request.namespace, account, spec("serviceAccountUID"))?;
    Ok(())
}

/// The signer of a node's new PodCertificateRequest, if the pod mounts no certificate of it. The node then needs the
/// verb `request-serviceaccounts-podcertificate-signer` on a resource named as the signer, with a colon for its slash.
pub fn unmounted_signer<'a>(snapshot: &dyn Snapshot, request: &Request<'_>, object: &'a Value) -> Option<&'a str> {
    if request.ctx.user.node_name().is_none() || !request.creates(GROUP, RESOURCE) {
        return None;
    }

    let signer = meta::str_at(object, &["spec", "signerName"]);
    let pod = snapshot.get("", "pods", request.namespace, meta::str_at(object, &["spec", "podName"]));
    let is_mounted =
        pod.is_some_and(|pod| projections(&pod).any(|source| source["podCertificate"]["signerName"] == signer));
    (!is_mounted).then_some(signer)
}

/// Checks that the certificate which a write issues for a PodCertificateRequest starts at about the time of the write.
///
/// # Errors
/// 422 for `status.notBefore`.
pub fn check_certificate_start(request: &Request<'_>, object: &Value) -> Result<(), Status> {
    let start = meta::str_at(object, &["status", "notBefore"]);
    let is_new = request.old.is_some_and(|old| meta::str_at(old, &["status", "notBefore"]) != start);
    let is_near = |at: jiff::Timestamp| (at.as_second() - request.ctx.now.as_second()).abs() < SKEW_SECONDS_MAX;
    if !is_new || start.is_empty() || time::parse_time(start).is_ok_and(is_near) {
        return Ok(());
    }

    let why = "must be set to within 5 minutes of kube-apiserver's current time";
    let error = Error::invalid(&Path::new("status.notBefore"), start, why);
    Err(Status::invalid(&GroupKind::new(GROUP, "PodCertificateRequest"), request.name, &[error]))
}

#[cfg(test)]
mod tests {
    use super::super::test_world::World;
    use super::super::{Operation, required_permissions};
    use super::*;
    use crate::context::{User, test_context};
    use serde_json::json;

    /// Calls `check` with a create by the node `n1`, or with an update of the status if there is an `old` object.
    fn with<T>(old: Option<&Value>, check: impl Fn(&World, &Request<'_>) -> T) -> T {
        let pod = |node: &str, annotations: Value| {
            let volumes = json!([{"projected": {"sources": [{"podCertificate": {"signerName": "example.com/s"}}]}}]);
            json!({"metadata": {"uid": "pod-uid", "annotations": annotations},
                "spec": {"nodeName": node, "serviceAccountName": "a", "volumes": volumes}})
        };
        let world = World::default()
            .with("/nodes//n1", json!({"metadata": {"uid": "node-uid"}}))
            .with("/serviceaccounts/ns/a", json!({"metadata": {"uid": "account-uid"}}))
            .with("/pods/ns/p", pod("n1", json!({})))
            .with("/pods/ns/elsewhere", pod("n2", json!({})))
            .with("/pods/ns/mirror", pod("n1", json!({MIRROR: "x"})));

        let ctx = test_context(User::new("system:node:n1", &["system:nodes"]));
        let resource = GroupResource::new(GROUP, RESOURCE);
        let (operation, subresource) =
            if old.is_some() { (Operation::Update, "status") } else { (Operation::Create, "") };
        check(
            &world,
            &Request { operation, resource: &resource, subresource, namespace: "ns", name: "r", old, ctx: &ctx },
        )
    }

    fn request_with(field: &str, value: &str) -> Value {
        let mut object = json!({"spec": {"signerName": "example.com/s", "nodeName": "n1", "nodeUID": "node-uid",
            "podName": "p", "podUID": "pod-uid", "serviceAccountName": "a", "serviceAccountUID": "account-uid"}});
        object["spec"][field] = json!(value);
        object
    }

    #[test]
    fn a_node_requests_certificates_for_its_own_pods_only() {
        for (field, value, expected) in [
            ("podName", "p", Ok(())),
            ("podName", "elsewhere", Err(403)),
            ("podName", "mirror", Err(403)),
            ("podName", "absent", Err(404)),
            ("nodeName", "n2", Err(403)),
            ("serviceAccountName", "other", Err(403)),
            ("nodeUID", "other", Err(409)),
            ("podUID", "other", Err(409)),
            ("serviceAccountUID", "other", Err(409)),
        ] {
            let object = request_with(field, value);
            let result =
                with(None, |world, request| restrict(world, NodeWrite { request, object: &object, node: "n1" }));
            assert_eq!(result.map_err(|status| status.code), expected, "{field}={value}");
        }
    }

    #[test]
    fn a_signer_that_the_pod_does_not_mount_needs_a_permission() {
        for (signer, expected) in [("example.com/s", false), ("example.com/other", true)] {
            let object = request_with("signerName", signer);
            assert_eq!(with(None, |world, request| unmounted_signer(world, request, &object).is_some()), expected);
        }
    }

    #[test]
    fn issuing_needs_the_verb_sign_and_a_current_start() {
        let old = request_with("podName", "p");
        for (start, is_current) in [("2026-11-21T01:58:00Z", true), ("2026-11-21T01:55:00Z", false)] {
            let mut new = old.clone();
            new["status"] = json!({"notBefore": start});

            assert_eq!(with(Some(&old), |_, request| required_permissions(request, &new))[0].verb, "sign");
            assert_eq!(with(Some(&old), |_, request| check_certificate_start(request, &new).is_ok()), is_current);
            assert!(with(Some(&new), |_, request| check_certificate_start(request, &new).is_ok()));
        }
    }
}
