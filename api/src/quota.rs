//! What objects use of a ResourceQuota (kubernetes `pkg/quota/v1/evaluator`). Admission charges by it, and the controller
//! counts by it: both have to come to the same sum.

use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

use crate::pod_resources::{Amounts, add, amounts, held_by_pod, qos_class, raise};
use crate::typed::enums::{PodPhase, QosClass};
use crate::{GroupResource, Quantity, meta, quantity::Format, time};

/// Resources of the core group whose objects are also counted under their bare name.
const COUNTED_BARE: [&str; 7] =
    ["configmaps", "persistentvolumeclaims", "pods", "replicationcontrollers", "resourcequotas", "secrets", "services"];
/// What a quota limits of pods; `cpu` is another name of `requests.cpu`.
const OF_PODS: [&str; 9] = [
    "cpu",
    "memory",
    "ephemeral-storage",
    "requests.cpu",
    "requests.memory",
    "requests.ephemeral-storage",
    "limits.cpu",
    "limits.memory",
    "limits.ephemeral-storage",
];
/// Between a StorageClass and what is limited of it.
const OF_CLASS: &str = ".storageclass.storage.k8s.io/";
/// The suffix after the name of a DeviceClass.
pub(crate) const DEVICES: &str = ".deviceclass.resource.k8s.io/devices";
/// Devices in one allocation. A request for all devices is charged this many.
const ALLOCATED_DEVICES_MAX: i64 = 32;

/// `count/deployments.apps`: the name under which objects of every resource are counted.
pub fn count_name(resource: &GroupResource) -> String {
    format!("count/{resource}")
}

/// Whether `name`, one of a quota's `hard`, limits objects of `resource`.
pub fn limits(name: &str, resource: &GroupResource) -> bool {
    if name == count_name(resource) {
        return true;
    }

    let plural = resource.resource.as_str();
    if !resource.group.is_empty() {
        return is_resource_claims(resource) && name.ends_with(DEVICES);
    }

    let special = match plural {
        "pods" => {
            OF_PODS.contains(&name)
                || name.strip_prefix("requests.").unwrap_or(name).starts_with("hugepages-")
                || is_extended(name)
        }
        "services" => matches!(name, "services.nodeports" | "services.loadbalancers"),
        "persistentvolumeclaims" => name == "requests.storage" || name.contains(OF_CLASS),
        _ => false,
    };
    special || name == plural && COUNTED_BARE.contains(&plural)
}

pub(crate) fn is_resource_claims(resource: &GroupResource) -> bool {
    resource.group == "resource.k8s.io" && resource.resource == "resourceclaims"
}

/// `requests.nvidia.com/gpu`: of resources that are not Kubernetes' own, only requests are limited.
pub(crate) fn is_extended(name: &str) -> bool {
    name.starts_with("requests.") && name.contains('/') && !name.contains("kubernetes.io/")
}

/// Whether all scopes of a quota hold for an object; a scope that its kind does not know holds for none.
pub fn in_scope(quota: &Value, resource: &GroupResource, object: &Value) -> bool {
    let plain = meta::list_at(quota, &["spec", "scopes"])
        .iter()
        .all(|scope| scope.as_str().is_some_and(|scope| holds(scope, "Exists", &[], resource, object)));
    plain
        && meta::list_at(quota, &["spec", "scopeSelector", "matchExpressions"]).iter().all(|selector| {
            let text = |field: &str| meta::str_at(selector, &[field]);
            holds(text("scopeName"), text("operator"), meta::list_at(selector, &["values"]), resource, object)
        })
}

fn holds(scope: &str, operator: &str, values: &[Value], resource: &GroupResource, object: &Value) -> bool {
    let by_value = |value: &str| {
        let listed = values.iter().any(|one| one.as_str() == Some(value));
        match operator {
            "In" => !value.is_empty() && listed,
            "NotIn" => value.is_empty() || !listed,
            "Exists" => !value.is_empty(),
            "DoesNotExist" => value.is_empty(),
            _ => false,
        }
    };

    let terminating = || meta::i64_at(object, &["spec", "activeDeadlineSeconds"]).is_some_and(|seconds| seconds >= 0);
    match (resource.group.as_str(), resource.resource.as_str(), scope) {
        ("", "pods", "Terminating") => terminating(),
        ("", "pods", "NotTerminating") => !terminating(),
        ("", "pods", "BestEffort") => QosClass::BestEffort.is(qos_class(object)),
        ("", "pods", "NotBestEffort") => !QosClass::BestEffort.is(qos_class(object)),
        ("", "pods", "PriorityClass") => by_value(meta::str_at(object, &["spec", "priorityClassName"])),
        ("", "pods", "CrossNamespacePodAffinity") => has_cross_namespace_affinity(object),
        ("", "persistentvolumeclaims", "VolumeAttributesClass") => {
            // While its volume is modified, a claim counts for the old class and the new one.
            let mut classes = vec![
                meta::str_at(object, &["spec", "volumeAttributesClassName"]),
                meta::str_at(object, &["status", "currentVolumeAttributesClassName"]),
                meta::str_at(object, &["status", "modifyVolumeStatus", "targetVolumeAttributesClassName"]),
            ];
            classes.retain(|class| !class.is_empty());
            if classes.is_empty() { by_value("") } else { classes.into_iter().any(by_value) }
        }
        _ => false,
    }
}

