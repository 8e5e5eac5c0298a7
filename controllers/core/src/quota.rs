//! Recalculates a ResourceQuota's usage. Admission increases it with every write; only this controller decreases it.
//!
//! The sum must not miss a concurrent charge. A write charges the quota in its own transaction, so the quota is read first, then
//! the objects, and the sum is stored only if the quota is unchanged.
//!
//! A resource that could not be listed keeps its stored usage, since zero would admit writes beyond the limit. The key
//! is requeued for it, and for the time at which a pod stops counting, which causes no watch event.
//!
//! Devices are always counted under their extended names too. An API server without that feature drops the implicit names, and has
//! no class with an explicit one.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{ResourceQuota, ResourceQuotaStatus},
    apimachinery::pkg::api::resource::Quantity as WireQuantity,
};
use serde_json::{Map, Value, json};
use xebec_api::{
    Accounting, GroupResource, Quantity,
    pod_resources::{Amounts, add, amounts},
    quantity::Format,
    quota::{count_name, ends_using, limits},
};
use xebec_cached_pod::{CachedPod, ContainerAllocation};

use crate::{
    action::{Action, Target},
    meta,
    resource::Resource,
};

/// Requeue delay for a quota on a resource that is not served yet.
const UNKNOWN_RESOURCE: std::time::Duration = std::time::Duration::from_secs(30);

/// How objects of a resource have to be seen to be counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// Each object, since usage depends on its content.
    Objects,
    /// Only how many there are.
    Number,
}

/// Objects of one resource in the quota's namespace.
#[derive(Clone, Debug)]
pub enum Found {
    /// The listed objects.
    Objects(Vec<Value>),
    /// How many there are.
    Number(i64),
}

/// What is seen of one quota.
#[derive(Debug)]
pub struct Observed {
    /// The quota, read before the objects.
    pub quota: Value,
    /// What there is of every resource that it limits.
    pub found: Vec<(GroupResource, Found)>,
    /// The resources that could not be listed. They keep their stored usage, and are tried again.
    pub unlisted: Vec<GroupResource>,
    /// The DeviceClasses, if a ResourceClaim was found.
    pub classes: Vec<Value>,
    /// The current time; the core reads no clock.
    pub now: Timestamp,
}

/// What has to be seen of a resource for a quota; `None`: the quota does not limit it.
#[must_use]
pub fn need(quota: &Value, resource: &GroupResource) -> Option<Need> {
    let hard = amounts(quota.pointer("/spec/hard"));
    let mut names = hard.keys().filter(|name| Accounting::may_limit(name, resource)).peekable();
    names.peek()?;
    let scoped =
        ["/spec/scopes", "/spec/scopeSelector"].iter().any(|path| quota.pointer(path).is_some_and(|v| !v.is_null()));
    let pods = count_name(resource) == "count/pods";
    // `pods` counts those that have not ended, `secrets` is what `count/secrets` is.
    let plain = names.all(|name| *name == count_name(resource) || !pods && *name == resource.resource);
    Some(if plain && !scoped { Need::Number } else { Need::Objects })
}

/// Whether objects of this resource may count toward the quota.
#[must_use]
pub fn may_limit(quota: &ResourceQuota, resource: &GroupResource) -> bool {
    let mut names = quota.spec.iter().flat_map(|spec| spec.hard.iter().flat_map(BTreeMap::keys));
    names.any(|name| Accounting::may_limit(name, resource))
}

/// Whether the status of a quota is not about its present limits, or was never counted.
#[must_use]
pub fn is_outdated(quota: &ResourceQuota) -> bool {
    let read = |list: Option<&BTreeMap<String, WireQuantity>>| -> Amounts {
        list.into_iter().flatten().filter_map(|(name, amount)| Some((name.clone(), amount.0.parse().ok()?))).collect()
    };
    let hard = read(quota.spec.as_ref().and_then(|spec| spec.hard.as_ref()));
    let status = |of: fn(&ResourceQuotaStatus) -> Option<&BTreeMap<String, WireQuantity>>| {
        read(quota.status.as_ref().and_then(of))
    };
    hard != status(|status| status.hard.as_ref()) || status(|status| status.used.as_ref()).len() < hard.len()
}

