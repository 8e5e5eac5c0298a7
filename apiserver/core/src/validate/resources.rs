//! Names and amounts of compute resources, in containers and pods.

use std::collections::{BTreeSet, HashSet};

use serde_json::{Value, json};
use xebec_api::field::Path;
use xebec_api::{Quantity, name_rules, pod_resources};

use super::cursor::{Cursor, quantity};
use super::formats::{self, NEGATIVE};

checks!(container_resource_name);

/// Resources that are counted in whole objects, by quotas and nodes.
const COUNTED: [&str; 9] = [
    "pods",
    "resourcequotas",
    "services",
    "replicationcontrollers",
    "secrets",
    "configmaps",
    "persistentvolumeclaims",
    "services.nodeports",
    "services.loadbalancers",
];
const COMPUTE: [&str; 3] = ["cpu", "memory", "ephemeral-storage"];

pub(super) fn is_huge_pages(name: &str) -> bool {
    name.starts_with("hugepages-")
}

/// Whether Kubernetes itself defines the resource, rather than a device plugin.
fn is_native(name: &str) -> bool {
    !name.contains('/') || name.contains("kubernetes.io/")
}

fn is_extended(name: &str) -> bool {
    !is_native(name)
        && !name.starts_with("requests.")
        && name_rules::qualified_name(&format!("requests.{name}")).is_empty()
}

pub(super) fn may_overcommit(name: &str) -> bool {
    is_native(name) && !is_huge_pages(name)
}

/// Whether a quota knows a name without a domain.
pub(super) fn is_standard_for_quota(name: &str) -> bool {
    let compute = name.strip_prefix("requests.").or(name.strip_prefix("limits.")).unwrap_or(name);
    COMPUTE.contains(&compute)
        || COUNTED.contains(&name)
        || name == "requests.storage"
        || is_huge_pages(name.strip_prefix("requests.").unwrap_or(name))
}

pub(super) fn resource_name(place: &Cursor<'_>, name: &str) {
    let is_qualified = place.passes(|place| place.problems_of(name, name_rules::qualified_name));
    if is_qualified && !name.contains('/') && name != "storage" && !is_standard_for_quota(name) {
        place.invalid_as(name, "must be a standard resource type or fully qualified");
    }
}

fn container_resource_name(name: &Cursor<'_>) {
    container_resource(name, name.str());
}

pub(super) fn container_resource(place: &Cursor<'_>, name: &str) {
    resource_name(place, name);
    if !name.contains('/') && !COMPUTE.contains(&name) && !is_huge_pages(name) {
        place.invalid_as(name, "must be a standard resource for containers");
    } else if !is_native(name) && !is_extended(name) {
        place.invalid_as(name, "doesn't follow extended resource name standard");
    }
}

fn pod_resource(place: &Cursor<'_>, name: &str) {
    if place.passes(|place| resource_name(place, name)) && !matches!(name, "cpu" | "memory") && !is_huge_pages(name) {
        place.with(&name.into(), place.path.clone()).unsupported(&["cpu", "hugepages-", "memory"]);
    }
}

/// An amount is not negative, and whole where objects or devices are counted.
pub(super) fn amount(amount: &Cursor<'_>, name: &str) {
    let Some(parsed) = quantity(amount.value) else { return };
    if parsed.sign() < 0 {
        amount.invalid(NEGATIVE);
    }
    if (COUNTED.contains(&name) || is_extended(name)) && !parsed.is_whole() {
        amount.invalid("must be an integer");
    }
}

pub(super) fn of_container(resources: &Cursor<'_>, claims: &BTreeSet<&str>) {
    requirements(resources, container_resource);
    claim_references(resources, claims);
}

/// A pod's overhead is validated as a container's limits, and reported below `path`.
pub(super) fn overhead(amounts: &Cursor<'_>, path: &Path) {
    requirements(&amounts.with(&json!({"limits": amounts.value}), path.clone()), container_resource);
}