fn has_cross_namespace_affinity(pod: &Value) -> bool {
    let is_cross_namespace = |term: &Value| {
        !meta::list_at(term, &["namespaces"]).is_empty() || term.get("namespaceSelector").is_some_and(|s| !s.is_null())
    };
    ["podAffinity", "podAntiAffinity"].iter().filter_map(|kind| meta::get(pod, &["spec", "affinity", kind])).any(
        |affinity| {
            let required = meta::list_at(affinity, &["requiredDuringSchedulingIgnoredDuringExecution"]).iter();
            let preferred = meta::list_at(affinity, &["preferredDuringSchedulingIgnoredDuringExecution"]).iter();
            required.chain(preferred.filter_map(|weighted| weighted.get("podAffinityTerm"))).any(is_cross_namespace)
        },
    )
}

fn number(value: usize) -> Quantity {
    Quantity::from_i64(i64::try_from(value).unwrap_or(i64::MAX), Format::DecimalSi)
}

/// What one object uses.
pub fn usage(resource: &GroupResource, object: &Value, now: Timestamp) -> Amounts {
    let mut used = Amounts::from([(count_name(resource), number(1))]);
    if is_resource_claims(resource) {
        used.extend(of_resource_claim(object));
    }

    let plural = resource.resource.as_str();
    if !resource.group.is_empty() || !COUNTED_BARE.contains(&plural) {
        return used;
    }
    if plural == "pods" {
        // A terminated pod still counts as an object, but uses no resources.
        if ends_using(object).is_some_and(|end| end <= now) {
            return used;
        }
        used.extend(of_containers(&held_by_pod(object, "requests"), &held_by_pod(object, "limits")));
    }

    used.insert(plural.to_owned(), number(1));
    match plural {
        "services" => used.extend(of_service(object)),
        "persistentvolumeclaims" => used.extend(of_claim(object)),
        _ => {}
    }
    used
}

/// The time from which a pod uses no quota: it has terminated, or its grace period is over. `None` if neither applies.
pub fn ends_using(pod: &Value) -> Option<Timestamp> {
    if PodPhase::parse(meta::str_at(pod, &["status", "phase"])).is_some_and(PodPhase::is_terminal) {
        return Some(Timestamp::MIN);
    }

    let deleted = time::parse_time(meta::deletion_timestamp(pod)?).ok()?;
    let grace = SignedDuration::from_secs(meta::deletion_grace_period_seconds(pod)?);
    deleted.checked_add(grace).ok()
}

/// Requests and limits under all the names that a quota may use for them.
fn of_containers(requests: &Amounts, limits: &Amounts) -> Amounts {
    let mut used = Amounts::new();
    for (name, amount) in requests {
        let own = matches!(name.as_str(), "cpu" | "memory" | "ephemeral-storage");
        let huge = name.starts_with("hugepages-");
        let requested = format!("requests.{name}");
        if own || huge || is_extended(&requested) {
            used.insert(requested, *amount);
        }
        if own || huge {
            used.insert(name.clone(), *amount);
        }
    }

    for name in ["cpu", "memory", "ephemeral-storage"] {
        if let Some(amount) = limits.get(name) {
            used.insert(format!("limits.{name}"), *amount);
        }
    }
    used
}

fn of_service(service: &Value) -> Amounts {
    let ports = meta::list_at(service, &["spec", "ports"]);
    let balanced = meta::str_at(service, &["spec", "type"]) == "LoadBalancer";
    let given = match meta::str_at(service, &["spec", "type"]) {
        "NodePort" => ports.len(),
        "LoadBalancer" if service["spec"]["allocateLoadBalancerNodePorts"] == Value::Bool(false) => {
            ports.iter().filter(|port| meta::i64_at(port, &["nodePort"]).unwrap_or(0) != 0).count()
        }
        "LoadBalancer" => ports.len(),
        _ => 0,
    };

    Amounts::from([
        ("services.nodeports".to_owned(), number(given)),
        ("services.loadbalancers".to_owned(), number(usize::from(balanced))),
    ])
}