/// Whether an update of a pod may free quota: it ends, leaves the `NotTerminating` scope, has been resized, or names its extended claim.
#[must_use]
pub fn may_use_less(old: &CachedPod, new: &CachedPod) -> bool {
    let names_claim = |pod: &CachedPod| pod.allocation.extended_resource_claim.is_some();
    let mut containers = allocations(old).zip(allocations(new));

    old.is_terminated() != new.is_terminated()
        || old.metadata.deletion_timestamp != new.metadata.deletion_timestamp
        || old.spec.active_deadline_seconds != new.spec.active_deadline_seconds
        || names_claim(old) != names_claim(new)
        || old.metadata.generation != new.metadata.generation
        || containers.any(|(old, new)| {
            (old.resources.is_some() && old.resources != new.resources)
                || (old.allocated_resources.is_some() && old.allocated_resources != new.allocated_resources)
        })
}

fn allocations(pod: &CachedPod) -> impl Iterator<Item = &ContainerAllocation> {
    pod.allocation.containers.iter().chain(&pod.allocation.init_containers)
}

impl Observed {
    /// The listed objects of a resource.
    pub fn objects(&self, group: &str, plural: &str) -> &[Value] {
        match self.found.iter().find(|(resource, _)| resource.group == group && resource.resource == plural) {
            Some((_, Found::Objects(objects))) => objects,
            _ => &[],
        }
    }
}

/// Stores the sum if it is another one.
#[must_use]
pub fn reconcile(observed: &Observed) -> Vec<Action> {
    let Observed { quota, unlisted, .. } = observed;
    let hard = amounts(quota.pointer("/spec/hard"));
    let claims = observed.objects("resource.k8s.io", "resourceclaims");
    let accounting = Accounting::with_devices(&observed.classes, observed.objects("", "pods"), claims, observed.now);

    let mut used = Amounts::new();
    let mut next_end: Option<Timestamp> = None;
    for (resource, found) in &observed.found {
        match found {
            Found::Number(number) => {
                let names = hard.keys().filter(|name| limits(name, resource));
                used.extend(names.map(|name| (name.clone(), Quantity::from_i64(*number, Format::DecimalSi))));
            }
            Found::Objects(objects) => {
                add(&mut used, &accounting.sum(quota, resource, objects, observed.now));
                if count_name(resource) == "count/pods" {
                    let ends = objects.iter().filter_map(ends_using).filter(|end| *end > observed.now);
                    next_end = next_end.into_iter().chain(ends).min();
                }
            }
        }
    }

    let mut frozen = amounts(quota.pointer("/status/used"));
    let is_unlisted = |name: &str| unlisted.iter().any(|resource| Accounting::may_limit(name, resource));
    frozen.retain(|name, _| hard.contains_key(name) && is_unlisted(name));
    used.extend(frozen);

    let mut actions = Vec::new();
    let status = |list: &str| amounts(quota.pointer(&format!("/status/{list}")));
    if status("hard") != hard || status("used") != used {
        let print = |list: &Amounts| -> Map<String, Value> {
            list.iter().map(|(name, amount)| (name.clone(), json!(amount.to_string()))).collect()
        };
        let mut body = quota.clone();
        // An item of a list has neither.
        body["apiVersion"] = json!("v1");
        body["kind"] = json!("ResourceQuota");
        body["status"] = json!({ "hard": print(&hard), "used": print(&used) });

        let text = |path: &str| quota.pointer(path).and_then(Value::as_str).unwrap_or_default().to_owned();
        let target = Target {
            resource: Resource::of::<ResourceQuota>(),
            namespace: Some(text("/metadata/namespace")),
            name: text("/metadata/name"),
        };
        actions.push(Action::Update { target, subresource: Some("status"), body });
    }

    let uncounted =
        !unlisted.is_empty() || hard.keys().any(|name| name.starts_with("count/") && !used.contains_key(name));
    actions.extend(uncounted.then_some(Action::Wake { after: UNKNOWN_RESOURCE }));
    actions.extend(next_end.and_then(|end| meta::until(observed.now, end)).map(|after| Action::Wake { after }));
    actions
}

#[cfg(test)]
mod tests {
    use super::*;

    fn core(plural: &str) -> GroupResource {
        GroupResource::new("", plural)
    }

    #[test]
    fn only_what_matters_is_read_in_full() {
        let quota = json!({ "spec": { "hard": { "pods": "1", "secrets": "1", "count/jobs.batch": "1" } } });
        assert_eq!(need(&quota, &core("pods")), Some(Need::Objects));
        assert_eq!(need(&quota, &core("secrets")), Some(Need::Number));
        assert_eq!(need(&quota, &GroupResource::new("batch", "jobs")), Some(Need::Number));
        assert_eq!(need(&quota, &core("services")), None);
        let scoped = json!({ "spec": { "hard": { "count/pods": "1" }, "scopes": ["BestEffort"] } });
        assert_eq!(need(&scoped, &core("pods")), Some(Need::Objects));
    }

