//! Quotas on devices that are requested as extended resources (KEP-5004).
//!
//! A device of a class can be asked for in three ways: by a ResourceClaim, by the class's `extendedResourceName`, and by its
//! implicit name `deviceclass.resource.kubernetes.io/CLASS`. So that none evades a quota, a claim's devices also count under both
//! extended names. The claim that the scheduler makes for a pod counts there only with what the pod has not been charged.

use std::collections::{BTreeSet, HashMap};

use jiff::Timestamp;
use serde_json::Value;

use crate::pod_resources::{Amounts, add, amounts, of_pod};
use crate::quota::{self, DEVICES, is_extended, is_resource_claims};
use crate::{GroupResource, Quantity, meta};

/// The annotation of the claim that the scheduler makes for a pod's extended resources.
pub const EXTENDED_CLAIM: &str = "resource.kubernetes.io/extended-resource-claim";
/// Followed by a class's name: its implicit extended resource, as a quota names it.
const IMPLICIT: &str = "requests.deviceclass.resource.kubernetes.io/";

/// What limits what, and what objects use. The default is [`quota`] as it is without the feature `DRAExtendedResource`.
#[derive(Debug, Default)]
pub struct Accounting {
    counts_devices: bool,
    /// By class: the quota's name of its `extendedResourceName`.
    class_names: HashMap<String, String>,
    /// By claim: what its pod is charged.
    charged_to_pods: HashMap<String, Amounts>,
}

impl Accounting {
    /// With the feature. `pods` and `claims` are those of one namespace: at least each claim whose usage is asked for, and its
    /// [owner](Self::pod_of).
    pub fn with_devices(classes: &[Value], pods: &[Value], claims: &[Value], now: Timestamp) -> Self {
        let mut accounting = Self { counts_devices: true, ..Self::default() };
        for class in classes {
            if let Some(name) = class["spec"]["extendedResourceName"].as_str() {
                accounting.class_names.insert(meta::name(class).to_owned(), format!("requests.{name}"));
            }
        }

        // Anyone may annotate a claim, so only the one that a pod's status names is exempt.
        let pods: HashMap<_, _> = pods.iter().map(|pod| ((meta::name(pod), meta::uid(pod)), pod)).collect();
        for claim in claims {
            let Some(&pod) = Self::pod_of(claim).and_then(|owner| pods.get(&owner)) else { continue };
            if meta::str_at(pod, &["status", "extendedResourceClaimStatus", "resourceClaimName"]) == meta::name(claim) {
                let charged = accounting.usage(&GroupResource::new("", "pods"), pod, now);
                accounting.charged_to_pods.insert(meta::name(claim).to_owned(), charged);
            }
        }
        accounting
    }

    /// The name and the UID of the pod for whose extended resources a claim says it is.
    pub fn pod_of(claim: &Value) -> Option<(&str, &str)> {
        let owner = meta::controller_of(claim)?;
        let is_for_pod = meta::annotation(claim, EXTENDED_CLAIM) == Some("true") && owner.kind == "Pod";
        (is_for_pod && owner.api_version == "v1").then_some((owner.name, owner.uid))
    }

    /// Whether a name of a quota is a class's implicit extended resource.
    pub fn is_implicit(name: &str) -> bool {
        name.starts_with(IMPLICIT)
    }

    /// Whether [`Self::limits`] holds with the feature and some class.
    pub fn may_limit(name: &str, resource: &GroupResource) -> bool {
        let is_for_devices = Self::is_implicit(name) || is_extended(name);
        quota::limits(name, resource) || (is_for_devices && (is_pods(resource) || is_resource_claims(resource)))
    }

    /// As [`quota::limits`].
    pub fn limits(&self, name: &str, resource: &GroupResource) -> bool {
        let is_provided = || Self::is_implicit(name) || self.class_names.values().any(|provided| provided == name);
        quota::limits(name, resource) || (self.counts_devices && Self::may_limit(name, resource) && is_provided())
    }

    /// As [`quota::usage`].
    pub fn usage(&self, resource: &GroupResource, object: &Value, now: Timestamp) -> Amounts {
        let mut used = quota::usage(resource, object, now);
        if !self.counts_devices {
            return used;
        }

        if is_resource_claims(resource) {
            let extended = self.of_claim(meta::name(object), &used);
            used.extend(extended);
        } else if is_pods(resource) && quota::ends_using(object).is_none_or(|end| end > now) {
            let requests = of_pod(object, "requests").into_iter();
            let requests = requests.map(|(name, amount)| (format!("requests.{name}"), amount));
            used.extend(requests.filter(|(name, _)| Self::is_implicit(name)));
        }
        used
    }