/// Devices by class. Of a request's alternatives, the largest of each class counts.
fn of_resource_claim(claim: &Value) -> Amounts {
    let mut used = Amounts::new();
    for request in meta::list_at(claim, &["spec", "devices", "requests"]) {
        let mut largest = Amounts::new();
        for choice in meta::list_at(request, &["firstAvailable"]).iter().chain(request.get("exactly")) {
            let count = match meta::str_at(choice, &["allocationMode"]) {
                "All" => ALLOCATED_DEVICES_MAX,
                _ => meta::i64_at(choice, &["count"]).unwrap_or(1),
            };
            let name = format!("{}{DEVICES}", meta::str_at(choice, &["deviceClassName"]));
            raise(&mut largest, &Amounts::from([(name, Quantity::from_i64(count, Format::DecimalSi))]));
        }
        add(&mut used, &largest);
    }
    used
}

fn of_claim(claim: &Value) -> Amounts {
    let class = meta::annotation(claim, "volume.beta.kubernetes.io/storage-class")
        .unwrap_or_else(|| meta::str_at(claim, &["spec", "storageClassName"]));
    let storage = |path: &[&str]| amounts(meta::get(claim, path)).get("storage").copied();
    // During an expansion, the larger of the requested and the allocated size counts.
    let size = storage(&["spec", "resources", "requests"]).max(storage(&["status", "allocatedResources"]));

    let mut used = Amounts::new();
    if !class.is_empty() {
        used.insert(format!("{class}{OF_CLASS}persistentvolumeclaims"), number(1));
    }
    if let Some(size) = size {
        let size = if size.is_whole() { size } else { Quantity::from_i64(size.value(), size.format()) };
        used.insert("requests.storage".to_owned(), size);
        if !class.is_empty() {
            used.insert(format!("{class}{OF_CLASS}requests.storage"), size);
        }
    }
    used
}

