//! LimitRanger: a namespace's defaults and bounds for containers, pods and claims (kubernetes
//! `plugin/pkg/admission/limitranger`).

use serde_json::Value;
use xebec_api::pod_resources::{Amounts, amounts, of_pod};
use xebec_api::{Quantity, Status, meta};

use super::{Operation, Request, Snapshot};

/// Says what came from a LimitRange.
const ANNOTATION: &str = "kubernetes.io/limit-ranger";

fn items(snapshot: &dyn Snapshot, request: &Request<'_>) -> Vec<Value> {
    let ranges = snapshot.list("", "limitranges", request.namespace);
    ranges.iter().flat_map(|range| meta::list_at(range, &["spec", "limits"]).to_vec()).collect()
}

pub(super) fn default_limits(snapshot: &dyn Snapshot, request: &Request<'_>, pod: &mut Value) {
    if !request.creates("", "pods") {
        return;
    }

    let items = items(snapshot, request);
    let mut notes = Vec::new();
    for (list, what) in [("containers", "container"), ("initContainers", "init container")] {
        let containers = meta::get_mut(pod, &["spec", list]).and_then(Value::as_array_mut);
        for container in containers.into_iter().flatten() {
            for (source, target) in [("defaultRequest", "requests"), ("default", "limits")] {
                let mut set = Vec::new();
                for item in items.iter().filter(|item| meta::str_at(item, &["type"]) == "Container") {
                    for (name, quantity) in item.get(source).and_then(Value::as_object).into_iter().flatten() {
                        if meta::get(container, &["resources", target, name]).is_none() {
                            meta::set(container, &["resources", target, name], quantity.clone());
                            set.push(name.clone());
                        }
                    }
                }

                if !set.is_empty() {
                    set.sort();
                    let names = set.join(", ");
                    let container = meta::str_at(container, &["name"]);
                    notes.push(format!("{names} {} for {what} {container}", target.trim_end_matches('s')));
                }
            }
        }
    }

    if !notes.is_empty() {
        meta::set_annotation(pod, ANNOTATION, &format!("LimitRanger plugin set: {}", notes.join("; ")));
    }
}

pub(super) fn check_limits(snapshot: &dyn Snapshot, request: &Request<'_>, object: &Value) -> Result<(), Status> {
    let writes = matches!(request.operation, Operation::Create | Operation::Update);
    let resizes = request.operation == Operation::Update && request.subresource == "resize";
    let problems: Vec<String> = if request.creates("", "pods") || request.is("", "pods") && resizes {
        items(snapshot, request).iter().flat_map(|item| of_pods(item, object)).collect()
    } else if writes && request.subresource.is_empty() && request.is("", "persistentvolumeclaims") {
        items(snapshot, request).iter().flat_map(|item| of_claims(item, object)).collect()
    } else {
        return Ok(());
    };

    match problems.as_slice() {
        [] => Ok(()),
        [one] => Err(request.forbidden(one)),
        many => Err(request.forbidden(format!("[{}]", many.join(", ")))),
    }
}

fn of_pods(item: &Value, pod: &Value) -> Vec<String> {
    match meta::str_at(item, &["type"]) {
        "Container" => {
            let containers =
                ["containers", "initContainers"].iter().flat_map(|list| meta::list_at(pod, &["spec", list]));
            let own = |container: &Value, list: &str| amounts(meta::get(container, &["resources", list]));
            containers
                .flat_map(|container| violations(item, &own(container, "requests"), &own(container, "limits")))
                .collect()
        }
        "Pod" => violations(item, &of_pod(pod, "requests"), &of_pod(pod, "limits")),
        _ => Vec::new(),
    }
}

fn of_claims(item: &Value, claim: &Value) -> Vec<String> {
    if meta::str_at(item, &["type"]) != "PersistentVolumeClaim" {
        return Vec::new();
    }
    let requests = amounts(meta::get(claim, &["spec", "resources", "requests"]));
    let bounds = Bounds { item, requests: &requests, limits: &Amounts::new() };
    // Claims have no limits: the request is held against both bounds.
    bounds.check("min", "minimum", false).chain(bounds.check("max", "maximum", false)).collect()
}

fn violations(item: &Value, requests: &Amounts, limits: &Amounts) -> Vec<String> {
    let bounds = Bounds { item, requests, limits };
    let ratios = amounts(item.get("maxLimitRequestRatio"));
    let ratios = ratios.iter().filter_map(|(name, most)| bounds.ratio(name, *most));
    bounds.check("min", "minimum", false).chain(bounds.check("max", "maximum", true)).chain(ratios).collect()
}

/// An item of a LimitRange, and what is held against it.
struct Bounds<'a> {
    item: &'a Value,
    requests: &'a Amounts,
    limits: &'a Amounts,
}

