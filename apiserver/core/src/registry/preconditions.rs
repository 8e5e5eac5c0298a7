//! Optimistic concurrency: which version and which incarnation a write is meant for.

use serde_json::Value;
use xebec_api::{GroupKind, Status, field, meta};

use super::descriptor::ResourceDescriptor;
use crate::request::DeleteOptions;

/// Checks a PUT's or PATCH's own `metadata.resourceVersion` and `metadata.uid` against the stored object (apiserver
/// `registry/generic/registry/store.go`, `Update`).
///
/// # Errors
/// 409 when the object is newer or another one, 422 when the kind wants a resourceVersion and there is none.
pub fn check_update_preconditions(descriptor: &ResourceDescriptor, new: &Value, old: &Value) -> Result<(), Status> {
    let uid = meta::uid(new);
    if !uid.is_empty() && uid != meta::uid(old) {
        let why = format!("Precondition failed: UID in precondition: {uid}, UID in object meta: {}", meta::uid(old));
        return Err(Status::conflict(&descriptor.resource, meta::name(old), &why));
    }

    let version = meta::resource_version(new);
    if version.is_empty() {
        if descriptor.strategy.unconditional_update {
            return Ok(());
        }
        let path = field::Path::new("metadata.resourceVersion");
        let error = field::Error::invalid(&path, 0, "must be specified for an update");
        let resource = GroupKind::new(&*descriptor.resource.group, &*descriptor.resource.resource);
        return Err(Status::invalid(&resource, meta::name(old), &[error]));
    }

    if version != meta::resource_version(old) {
        return Err(Status::modified(&descriptor.resource, meta::name(old)));
    }
    Ok(())
}

/// Checks a delete's preconditions (apimachinery `storage.Preconditions.Check`).
///
/// # Errors
/// 409 when they do not hold.
pub fn check_resource_version(
    descriptor: &ResourceDescriptor,
    object: &Value,
    uid: Option<&str>,
    version: Option<&str>,
) -> Result<(), Status> {
    if let Some(uid) = uid.filter(|uid| *uid != meta::uid(object)) {
        let why = format!("Precondition failed: UID in precondition: {uid}, UID in object meta: {}", meta::uid(object));
        return Err(Status::conflict(&descriptor.resource, meta::name(object), &why));
    }

    if let Some(version) = version.filter(|version| *version != meta::resource_version(object)) {
        let why = format!(
            "Precondition failed: ResourceVersion in precondition: {version}, ResourceVersion in object meta: {}",
            meta::resource_version(object)
        );
        return Err(Status::conflict(&descriptor.resource, meta::name(object), &why));
    }
    Ok(())
}

/// The same check in the words of upstream's `BeforeDelete`, which names the kind.
pub(super) fn check_delete_preconditions(
    descriptor: &ResourceDescriptor,
    object: &Value,
    options: &DeleteOptions,
) -> Result<(), Status> {
    for (field, wanted, found, cause) in [
        ("UID", &options.uid, meta::uid(object), "deleted and then recreated"),
        ("ResourceVersion", &options.resource_version, meta::resource_version(object), "modified"),
    ] {
        if let Some(wanted) = wanted.as_ref().filter(|wanted| *wanted != found) {
            let why = format!(
                "the {field} in the precondition ({wanted}) does not match the {field} in record ({found}). The object might have been {cause}"
            );
            let kind = xebec_api::GroupResource::new(&*descriptor.gvk.group, &*descriptor.gvk.kind);
            return Err(Status::conflict(&kind, meta::name(object), &why));
        }
    }
    Ok(())
}