    #[test]
    fn the_sum_is_stored_when_it_changes() {
        let quota = json!({
            "apiVersion": "v1", "kind": "ResourceQuota",
            "metadata": { "name": "q", "namespace": "a", "resourceVersion": "7" },
            "spec": { "hard": { "pods": "2", "requests.cpu": "1", "secrets": "4", "count/widgets.e.com": "1" } },
        });
        let pod = |phase: &str| json!({ "spec": { "containers": [{ "resources": { "requests": { "cpu": "200m" } } }] }, "status": { "phase": phase } });
        let going =
            json!({ "metadata": { "deletionTimestamp": "1970-01-01T00:00:10Z", "deletionGracePeriodSeconds": 5 } });
        let pods = vec![pod("Running"), pod("Failed"), going];
        let mut observed = Observed {
            quota,
            found: vec![(core("pods"), Found::Objects(pods)), (core("secrets"), Found::Number(3))],
            now: Timestamp::UNIX_EPOCH,
            unlisted: Vec::new(),
            classes: Vec::new(),
        };

        let actions = reconcile(&observed);
        let shown: Vec<_> = actions.iter().map(ToString::to_string).collect();
        assert_eq!(shown, ["update resourcequotas a/q status", "wake after 30s", "wake after 15s"]);
        let Action::Update { body, .. } = &actions[0] else { panic!("an update") };
        assert_eq!(body["status"]["used"], json!({ "pods": "2", "requests.cpu": "200m", "secrets": "3" }));
        assert_eq!(body["metadata"]["resourceVersion"], "7");

        observed.quota = body.clone();
        assert!(reconcile(&observed).iter().all(|action| matches!(action, Action::Wake { .. })));
    }

    #[test]
    fn a_resource_that_cannot_be_listed_freezes_only_its_own_usage() {
        let full = json!({ "pods": "1", "count/widgets.e.com": "5" });
        let quota = json!({ "spec": { "hard": full }, "status": { "hard": full, "used": full } });
        let found = vec![(GroupResource::new("", "pods"), Found::Objects(Vec::new()))];
        let unlisted = vec![GroupResource::new("e.com", "widgets")];
        let actions = reconcile(&Observed { quota, found, unlisted, classes: Vec::new(), now: Timestamp::UNIX_EPOCH });
        assert_eq!(
            crate::testing::written(&actions)["status"]["used"],
            json!({ "pods": "0", "count/widgets.e.com": "5" })
        );
    }

    #[test]
    fn an_extended_resource_is_the_sum_of_pods_and_claims() {
        let quota = json!({ "spec": { "hard": { "requests.example.com/gpu": "9" } } });
        let claims = GroupResource::new("resource.k8s.io", "resourceclaims");
        assert_eq!(need(&quota, &claims), Some(Need::Objects));

        let pod = json!({ "spec": { "containers": [{ "resources": { "requests": { "example.com/gpu": "1" } } }] } });
        let claim =
            json!({ "spec": { "devices": { "requests": [{ "exactly": { "deviceClassName": "gpu", "count": 2 } }] } } });
        let found = vec![(core("pods"), Found::Objects(vec![pod])), (claims, Found::Objects(vec![claim]))];
        let mut observed =
            Observed { quota, found, unlisted: Vec::new(), classes: Vec::new(), now: Timestamp::UNIX_EPOCH };
        let used = |observed: &Observed| crate::testing::written(&reconcile(observed))["status"]["used"].clone();
        assert_eq!(used(&observed), json!({ "requests.example.com/gpu": "1" }));

        let class = json!({ "metadata": { "name": "gpu" }, "spec": { "extendedResourceName": "example.com/gpu" } });
        observed.classes.push(class);
        assert_eq!(used(&observed), json!({ "requests.example.com/gpu": "3" }));
    }

    #[test]
    fn a_deadline_or_a_resize_causes_a_recount() {
        let pod = |deadline: Option<i64>, cpu: &str| {
            let status = json!({ "containerStatuses": [{ "resources": { "requests": { "cpu": cpu } } }] });
            crate::testing::parse::<CachedPod>(
                json!({ "spec": { "activeDeadlineSeconds": deadline }, "status": status }),
            )
        };
        for (deadline, cpu, recounts) in [(None, "2", false), (Some(5), "2", true), (None, "1", true)] {
            assert_eq!(may_use_less(&pod(None, "2"), &pod(deadline, cpu)), recounts);
        }
    }
}
