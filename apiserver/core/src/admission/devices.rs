//! What a write of devices needs beyond its object: the namespace for administrative access (KEP-5018), and the time for
//! taints (KEP-5055).

use serde_json::Value;
use xebec_api::field::{Error, Path};
use xebec_api::{GroupKind, Status, meta};

use super::{Request, Snapshot};

const GROUP: &str = "resource.k8s.io";
const LABEL: &str = "resource.kubernetes.io/admin-access";

/// Gives a taint the time from which tolerations count. A rule's new effect gets a new time, unless its writer has set one.
pub(super) fn stamp_taints(request: &Request<'_>, object: &mut Value) {
    let stamp = |taint: &mut Value, is_outdated: bool| {
        if taint.is_object() && (is_outdated || taint["timeAdded"].is_null()) {
            taint["timeAdded"] = request.ctx.now_text().into();
        }
    };

    if request.is(GROUP, "resourceslices") {
        for device in meta::get_mut(object, &["spec", "devices"]).and_then(Value::as_array_mut).into_iter().flatten() {
            for taint in device.get_mut("taints").and_then(Value::as_array_mut).into_iter().flatten() {
                stamp(taint, false);
            }
        }
    } else if request.is(GROUP, "devicetaintrules")
        && request.subresource.is_empty()
        && let Some(taint) = meta::get_mut(object, &["spec", "taint"])
    {
        let stored = request.old.map(|old| &old["spec"]["taint"]);
        let is_outdated =
            stored.is_some_and(|old| old["effect"] != taint["effect"] && old["timeAdded"] == taint["timeAdded"]);
        stamp(taint, is_outdated);
    }
}

/// Administrative access is for namespaces that an administrator has labelled for it.
pub(super) fn check_admin_access(snapshot: &dyn Snapshot, request: &Request<'_>, object: &Value) -> Result<(), Status> {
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

#[cfg(test)]
mod tests {
    use serde_json::json;
    use xebec_api::GroupResource;

    use super::*;
    use crate::admission::Operation;
    use crate::context::{User, test_context};

    const NOW: &str = "2026-11-21T02:00:00Z";
    const EARLIER: &str = "2026-01-01T00:00:00Z";

    fn stamped(resource: &str, old: Option<&Value>, mut object: Value) -> Value {
        let ctx = test_context(User::default());
        let resource = GroupResource::new(GROUP, resource);
        let operation = if old.is_some() { Operation::Update } else { Operation::Create };
        let request =
            Request { operation, resource: &resource, subresource: "", namespace: "", name: "x", old, ctx: &ctx };

        stamp_taints(&request, &mut object);
        object["spec"].take()
    }

    #[test]
    fn a_devices_taint_gets_a_time_unless_it_has_one() {
        let slice = json!({"spec": {"devices": [{}, {"taints": [{}, {"timeAdded": EARLIER}]}]}});
        let expected = json!([{}, {"taints": [{"timeAdded": NOW}, {"timeAdded": EARLIER}]}]);
        assert_eq!(stamped("resourceslices", None, slice)["devices"], expected);
    }

    #[test]
    fn a_rules_time_follows_its_effect_unless_the_writer_sets_it() {
        let rule = |effect: &str, time: Option<&str>| json!({"spec": {"taint": {"effect": effect, "timeAdded": time}}});
        let stored = rule("None", Some(EARLIER));
        let chosen = "2026-02-02T00:00:00Z";

        for (old, new, time) in [
            (None, rule("None", None), NOW),
            (Some(&stored), rule("None", Some(EARLIER)), EARLIER),
            (Some(&stored), rule("NoExecute", Some(EARLIER)), NOW),
            (Some(&stored), rule("NoExecute", Some(chosen)), chosen),
        ] {
            assert_eq!(stamped("devicetaintrules", old, new)["taint"]["timeAdded"], time);
        }
    }
}
