//! Who may change which part of a ResourceClaim's status (KEP-4817).
//!
//! Besides the permission for `resourceclaims/status`, a write needs those of two subresources that have no route.
//! `resourceclaims/binding` covers the allocation and the reservations, in all namespaces at once. `resourceclaims/driver`,
//! with a driver's name, covers that driver's entries of `status.devices`.

use std::collections::{BTreeSet, HashMap};

use serde_json::Value;
use xebec_api::field::{Error, Path};
use xebec_api::meta;

use super::Request;
use crate::context::User;
use crate::rbac::Attributes;

/// The node that a pod's token is bound to.
const NODE_NAME: &str = "authentication.kubernetes.io/node-name";

/// A permission that a write to a claim's status needs besides its own.
#[derive(Debug, PartialEq, Eq)]
pub struct StatusPermission {
    /// One of them must be allowed.
    verbs: Vec<String>,
    /// `None` for the binding.
    driver: Option<String>,
}

impl StatusPermission {
    /// What to ask the authorizer. One allowed question suffices.
    pub fn questions<'a>(&'a self, user: &'a User, namespace: &'a str) -> Vec<Attributes<'a>> {
        let (subresource, namespace, name) = match &self.driver {
            Some(driver) => ("driver", namespace, driver.as_str()),
            None => ("binding", "", ""),
        };
        let ask = |verb: &'a String| Attributes {
            subresource,
            ..Attributes::of_resource(user, verb, "resource.k8s.io", "resourceclaims", namespace, name)
        };
        self.verbs.iter().map(ask).collect()
    }

    /// The error for a user who lacks it. `denial` is the authorizer's response to the first question.
    pub fn error(&self, denial: &str) -> Error {
        let verbs = self.verbs.join(" ");
        let (path, needs) = match self.driver {
            Some(_) => (
                "status.devices",
                format!("status.devices requires resource=\"resourceclaims/driver\", verb=\"[{verbs}]\""),
            ),
            None => (
                "status.allocation",
                format!(
                    "status.allocation or status.reservedFor requires resource=\"resourceclaims/binding\", verb=\"{verbs}\""
                ),
            ),
        };
        Error::forbidden(&Path::new(path), format!("changing {needs} permission: {denial}"))
    }
}

/// The permissions that a request needs for what it changes in a claim's status. `verb` is `update` or `patch`.
pub fn claim_status_permissions(request: &Request<'_>, verb: &str, claim: &Value) -> Vec<StatusPermission> {
    let is_status = request.is("resource.k8s.io", "resourceclaims") && request.subresource == "status";
    let (Some(old), true) = (request.old, is_status) else { return Vec::new() };
    let new = &claim["status"];
    let old = &old["status"];

    let mut needed = Vec::new();
    if new["allocation"] != old["allocation"] || new["reservedFor"] != old["reservedFor"] {
        needed.push(StatusPermission { verbs: vec![verb.to_owned()], driver: None });
    }
    // Any client that removes the allocation may remove the drivers' entries too.
    if new["allocation"].is_null() {
        return needed;
    }

    let mut verbs = vec![format!("arbitrary-node:{verb}")];
    if runs_on_allocated_node(&request.ctx.user, &new["allocation"]) {
        verbs.insert(0, format!("associated-node:{verb}"));
    }
    for driver in changed_drivers(new, old) {
        needed.push(StatusPermission { verbs: verbs.clone(), driver: Some(driver.to_owned()) });
    }
    needed
}

/// The drivers with an entry that was added, changed or removed.
fn changed_drivers<'a>(new: &'a Value, old: &'a Value) -> BTreeSet<&'a str> {
    fn identity(device: &Value) -> [&str; 4] {
        ["driver", "pool", "device", "shareID"].map(|field| meta::str_at(device, &[field]))
    }

    let mut unmatched: HashMap<_, _> =
        meta::list_at(old, &["devices"]).iter().map(|one| (identity(one), one)).collect();
    let mut drivers = BTreeSet::new();
    for device in meta::list_at(new, &["devices"]) {
        if unmatched.remove(&identity(device)) != Some(device) {
            drivers.insert(meta::str_at(device, &["driver"]));
        }
    }
    drivers.extend(unmatched.into_values().map(|device| meta::str_at(device, &["driver"])));
    drivers
}