    /// A claim's devices under their extended names.
    fn of_claim(&self, claim: &str, by_class: &Amounts) -> Amounts {
        let mut used = Amounts::new();
        for (name, amount) in by_class {
            let Some(class) = name.strip_suffix(DEVICES) else { continue };
            let names = std::iter::once(format!("{IMPLICIT}{class}")).chain(self.class_names.get(class).cloned());
            add(&mut used, &names.map(|name| (name, *amount)).collect());
        }

        for (name, charged) in self.charged_to_pods.get(claim).into_iter().flatten() {
            if let Some(amount) = used.get_mut(name) {
                *amount = *amount - *charged;
            }
        }
        used.retain(|_, amount| amount.sign() > 0);
        used
    }

    /// As [`quota::sum`].
    pub fn sum(&self, limited: &Value, resource: &GroupResource, objects: &[Value], now: Timestamp) -> Amounts {
        let hard = amounts(meta::get(limited, &["spec", "hard"]));
        let names: BTreeSet<String> = hard.into_keys().filter(|name| self.limits(name, resource)).collect();

        let mut used: Amounts = names.iter().map(|name| (name.clone(), Quantity::default())).collect();
        for object in objects.iter().filter(|object| quota::in_scope(limited, resource, object)) {
            let mut one = self.usage(resource, object, now);
            one.retain(|name, _| names.contains(name));
            add(&mut used, &one);
        }
        used
    }
}

fn is_pods(resource: &GroupResource) -> bool {
    resource.group.is_empty() && resource.resource == "pods"
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const NOW: Timestamp = Timestamp::UNIX_EPOCH;
    const EXPLICIT_GPU: &str = "requests.example.com/gpu";
    const IMPLICIT_GPU: &str = "requests.deviceclass.resource.kubernetes.io/gpu";

    fn classes() -> [Value; 1] {
        [json!({"metadata": {"name": "gpu"}, "spec": {"extendedResourceName": "example.com/gpu"}})]
    }

    fn claims() -> GroupResource {
        GroupResource::new("resource.k8s.io", "resourceclaims")
    }

    fn pod(requests: &Value) -> Value {
        json!({"metadata": {"name": "p", "uid": "u"}, "spec": {"containers": [{"resources": {"requests": requests}}]}})
    }

    fn claim_of_pod(name: &str) -> Value {
        let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u", "controller": true});
        json!({"metadata": {"name": name, "annotations": {EXTENDED_CLAIM: "true"}, "ownerReferences": [owner]},
            "spec": {"devices": {"requests": [{"exactly": {"deviceClassName": "gpu", "count": 2}}]}}})
    }

    /// Under the explicit and under the implicit name.
    fn gpus(accounting: &Accounting, resource: &GroupResource, object: &Value) -> [i64; 2] {
        let used = accounting.usage(resource, object, NOW);
        [EXPLICIT_GPU, IMPLICIT_GPU].map(|name| used.get(name).map_or(0, |amount| amount.value()))
    }

    #[test]
    fn devices_count_under_their_extended_names_only_with_the_feature() {
        let pods = GroupResource::new("", "pods");
        let implicit = pod(&json!({"deviceclass.resource.kubernetes.io/gpu": "3"}));
        let without = Accounting::default();
        let with = Accounting::with_devices(&classes(), &[], &[], NOW);

        assert_eq!(gpus(&without, &claims(), &claim_of_pod("a")), [0, 0]);
        assert_eq!(gpus(&without, &pods, &implicit), [0, 0]);
        assert!(!without.limits(IMPLICIT_GPU, &pods) && !without.limits(EXPLICIT_GPU, &claims()));

        assert_eq!(gpus(&with, &claims(), &claim_of_pod("a")), [2, 2]);
        assert_eq!(gpus(&with, &pods, &implicit), [0, 3]);
        assert!(with.limits(IMPLICIT_GPU, &pods) && with.limits(EXPLICIT_GPU, &claims()));
        assert!(!with.limits("requests.example.com/dongle", &claims()));
    }

    #[test]
    fn only_the_claim_that_a_pod_names_is_exempt_from_what_the_pod_is_charged() {
        let both = [claim_of_pod("b"), claim_of_pod("a")];
        let usage = |pod: &Value| {
            let accounting = Accounting::with_devices(&classes(), std::slice::from_ref(pod), &both, NOW);
            both.each_ref().map(|claim| gpus(&accounting, &claims(), claim))
        };

        let mut pod = pod(&json!({"example.com/gpu": "2"}));
        assert_eq!(usage(&pod), [[2, 2], [2, 2]]);

        pod["status"] = json!({"extendedResourceClaimStatus": {"resourceClaimName": "b"}});
        assert_eq!(usage(&pod), [[0, 2], [2, 2]]);

        pod["metadata"]["uid"] = json!("another");
        assert_eq!(usage(&pod), [[2, 2], [2, 2]]);
    }
}