fn requirements(resources: &Cursor<'_>, name_rule: fn(&Cursor<'_>, &str)) {
    let mut has_huge_pages = false;
    let mut has_cpu_or_memory = false;
    for (name, value) in ["limits", "requests"].into_iter().filter_map(|l| resources.get(l)).flat_map(|l| l.entries()) {
        name_rule(&value, name);
        amount(&value, name);
        has_cpu_or_memory |= matches!(name, "cpu" | "memory");
        if let Some(size) = name.strip_prefix("hugepages-") {
            has_huge_pages = true;
            let page_bytes = size.parse().map_or(0, Quantity::value);
            if page_bytes <= 0 || quantity(value.value).is_some_and(|bytes| bytes.value() % page_bytes != 0) {
                value.invalid(format!("{} is not positive integer multiple of {name}", value.str()));
            }
        }
    }

    for (name, request) in resources.value["requests"].as_object().into_iter().flatten() {
        let invalid = |why: String| resources.at("requests").invalid_as(request.clone(), why);
        match (quantity(request), quantity(&resources.value["limits"][name])) {
            (Some(request), Some(limit)) if request != limit && !may_overcommit(name) => {
                invalid(format!("must be equal to {name} limit of {limit}"));
            }
            (Some(request), Some(limit)) if request > limit => {
                invalid(format!("must be less than or equal to {name} limit of {limit}"));
            }
            (_, None) if !may_overcommit(name) => {
                resources.at("limits").required("Limit must be set for non overcommitable resources");
            }
            _ => {}
        }
    }

    if has_huge_pages && !has_cpu_or_memory {
        resources.forbidden("HugePages require cpu or memory");
    }
}

fn claim_references(resources: &Cursor<'_>, claims: &BTreeSet<&str>) {
    /// Names that an error lists.
    const LISTED_MAX: usize = 32;
    let mut seen = HashSet::new();
    for claim in resources.each("claims") {
        let name = claim.text("name");
        let request = claim.text("request");
        if name.is_empty() {
            claim.required("");
            continue;
        }

        let key = if request.is_empty() { name.to_owned() } else { format!("{name}/{request}") };
        if seen.contains(name) || !seen.insert(key.clone()) {
            claim.duplicate(key);
        }
        if let Some(request) = &claim.get("request") {
            formats::dns_label(request);
        }

        if !claims.contains(name) {
            let known = claims.iter().take(LISTED_MAX).copied().collect::<Vec<_>>().join(", ");
            let known = if claims.is_empty() { " which is empty".to_owned() } else { format!(": {known}") };
            let why = format!("must be one of the names in pod.spec.resourceClaims{known}");
            claim.with(&claim.value["name"], claim.path.clone()).not_found(why);
        }
    }
}

/// Pod-level resources (KEP-2837) cover those of the containers.
pub(super) fn pod_level(spec: &Cursor<'_>, claims: &BTreeSet<&str>) {
    let Some(resources) = spec.get("resources") else { return };
    if spec.text("os.name") == "windows" {
        return resources.forbidden("may not be set for a windows pod");
    }

    if let Some(claims) = resources.get("claims") {
        claims.forbidden("claims may not be set for Resources at pod-level");
    }
    requirements(&resources, pod_resource);
    claim_references(&resources, claims);

    let containers =
        json!({"spec": {"containers": spec.value["containers"], "initContainers": spec.value["initContainers"]}});
    for (name, sum) in pod_resources::of_pod(&containers, "requests") {
        let request = resources.at("requests").key(&name);
        if quantity(request.value).is_some_and(|request| request < sum) {
            request.invalid(format!("must be greater than or equal to aggregate container requests of {sum}"));
        }
    }

    for (index, container) in spec.list("containers").iter().enumerate() {
        for (name, limit) in container["resources"]["limits"].as_object().into_iter().flatten() {
            let of_pod = quantity(&resources.value["limits"][name]).filter(|of_pod| quantity(limit) > Some(*of_pod));
            if let Some(of_pod) = of_pod {
                let path = resources.path.child("containers").index(index).key(name).child("limits");
                resources.with(limit, path).invalid(format!("must be less than or equal to pod limits of {of_pod}"));
            }
        }
    }
}

/// The sign of an amount; 0 for anything else.
pub(super) fn sign(amount: &Value) -> i32 {
    quantity(amount).map_or(0, Quantity::sign)
}
