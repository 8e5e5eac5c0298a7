//! DefaultStorageClass, StorageObjectInUseProtection and PersistentVolumeClaimResize; and DefaultIngressClass, which
//! chooses a default in the same way.

use serde_json::Value;
use xebec_api::pod_resources::amounts;
use xebec_api::typed::enums::ClaimPhase;
use xebec_api::{Status, meta};

use super::{Operation, Request, Snapshot};
use crate::storage_class::{DEFAULT_CLASS_ANNOTATIONS, effective_default, storage_class_of};

fn default_class(snapshot: &dyn Snapshot, group: &str, resource: &str, marks: &[&str]) -> Option<Value> {
    let classes = snapshot.list(group, resource, "");
    effective_default(classes.iter().map(|class| &**class), marks).map(Value::from)
}

pub(super) fn default_storage_class(snapshot: &dyn Snapshot, request: &Request<'_>, claim: &mut Value) {
    if request.creates("", "persistentvolumeclaims")
        && storage_class_of(claim).is_none()
        && let Some(name) = default_class(snapshot, "storage.k8s.io", "storageclasses", &DEFAULT_CLASS_ANNOTATIONS)
    {
        meta::set(claim, &["spec", "storageClassName"], name);
    }
}

pub(super) fn default_ingress_class(snapshot: &dyn Snapshot, request: &Request<'_>, ingress: &mut Value) {
    const MARK: &str = "ingressclass.kubernetes.io/is-default-class";
    if request.creates("networking.k8s.io", "ingresses")
        && meta::get(ingress, &["spec", "ingressClassName"]).is_none()
        && meta::annotation(ingress, "kubernetes.io/ingress.class").is_none()
        && let Some(name) = default_class(snapshot, "networking.k8s.io", "ingressclasses", &[MARK])
    {
        meta::set(ingress, &["spec", "ingressClassName"], name);
    }
}

/// Adds the finalizer that a protection controller removes once the object is not in use.
pub(super) fn protect_in_use(request: &Request<'_>, object: &mut Value) {
    for (group, resource, finalizer) in [
        ("", "persistentvolumeclaims", "kubernetes.io/pvc-protection"),
        ("", "persistentvolumes", "kubernetes.io/pv-protection"),
        ("storage.k8s.io", "volumeattributesclasses", "kubernetes.io/vac-protection"),
    ] {
        if request.creates(group, resource) && !meta::finalizers(object).contains(&finalizer) {
            let finalizers: Vec<String> =
                meta::finalizers(object).into_iter().chain([finalizer]).map(str::to_owned).collect();
            meta::set_finalizers(object, &finalizers);
        }
    }
}

/// A claim grows only if it is bound and its class can expand volumes.
pub(super) fn check_resize(snapshot: &dyn Snapshot, request: &Request<'_>, claim: &Value) -> Result<(), Status> {
    let is_update = request.operation == Operation::Update && request.subresource.is_empty();
    if !is_update || !request.is("", "persistentvolumeclaims") {
        return Ok(());
    }
    let Some(old) = request.old else { return Ok(()) };

    let size = |claim: &Value| amounts(meta::get(claim, &["spec", "resources", "requests"])).remove("storage");
    if size(claim) <= size(old) {
        return Ok(());
    }
    if !ClaimPhase::Bound.is(meta::str_at(old, &["status", "phase"])) {
        return Err(request.forbidden("Only bound persistent volume claims can be expanded"));
    }

    let name = storage_class_of(claim).filter(|name| !name.is_empty() && storage_class_of(old) == Some(*name));
    let class = name.and_then(|name| snapshot.get("storage.k8s.io", "storageclasses", "", name));
    if class.is_some_and(|class| class["allowVolumeExpansion"] == true) {
        return Ok(());
    }
    Err(request.forbidden(
        "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must support resize",
    ))
}
