//! A pod's total requests and limits.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::typed::enums::{PodConditionType, QosClass, RestartPolicy};
use crate::{Quantity, meta};

/// Amounts by the name of a resource.
pub type Amounts = BTreeMap<String, Quantity>;

/// Parses a `ResourceList`, and skips values that are not quantities.
pub fn amounts(list: Option<&Value>) -> Amounts {
    let parse = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned).parse().ok();
    let pairs = list.and_then(Value::as_object).into_iter().flatten();
    pairs.filter_map(|(name, value)| Some((name.clone(), parse(value)?))).collect()
}

/// Adds every amount of `other`.
pub fn add(sum: &mut Amounts, other: &Amounts) {
    for (name, amount) in other {
        let before = sum.get(name).copied().unwrap_or_default();
        sum.insert(name.clone(), before + *amount);
    }
}

/// Raises each amount to at least that in `other`.
pub(crate) fn raise(most: &mut Amounts, other: &Amounts) {
    for (name, amount) in other {
        let entry = most.entry(name.clone()).or_insert(*amount);
        *entry = (*entry).max(*amount);
    }
}

/// Sum of `requests` or `limits` over a pod (component-helpers `resource/helpers.go`): containers run together, init
/// containers one after the other, alongside the sidecars. Pod-level resources replace the sum. The overhead is added
/// to all requests, and to the limits that are set.
pub fn of_pod(pod: &Value, list: &str) -> Amounts {
    total(pod, list, |container| amounts(meta::get(container, &["resources", list])))
}

/// Like [`of_pod`], during a resize: the largest of the desired, the allocated and the actuated total. An infeasible resize
/// leaves out the desired one. A node grants a resize as a whole, so what moves between two containers counts once.
pub(crate) fn held_by_pod(pod: &Value, list: &str) -> Amounts {
    let statuses: BTreeMap<&str, &Value> = ["containerStatuses", "initContainerStatuses"]
        .into_iter()
        .flat_map(|field| meta::list_at(pod, &["status", field]))
        .map(|status| (meta::str_at(status, &["name"]), status))
        .collect();
    let is_infeasible = meta::list_at(pod, &["status", "conditions"]).iter().any(|condition| {
        condition["type"] == PodConditionType::PodResizePending.as_str() && condition["reason"] == "Infeasible"
    });

    // Each container counts with the first of these lists that its status has, or else with its spec.
    let total_of = |paths: &[&[&str]]| {
        total(pod, list, |container| {
            let status = statuses.get(meta::str_at(container, &["name"])).copied();
            let reported = status.and_then(|status| paths.iter().find_map(|path| meta::get(status, path)));
            let desired = if is_infeasible { None } else { meta::get(container, &["resources", list]) };
            amounts(reported.or(desired))
        })
    };
    let actuated: &[&str] = &["resources", list];
    let allocated: &[&str] = &["allocatedResources"];

    let mut held = total_of(&[]);
    if list == "requests" {
        raise(&mut held, &total_of(&[allocated]));
        raise(&mut held, &total_of(&[actuated, allocated]));
    } else {
        raise(&mut held, &total_of(&[actuated]));
    }
    held
}

fn total(pod: &Value, list: &str, own: impl Fn(&Value) -> Amounts) -> Amounts {
    let mut sum = Amounts::new();
    for container in meta::list_at(pod, &["spec", "containers"]) {
        add(&mut sum, &own(container));
    }

    let mut sidecars = Amounts::new();
    let mut init_peak = Amounts::new();
    for container in meta::list_at(pod, &["spec", "initContainers"]) {
        let mut now = own(container);
        if RestartPolicy::Always.is(meta::str_at(container, &["restartPolicy"])) {
            add(&mut sum, &now);
            add(&mut sidecars, &now);
            continue;
        }

        // Only its own resources: for the others, the sum with all sidecars is at least as large.
        for (name, amount) in &mut now {
            *amount = *amount + sidecars.get(name).copied().unwrap_or_default();
        }
        raise(&mut init_peak, &now);
    }
    raise(&mut sum, &init_peak);

    sum.extend(amounts(meta::get(pod, &["spec", "resources", list])));
    let mut overhead = amounts(meta::get(pod, &["spec", "overhead"]));
    overhead.retain(|name, _| list == "requests" || sum.get(name).is_some_and(|limit| !limit.is_zero()));
    add(&mut sum, &overhead);
    sum
}

