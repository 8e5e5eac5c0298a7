//! The Local APIServices of built-in groups and of CRDs (kube-aggregator `pkg/controllers/autoregister`).

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use xebec_api::{GroupVersion, meta, resource};

use super::availability::Availability;

/// Marks an APIService that the API server registered: `onstart` for a built-in group, `true` for a CRD's.
const MANAGED_LABEL: &str = "kube-aggregator.kubernetes.io/automanaged";

/// Group priorities of upstream's API server: clients resolve an ambiguous name in this order.
const GROUP_PRIORITIES: [(&str, i64); 23] = [
    ("", 18_000),
    ("apiregistration.k8s.io", 18_000),
    ("apps", 17_800),
    ("events.k8s.io", 17_750),
    ("authentication.k8s.io", 17_700),
    ("authorization.k8s.io", 17_600),
    ("autoscaling", 17_500),
    ("batch", 17_400),
    ("certificates.k8s.io", 17_300),
    ("networking.k8s.io", 17_200),
    ("policy", 17_100),
    ("rbac.authorization.k8s.io", 17_000),
    ("storage.k8s.io", 16_800),
    ("admissionregistration.k8s.io", 16_700),
    ("apiextensions.k8s.io", 16_700),
    ("scheduling.k8s.io", 16_600),
    ("coordination.k8s.io", 16_500),
    ("node.k8s.io", 16_300),
    ("discovery.k8s.io", 16_200),
    ("resource.k8s.io", 16_200),
    ("flowcontrol.apiserver.k8s.io", 16_100),
    ("internal.apiserver.k8s.io", 16_000),
    ("storagemigration.k8s.io", 15_800),
];

/// The place of a group version in discovery; higher comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Priority {
    /// `spec.groupPriorityMinimum`.
    pub group: i64,
    /// `spec.versionPriority`.
    pub version: i64,
}

impl Priority {
    /// The priority of a group that this server serves itself.
    pub fn local(group: &str) -> Self {
        match GROUP_PRIORITIES.iter().find(|(name, _)| *name == group) {
            Some((_, group)) => Self { group: *group, version: 15 },
            None => Self { group: 1000, version: 100 },
        }
    }

    /// The priority that an APIService states.
    pub fn of(api_service: &Value) -> Self {
        let number = |key| meta::i64_at(api_service, &["spec", key]).unwrap_or(0);
        Self { group: number("groupPriorityMinimum"), version: number("versionPriority") }
    }
}

/// Whether an aggregated server may take a group over. The two exceptions keep a broken APIService deletable.
pub fn may_be_remote(group: &str) -> bool {
    !matches!(group, "" | "apiregistration.k8s.io")
}

/// A write that registration needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Create this APIService.
    Create(Value),
    /// Replace the APIService with this one, at its resourceVersion.
    Update(Value),
    /// Set the `Available` condition of this APIService, which no longer has a Service.
    MarkLocal(Value),
    /// Delete this APIService, at its resourceVersion.
    Delete(Value),
}

/// The writes that bring `existing` in line with the built-in groups and the group versions of CRDs. An APIService without the
/// label belongs to a user.
pub fn plan(custom: impl IntoIterator<Item = GroupVersion>, existing: &[Value]) -> Vec<Change> {
    let custom = custom.into_iter().map(|served| local(&served, "true"));
    let built_in = resource::group_versions().into_iter().map(|served| local(&served, "onstart"));
    let wanted: BTreeMap<String, Value> =
        custom.chain(built_in).map(|object| (meta::name(&object).to_owned(), object)).collect();

    let mut changes = Vec::new();
    for object in existing.iter().filter(|object| meta::deletion_timestamp(object).is_none()) {
        let is_synced = meta::label(object, MANAGED_LABEL) == Some("true");
        match wanted.get(meta::name(object)) {
            None if is_synced => changes.push(Change::Delete(object.clone())),
            Some(wanted) if is_synced && wanted["spec"] != object["spec"] => {
                let mut updated = object.clone();
                updated["spec"] = wanted["spec"].clone();
                changes.push(Change::Update(updated));
            }
            _ if object["spec"]["service"].is_null() && !Availability::local().is_recorded(object) => {
                changes.push(Change::MarkLocal(object.clone()));
            }
            _ => {}
        }
    }

    let present: BTreeSet<&str> = existing.iter().map(meta::name).collect();
    let missing = wanted.into_iter().filter(|(name, _)| !present.contains(name.as_str()));
    changes.extend(missing.map(|(_, object)| Change::Create(object)));
    changes
}

fn local(served: &GroupVersion, managed: &str) -> Value {
    let priority = Priority::local(&served.group);
    let mut spec =
        json!({"version": served.version, "groupPriorityMinimum": priority.group, "versionPriority": priority.version});
    if !served.group.is_empty() {
        spec["group"] = json!(served.group);
    }
    json!({"apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService", "spec": spec,
        "metadata": {"name": format!("{}.{}", served.version, served.group), "labels": {MANAGED_LABEL: managed}}})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registration_converges_and_leaves_a_users_api_service_alone() {
        let custom = || [GroupVersion::new("e.com", "v1")];
        let created = |change| match change {
            Change::Create(mut object) => {
                Availability::local().record(&mut object, "2026-01-01T00:00:00Z");
                object
            }
            other => panic!("{other:?}"),
        };
        let mut existing: Vec<Value> = plan(custom(), &[]).into_iter().map(created).collect();
        assert_eq!(existing.len(), resource::group_versions().len() + 1);
        assert_eq!(plan(custom(), &existing), []);

        let at = existing.iter().position(|object| meta::name(object) == "v1.e.com").unwrap();
        let registered = existing[at].clone();
        assert_eq!(plan([], &existing), [Change::Delete(registered.clone())]);
        existing[at]["spec"]["service"] = json!({"namespace": "n", "name": "s"});
        assert_eq!(plan(custom(), &existing), [Change::Update(registered)]);
        existing[at]["metadata"]["labels"] = json!({});
        assert_eq!((plan(custom(), &existing), plan([], &existing)), (vec![], vec![]));
    }

    #[test]
    fn every_built_in_group_comes_before_those_of_crds() {
        for served in resource::group_versions() {
            assert!(Priority::local(&served.group).group > Priority::local("e.com").group, "{served}");
        }
    }
}