/// Whether the user is a pod on the one node that the allocation names.
fn runs_on_allocated_node(user: &User, allocation: &Value) -> bool {
    let [term] = meta::list_at(allocation, &["nodeSelector", "nodeSelectorTerms"]) else { return false };
    let [field] = meta::list_at(term, &["matchFields"]) else { return false };
    let [node] = meta::list_at(field, &["values"]) else { return false };
    let names_node = field["key"] == "metadata.name"
        && field["operator"] == "In"
        && meta::list_at(term, &["matchExpressions"]).is_empty();

    let Some([own]) = user.extra.get(NODE_NAME).map(Vec::as_slice) else { return false };
    names_node && user.service_account().is_some() && node.as_str() == Some(own.as_str())
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use xebec_api::GroupResource;

    use super::*;
    use crate::admission::Operation;
    use crate::context::test_context;

    fn allocated(devices: &Value) -> Value {
        let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n1"]}]});
        json!({"status": {"allocation": {"nodeSelector": {"nodeSelectorTerms": [term]}}, "devices": devices}})
    }

    fn on_node(name: &str, node: &str) -> User {
        User { extra: [(NODE_NAME.to_owned(), vec![node.to_owned()])].into(), ..User::new(name, &[]) }
    }

    /// The questions, as `VERB SUBRESOURCE NAMESPACE/NAME`.
    fn asked(user: User, old: &Value, new: &Value) -> Vec<String> {
        let ctx = test_context(user);
        let resource = GroupResource::new("resource.k8s.io", "resourceclaims");
        let request = Request {
            operation: Operation::Update,
            resource: &resource,
            subresource: "status",
            namespace: "ns",
            name: "c",
            old: Some(old),
            ctx: &ctx,
        };

        let needed = claim_status_permissions(&request, "patch", new);
        let questions = needed.iter().flat_map(|permission| permission.questions(&ctx.user, "ns"));
        questions.map(|one| format!("{} {} {}/{}", one.verb, one.subresource, one.namespace, one.name)).collect()
    }

    #[test]
    fn allocating_and_deallocating_need_only_the_binding() {
        let reported = allocated(&json!([{"driver": "a", "device": "d"}]));

        assert_eq!(asked(User::default(), &json!({}), &allocated(&json!([]))), ["patch binding /"]);
        assert_eq!(asked(User::default(), &reported, &json!({})), ["patch binding /"]);
        assert!(asked(User::default(), &reported, &reported).is_empty());
    }

    #[test]
    fn each_driver_whose_entries_change_is_asked_for() {
        let entry = |driver: &str, data: i32| json!({"driver": driver, "device": "d", "data": {"n": data}});
        let old = allocated(&json!([entry("changed", 1), entry("kept", 1), entry("removed", 1)]));
        let new = allocated(&json!([entry("added", 1), entry("kept", 1), entry("changed", 2)]));

        let expected = ["added", "changed", "removed"].map(|driver| format!("arbitrary-node:patch driver ns/{driver}"));
        assert_eq!(asked(User::default(), &old, &new), expected);
    }

    #[test]
    fn only_a_pod_on_the_allocated_node_may_use_the_narrower_verb() {
        let old = allocated(&json!([]));
        let new = allocated(&json!([{"driver": "a"}]));
        let account = "system:serviceaccount:drivers:a";

        assert_eq!(
            asked(on_node(account, "n1"), &old, &new),
            ["associated-node:patch driver ns/a", "arbitrary-node:patch driver ns/a"]
        );
        for user in [on_node(account, "n2"), on_node("alice", "n1")] {
            assert_eq!(asked(user, &old, &new), ["arbitrary-node:patch driver ns/a"]);
        }
    }
}