/// `Guaranteed`, `Burstable` or `BestEffort`, by cpu and memory (kubernetes `pkg/apis/core/v1/helper/qos`).
pub fn qos_class(pod: &Value) -> &'static str {
    // Pod-level resources replace those of the containers (KEP-2837).
    let is_pod_level = pod["spec"]["resources"].as_object().is_some_and(|resources| !resources.is_empty());
    let lists: [&[Value]; 2] = if is_pod_level {
        [std::slice::from_ref(&pod["spec"]), &[]]
    } else {
        [meta::list_at(pod, &["spec", "initContainers"]), meta::list_at(pod, &["spec", "containers"])]
    };

    let mut any = false;
    let mut guaranteed = true;
    for container in lists.into_iter().flatten() {
        let [requests, limits] = ["requests", "limits"].map(|list| {
            let mut amounts = amounts(meta::get(container, &["resources", list]));
            amounts.retain(|_, amount| amount.sign() > 0);
            amounts
        });
        for resource in ["cpu", "memory"] {
            let request = requests.get(resource);
            let limit = limits.get(resource);
            any |= request.is_some() || limit.is_some();
            guaranteed &= limit.is_some() && (request.is_none() || request == limit);
        }
    }

    match (any, guaranteed) {
        (false, _) => QosClass::BestEffort.as_str(),
        (true, true) => QosClass::Guaranteed.as_str(),
        (true, false) => QosClass::Burstable.as_str(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn cpu(text: &str) -> Value {
        json!({"requests": {"cpu": text}})
    }

    #[test]
    fn init_containers_count_where_they_need_more_than_the_rest() {
        let mut pod = json!({"spec": {
            "containers": [{"resources": cpu("100m")}, {"resources": cpu("200m")}],
            "initContainers": [
                {"resources": cpu("50m"), "restartPolicy": "Always"},
                {"resources": cpu("1")},
            ],
            "overhead": {"cpu": "10m", "memory": "1Mi"},
        }});
        let sum = |pod: &Value| of_pod(pod, "requests")["cpu"].to_string();
        assert_eq!(sum(&pod), "1060m");
        pod["spec"]["initContainers"][1]["resources"] = cpu("1m");
        assert_eq!(sum(&pod), "360m");
        pod["spec"]["resources"] = cpu("2");
        assert_eq!(sum(&pod), "2010m");
        assert!(of_pod(&pod, "limits").is_empty());
    }

    #[test]
    fn a_resize_between_containers_counts_once() {
        let containers = |x: &str, y: &str| {
            let both = |cpu: &str| json!({"requests": {"cpu": cpu}, "limits": {"cpu": cpu}});
            json!([{"name": "x", "resources": both(x)}, {"name": "y", "resources": both(y)}])
        };
        let status = json!({"containerStatuses": containers("900m", "100m")});

        for (desired, held) in [(containers("100m", "900m"), "1"), (containers("300m", "900m"), "1200m")] {
            let pod = json!({"spec": {"containers": desired}, "status": status});
            assert_eq!(held_by_pod(&pod, "requests")["cpu"].to_string(), held);
            assert_eq!(held_by_pod(&pod, "limits")["cpu"].to_string(), held);
        }
    }

    #[test]
    fn quality_of_service_follows_resources() {
        for (resources, class) in [
            (json!({}), "BestEffort"),
            (json!({"requests": {"cpu": "1"}}), "Burstable"),
            (json!({"limits": {"cpu": "1", "memory": "1Gi"}}), "Guaranteed"),
            (json!({"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "500m"}}), "Burstable"),
        ] {
            let pod = json!({"spec": {"containers": [{"resources": resources}]}});
            assert_eq!(qos_class(&pod), class, "{pod}");
        }
    }
}
