//! Administrative access to devices (KEP-5018) is for namespaces that an administrator has labelled for it.

use serde_json::Value;
use xebec_api::field::{Error, Path};
use xebec_api::{GroupKind, Status, meta};

use super::{Request, Snapshot};

const LABEL: &str = "resource.kubernetes.io/admin-access";

pub(super) fn check_admin_access(snapshot: &dyn Snapshot, request: &Request<'_>, object: &Value) -> Result<(), Status> {
    const GROUP: &str = "resource.k8s.io";

    let requested = |claim: &Value| {
        let requests = meta::list_at(claim, &["spec", "devices", "requests"]);
        let index = requests.iter().position(|one| one["exactly"]["adminAccess"] == true)?;
        Some(Path::new("spec.devices.requests").index(index))
    };
    let allocated = |claim: &Value| {
        let results = meta::list_at(claim, &["status", "allocation", "devices", "results"]);
        let index = results.iter().position(|one| one["adminAccess"] == true)?;
        Some(Path::new("status.allocation.devices.results").index(index))
    };

    let admin_access = match request.old {
        None if request.creates(GROUP, "resourceclaims") => requested(object),
        None if request.creates(GROUP, "resourceclaimtemplates") => requested(&object["spec"]),
        Some(old) if request.is(GROUP, "resourceclaims") && allocated(old).is_none() => allocated(object),
        _ => None,
    };
    let Some(path) = admin_access else { return Ok(()) };

    if snapshot.get("", "namespaces", "", request.namespace).is_some_and(|one| meta::label(&one, LABEL) == Some("true"))
    {
        return Ok(());
    }

    let why = format!("admin access to devices requires the `{LABEL}: true` label on the containing namespace");
    let kind = GroupKind::new(GROUP, meta::kind(object));
    Err(Status::invalid(&kind, meta::name(object), &[Error::forbidden(&path.child("adminAccess"), why)]))
}