/// What all these objects use of what `quota` limits; 0 for what is limited and not used.
pub fn sum<'a>(
    quota: &Value,
    resource: &GroupResource,
    objects: impl IntoIterator<Item = &'a Value>,
    now: Timestamp,
) -> Amounts {
    let hard = amounts(meta::get(quota, &["spec", "hard"]));
    let mut used: Amounts =
        hard.into_keys().filter(|name| limits(name, resource)).map(|name| (name, Quantity::default())).collect();

    for object in objects {
        if in_scope(quota, resource, object) {
            let mut one = usage(resource, object, now);
            one.retain(|name, _| used.contains_key(name));
            add(&mut used, &one);
        }
    }
    used
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const NOW: Timestamp = Timestamp::UNIX_EPOCH;

    fn used(plural: &str, object: &Value) -> String {
        let used = usage(&GroupResource::new("", plural), object, NOW);
        used.iter().map(|(name, amount)| format!("{name}={amount}")).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn objects_are_charged_under_every_name_they_go_by() {
        let mut pod = json!({"spec": {"containers": [{"resources": {
            "requests": {"cpu": "100m", "nvidia.com/gpu": "1"}, "limits": {"memory": "1Gi"}}}]}});
        assert_eq!(
            used("pods", &pod),
            "count/pods=1 cpu=100m limits.memory=1Gi pods=1 requests.cpu=100m requests.nvidia.com/gpu=1"
        );
        pod["status"] = json!({"phase": "Succeeded"});
        assert_eq!(used("pods", &pod), "count/pods=1");
        let service = json!({"spec": {"type": "LoadBalancer", "ports": [{}, {}]}});
        assert_eq!(
            used("services", &service),
            "count/services=1 services=1 services.loadbalancers=1 services.nodeports=2"
        );
        let claim = json!({"spec": {"storageClassName": "gold", "resources": {"requests": {"storage": "1Gi"}}}});
        assert_eq!(
            used("persistentvolumeclaims", &claim),
            "count/persistentvolumeclaims=1 gold.storageclass.storage.k8s.io/persistentvolumeclaims=1 \
             gold.storageclass.storage.k8s.io/requests.storage=1Gi persistentvolumeclaims=1 requests.storage=1Gi"
        );
        assert_eq!(used("endpoints", &json!({})), "count/endpoints=1");
    }

    #[test]
    fn names_belong_to_the_resource_they_limit() {
        for (name, resource, belongs) in [
            ("requests.cpu", "pods", true),
            ("requests.example.com/dongle", "pods", true),
            ("requests.hugepages-2Mi", "pods", true),
            ("requests.storage", "pods", false),
            ("requests.storage", "persistentvolumeclaims", true),
            ("gold.storageclass.storage.k8s.io/requests.storage", "persistentvolumeclaims", true),
            ("gold.storageclass.storage.k8s.io/requests.storage", "pods", false),
            ("secrets", "secrets", true),
            ("endpoints", "endpoints", false),
            ("count/endpoints", "endpoints", true),
        ] {
            assert_eq!(limits(name, &GroupResource::new("", resource)), belongs, "{name} {resource}");
        }
        assert!(limits("count/deployments.apps", &GroupResource::new("apps", "deployments")));
        assert!(!limits("pods", &GroupResource::new("metrics.k8s.io", "pods")));
    }

    #[test]
    fn only_what_is_in_every_scope_counts() {
        let pods = GroupResource::new("", "pods");
        let quota = json!({"spec": {"hard": {"pods": "5", "cpu": "1", "secrets": "1"}, "scopes": ["NotTerminating"],
            "scopeSelector": {"matchExpressions": [{"scopeName": "PriorityClass", "operator": "In", "values": ["high"]}]}}});
        let high = json!({"spec": {"priorityClassName": "high"}});
        let job = json!({"spec": {"priorityClassName": "high", "activeDeadlineSeconds": 5}});
        let low = json!({"spec": {"priorityClassName": "low"}});
        let sum = sum(&quota, &pods, [&high, &job, &low], NOW);
        assert_eq!(sum, Amounts::from([("pods".into(), number(1)), ("cpu".into(), Quantity::default())]));
        assert!(!in_scope(&quota, &GroupResource::new("", "secrets"), &json!({})));
    }

    #[test]
    fn devices_are_counted_by_class() {
        let claims = GroupResource::new("resource.k8s.io", "resourceclaims");
        let name = "gold.deviceclass.resource.k8s.io/devices";
        let quota = json!({"spec": {"hard": {name: "1"}}});
        let gold = |count: i32| json!({"deviceClassName": "gold", "count": count});
        for (requests, devices) in [
            (json!([]), 0),
            (json!([{"exactly": gold(1)}, {"exactly": gold(2)}]), 3),
            (json!([{"firstAvailable": [gold(1), gold(2)]}]), 2),
            (json!([{"exactly": {"deviceClassName": "gold", "allocationMode": "All"}}]), 32),
        ] {
            let claim = json!({"spec": {"devices": {"requests": requests}}});
            assert_eq!(sum(&quota, &claims, [&claim], NOW)[name], number(devices), "{requests}");
        }
    }

    #[test]
    fn a_claim_is_in_the_scope_of_each_attributes_class_that_it_names() {
        let claims = GroupResource::new("", "persistentvolumeclaims");
        for (status, operator, matches) in [
            (json!({"currentVolumeAttributesClassName": "gold"}), "In", true),
            (json!({"currentVolumeAttributesClassName": "gold"}), "NotIn", false),
            (json!({"modifyVolumeStatus": {"targetVolumeAttributesClassName": "gold"}}), "In", true),
            (json!({}), "DoesNotExist", true),
        ] {
            let claim = json!({"status": status});
            assert_eq!(holds("VolumeAttributesClass", operator, &[json!("gold")], &claims, &claim), matches, "{claim}");
        }
    }

    #[test]
    fn a_claim_is_charged_whole_bytes_of_the_class_in_its_annotation() {
        let claim = json!({"metadata": {"annotations": {"volume.beta.kubernetes.io/storage-class": "gold"}},
            "spec": {"storageClassName": "tin", "resources": {"requests": {"storage": "1500m"}}}});
        assert_eq!(of_claim(&claim)["gold.storageclass.storage.k8s.io/requests.storage"], number(2));
    }

    #[test]
    fn a_resizing_pod_is_charged_what_it_holds() {
        let containers = |cpu: &str| json!([{"name": "c", "resources": {"requests": {"cpu": cpu}}}]);
        for (desired, reason, charged) in [("1", "", 2), ("3", "Deferred", 3), ("3", "Infeasible", 2)] {
            let conditions = json!([{"type": "PodResizePending", "reason": reason}]);
            let status = json!({"containerStatuses": containers("2"), "conditions": conditions});
            let pod = json!({"spec": {"containers": containers(desired)}, "status": status});
            assert_eq!(usage(&GroupResource::new("", "pods"), &pod, NOW)["cpu"], number(charged), "{pod}");
        }
    }
}