impl Bounds<'_> {
    /// Breaches of one bound. Requests have to be there, or limits where `by_limit`; the other is checked if it is.
    fn check<'a>(&'a self, bound: &'a str, word: &'a str, by_limit: bool) -> impl Iterator<Item = String> + 'a {
        let kind = meta::str_at(self.item, &["type"]);
        amounts(self.item.get(bound)).into_iter().filter_map(move |(name, enforced)| {
            let breaks = |amount: &Quantity| if bound == "min" { *amount < enforced } else { *amount > enforced };
            let request = (self.requests.get(&name), "request");
            let limit = (self.limits.get(&name), "limit");
            let (first, second) = if by_limit { (limit, request) } else { (request, limit) };

            let rule = format!("{word} {name} usage per {kind} is {enforced}");
            let Some(amount) = first.0 else {
                let which = if by_limit { "limit" } else { "request" };
                return Some(format!("{rule}.  No {which} is specified"));
            };

            let broken = [(Some(amount), first.1), second];
            let broken = broken.into_iter().find_map(|(amount, which)| Some((amount.filter(|a| breaks(a))?, which)));
            broken.map(|(amount, which)| format!("{rule}, but {which} is {amount}"))
        })
    }

    fn ratio(&self, name: &str, most: Quantity) -> Option<String> {
        let rule = format!("{name} max limit to request ratio per {} is {most}", meta::str_at(self.item, &["type"]));
        let given = |amounts: &Amounts| amounts.get(name).copied().filter(|amount| !amount.is_zero());
        let Some(request) = given(self.requests) else {
            return Some(format!("{rule}, but no request is specified or request is 0"));
        };
        let Some(limit) = given(self.limits) else {
            return Some(format!("{rule}, but no limit is specified or limit is 0"));
        };
        let ratio = limit.as_f64() / request.as_f64();
        (ratio > most.as_f64()).then(|| format!("{rule}, but provided ratio is {ratio:.6}"))
    }
}

#[cfg(test)]
mod tests {
    use super::super::test_world::World;
    use super::*;
    use crate::context::{User, test_context};
    use serde_json::json;
    use xebec_api::GroupResource;

    /// The rejection of an object by a LimitRange with this item, and the object with its defaults.
    fn run(resource: &str, item: Value, mut object: Value) -> (String, Value) {
        let world = World::default().with("/limitranges/ns/l", json!({"spec": {"limits": [item]}}));
        let (ctx, resource) = (test_context(User::default()), GroupResource::new("", resource));
        let request = Request {
            operation: Operation::Create,
            resource: &resource,
            subresource: "",
            namespace: "ns",
            name: "p",
            old: None,
            ctx: &ctx,
        };
        default_limits(&world, &request, &mut object);
        let refusal = check_limits(&world, &request, &object).map_or_else(|status| status.message, |()| String::new());
        (refusal, object)
    }

    fn pod(resources: Value) -> Value {
        json!({"spec": {"containers": [{"name": "c", "resources": resources}]}})
    }

    #[test]
    fn containers_get_defaults_and_bounds() {
        let item = json!({"type": "Container", "max": {"cpu": "1"}, "default": {"cpu": "500m"}, "defaultRequest": {"cpu": "100m"}});
        let (refusal, admitted) = run("pods", item.clone(), pod(json!({})));
        assert_eq!(refusal, "");
        assert_eq!(
            admitted["spec"]["containers"][0]["resources"],
            json!({"limits": {"cpu": "500m"}, "requests": {"cpu": "100m"}})
        );
        assert_eq!(
            meta::annotation(&admitted, ANNOTATION),
            Some("LimitRanger plugin set: cpu request for container c; cpu limit for container c")
        );
        let (refusal, _) = run("pods", item, pod(json!({"limits": {"cpu": "2"}})));
        assert_eq!(refusal, "pods \"p\" is forbidden: maximum cpu usage per Container is 1, but limit is 2");
    }

    #[test]
    fn pods_and_claims_have_bounds_of_their_own() {
        let check = |resource: &str, item: Value, object: Value, expected: &str| {
            let (refusal, _) = run(resource, item, object);
            assert_eq!(refusal.split_once("forbidden: ").map_or("", |(_, why)| why), expected);
        };

        let two = json!({"spec": {"containers": [{"resources": {"requests": {"cpu": "1"}}}, {"resources": {"requests": {"cpu": "1"}}}]}});
        let least = json!({"type": "Pod", "min": {"cpu": "3"}});
        check("pods", least, two.clone(), "minimum cpu usage per Pod is 3, but request is 2");
        check(
            "pods",
            json!({"type": "Pod", "max": {"cpu": "3"}}),
            two,
            "maximum cpu usage per Pod is 3.  No limit is specified",
        );

        let ratio = json!({"type": "Container", "maxLimitRequestRatio": {"cpu": "2"}});
        check(
            "pods",
            ratio,
            pod(json!({"requests": {"cpu": "1"}, "limits": {"cpu": "3"}})),
            "cpu max limit to request ratio per Container is 2, but provided ratio is 3.000000",
        );

        let claim = json!({"spec": {"resources": {"requests": {"storage": "1Gi"}}}});
        let item = json!({"type": "PersistentVolumeClaim", "min": {"storage": "2Gi"}, "max": {"storage": "5Gi"}});
        check(
            "persistentvolumeclaims",
            item,
            claim,
            "minimum storage usage per PersistentVolumeClaim is 2Gi, but request is 1Gi",
        );
    }
}
