//! ResourceQuota: what a write uses is charged to the namespace's quotas (apiserver
//! `pkg/admission/plugin/resourcequota/controller.go`).
//!
//! The charge is part of the write: the server stores the charged quotas in the transaction of the object, each at the
//! version it was read at. Two writes therefore never share what is left, whichever API servers they go through, and a
//! write that fails charges nothing.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use xebec_api::pod_resources::{Amounts, add, amounts};
use xebec_api::quota::{count_name, in_scope};
use xebec_api::{Accounting, Features, GroupResource, Quantity, Status, meta};

use super::{Operation, Request};

/// Names that, once limited, every container has to state.
const STATED: [&str; 6] = ["cpu", "memory", "requests.cpu", "requests.memory", "limits.cpu", "limits.memory"];

/// Whether this request may use more of a quota than before, so that the quotas of its namespace have to be read.
pub fn is_charged(request: &Request<'_>) -> bool {
    if request.namespace.is_empty() || request.is("", "namespaces") || request.is("", "events") {
        return false;
    }
    match (request.operation, request.subresource) {
        (Operation::Create, "") => !request.is("events.k8s.io", "events"),
        (Operation::Update, "") => request.is("", "services") || request.is("", "persistentvolumeclaims"),
        (Operation::Update, "resize") => request.is("", "pods"),
        _ => false,
    }
}

/// Whether an update gives a pod a deadline. That moves it into the `Terminating` scope, whose quotas are then charged.
pub fn changes_scope(request: &Request<'_>, object: &Value) -> bool {
    let has_deadline = |pod: &Value| meta::i64_at(pod, &["spec", "activeDeadlineSeconds"]).is_some();
    request.is("", "pods")
        && request.subresource.is_empty()
        && request.old.is_some_and(|old| has_deadline(old) != has_deadline(object))
}

/// Whether a quota has, or will have as soon as it is counted, a limit for objects of a resource.
pub fn may_limit(quota: &Value, resource: &GroupResource) -> bool {
    let limits = |name: &String| Accounting::may_limit(name, resource);
    let limits_it = |part: &&str| amounts(meta::get(quota, &[part, "hard"])).keys().any(limits);
    ["spec", "status"].iter().any(limits_it)
}

/// The controller counts the implicit names of devices in every release. A status keeps that count only while it is enforced.
pub(crate) fn drop_unenforced_usage(quota: &mut Value, features: Features) {
    if !features.is_on("DRAExtendedResource")
        && let Some(used) = meta::get_mut(quota, &["status", "used"]).and_then(Value::as_object_mut)
    {
        used.retain(|name, _| !Accounting::is_implicit(name));
    }
}

/// The quotas that a write changes, as they are to be stored with it.
///
/// # Errors
/// 403 where a quota has too little left, is not counted yet, or wants containers to say more.
pub fn charged_quotas(
    accounting: &Accounting,
    request: &Request<'_>,
    object: &Value,
    quotas: &[Value],
) -> Result<Vec<Value>, Status> {
    let resource = request.resource;
    let limits = |name: &String| accounting.limits(name, resource);
    let matching: Vec<&Value> =
        quotas.iter().filter(|quota| hard(quota).keys().any(limits) && in_scope(quota, resource, object)).collect();

    for quota in &matching {
        let refuse = |why: String| Err(request.forbidden(why));
        let names: Vec<String> = hard(quota).into_keys().filter(limits).collect();
        let missing = unstated(resource, object, &names);
        if !missing.is_empty() {
            return refuse(format!("failed quota: {}: must specify {missing}", meta::name(quota)));
        }

        // An implicit name has no count from before the version was raised. That must not stop every pod until the next one.
        let known = used(quota);
        if names.iter().any(|name| !known.contains_key(name) && !Accounting::is_implicit(name)) {
            let names = names.join(",");
            return refuse(format!("status unknown for quota: {}, resources: {names}", meta::name(quota)));
        }
    }

    let whole = increase(accounting, request, object, None);
    let more = increase(accounting, request, object, request.old);
    if let Some((name, _)) = more.iter().find(|(_, amount)| amount.sign() < 0) {
        return Err(request.forbidden(format!("quota usage is negative for resource(s): {name}")));
    }

    let mut charged = Vec::new();
    for quota in matching {
        let was_counted = request.old.is_some_and(|old| in_scope(quota, resource, old));
        charged.extend(charge_one(request, quota, if was_counted { &more } else { &whole })?);
    }
    Ok(charged)
}

fn hard(quota: &Value) -> Amounts {
    amounts(meta::get(quota, &["status", "hard"]))
}

fn used(quota: &Value) -> Amounts {
    amounts(meta::get(quota, &["status", "used"]))
}

/// What `object` uses beyond what `old` does.
fn increase(accounting: &Accounting, request: &Request<'_>, object: &Value, old: Option<&Value>) -> Amounts {
    let mut more = accounting.usage(request.resource, object, request.ctx.now);
    let before = old.map(|old| accounting.usage(request.resource, old, request.ctx.now)).unwrap_or_default();
    for (name, amount) in &mut more {
        if let Some(before) = before.get(name) {
            *amount = (*amount - *before).max(Quantity::default());
        }
    }
    more.retain(|_, amount| !amount.is_zero());
    more
}

fn charge_one(request: &Request<'_>, quota: &Value, more: &Amounts) -> Result<Option<Value>, Status> {
    let hard = hard(quota);
    let mut now_used = used(quota);
    let mut more = more.clone();
    more.retain(|name, _| hard.contains_key(name));
    if more.is_empty() {
        return Ok(None);
    }

    let before = now_used.clone();
    add(&mut now_used, &more);
    let exceeded: Vec<&String> = more.keys().filter(|name| now_used[*name] > hard[*name]).collect();
    if !exceeded.is_empty() {
        let show = |amounts: &Amounts| {
            let shown = exceeded.iter().filter_map(|name| Some(format!("{name}={}", amounts.get(*name)?)));
            shown.collect::<Vec<_>>().join(",")
        };
        return Err(request.forbidden(format!(
            "exceeded quota: {}, requested: {}, used: {}, limited: {}",
            meta::name(quota),
            show(&more),
            show(&before),
            show(&hard)
        )));
    }

    let mut quota = quota.clone();
    let list = now_used.into_iter().map(|(name, amount)| (name, amount.to_string().into())).collect();
    meta::set(&mut quota, &["status", "used"], Value::Object(list));
    Ok(Some(quota))
}

/// What containers leave open of what a quota limits: `limits.cpu for: a,b; requests.cpu for: b`.
fn unstated(resource: &GroupResource, pod: &Value, names: &[String]) -> String {
    let is_pod_level = |list: &str| !amounts(meta::get(pod, &["spec", "resources", list])).is_empty();
    if count_name(resource) != "count/pods" || is_pod_level("requests") || is_pod_level("limits") {
        return String::new();
    }

    let mut missing: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for name in STATED.into_iter().filter(|stated| names.iter().any(|name| name == stated)) {
        let (list, of) = name.split_once('.').unwrap_or(("requests", name));
        let states = |place: &Value| meta::get(place, &["resources", list, of]).is_some();
        for container in ["containers", "initContainers"].iter().flat_map(|list| meta::list_at(pod, &["spec", list])) {
            if !states(container) {
                missing.entry(name).or_default().insert(meta::str_at(container, &["name"]));
            }
        }
    }

    let list = missing
        .into_iter()
        .map(|(name, containers)| format!("{name} for: {}", containers.into_iter().collect::<Vec<_>>().join(",")));
    list.collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::{User, test_context};
    use serde_json::json;

    fn quota(hard: Value, used: Value) -> Value {
        json!({"metadata": {"name": "q"}, "status": {"hard": hard, "used": used}})
    }

    /// The used amounts of the charged quotas, or the rejection.
    fn run(resource: &str, object: &Value, old: Option<&Value>, quotas: &[Value]) -> Result<Vec<Value>, String> {
        let (ctx, resource) = (test_context(User::default()), GroupResource::new("", resource));
        let request = Request {
            operation: if old.is_some() { Operation::Update } else { Operation::Create },
            resource: &resource,
            subresource: "",
            namespace: "ns",
            name: "o",
            old,
            ctx: &ctx,
        };
        assert!(is_charged(&request) || changes_scope(&request, object));
        let charged =
            charged_quotas(&Accounting::default(), &request, object, quotas).map_err(|status| status.message)?;
        Ok(charged.into_iter().map(|quota| quota["status"]["used"].clone()).collect())
    }

    #[test]
    fn what_is_used_is_charged_until_nothing_is_left() {
        let pod = json!({"spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": "600m"}}}]}});
        let small = quota(json!({"pods": "5", "cpu": "1"}), json!({"pods": "1", "cpu": "0"}));
        let charged = run("pods", &pod, None, &[small.clone(), quota(json!({"secrets": "1"}), json!({}))]);
        assert_eq!(charged, Ok(vec![json!({"pods": "2", "cpu": "600m"})]));
        let full = quota(json!({"pods": "5", "cpu": "1"}), json!({"pods": "2", "cpu": "600m"}));
        let refusal = "pods \"o\" is forbidden: exceeded quota: q, requested: cpu=600m, used: cpu=600m, limited: cpu=1";
        assert_eq!(run("pods", &pod, None, &[full]), Err(refusal.into()));
        let silent = json!({"spec": {"containers": [{"name": "a"}, {"name": "b"}]}});
        let refusal = "pods \"o\" is forbidden: failed quota: q: must specify cpu for: a,b";
        assert_eq!(run("pods", &silent, None, &[small]), Err(refusal.into()));
    }

    #[test]
    fn only_quotas_with_a_limit_for_the_resource_matter() {
        let matters = |quota: Value, resource: &str| may_limit(&quota, &GroupResource::new("", resource));
        assert!(matters(quota(json!({"secrets": "1"}), json!({})), "secrets"));
        assert!(matters(json!({"spec": {"hard": {"count/secrets": "1"}}}), "secrets"));
        assert!(matters(json!({"spec": {"hard": {"requests.cpu": "1"}}}), "pods"));
        assert!(!matters(quota(json!({"secrets": "1"}), json!({})), "configmaps"));
    }

    #[test]
    fn a_quota_that_is_not_counted_yet_lets_nothing_in() {
        let refusal = "secrets \"o\" is forbidden: status unknown for quota: q, resources: secrets";
        assert_eq!(run("secrets", &json!({}), None, &[quota(json!({"secrets": "1"}), json!({}))]), Err(refusal.into()));
        assert_eq!(run("secrets", &json!({}), None, &[json!({"spec": {"hard": {"secrets": "1"}}})]), Ok(Vec::new()));
    }

    #[test]
    fn updates_are_charged_for_what_they_add() {
        let claim = |size: &str| json!({"spec": {"resources": {"requests": {"storage": size}}}});
        let quota = quota(json!({"requests.storage": "3Gi"}), json!({"requests.storage": "1Gi"}));
        let update =
            |size: &str| run("persistentvolumeclaims", &claim(size), Some(&claim("1Gi")), std::slice::from_ref(&quota));
        assert_eq!(update("3Gi"), Ok(vec![json!({"requests.storage": "3Gi"})]));
        assert_eq!(update("512Mi"), Ok(Vec::new()));
        assert!(update("4Gi").is_err());
    }

    #[test]
    fn an_object_that_enters_a_scope_is_charged_in_full() {
        let pod = json!({"spec": {"activeDeadlineSeconds": 5}});
        for (scope, charged) in [("Terminating", vec![json!({"pods": "1"})]), ("BestEffort", Vec::new())] {
            let mut quota = quota(json!({"pods": "1"}), json!({"pods": "0"}));
            quota["spec"] = json!({"scopes": [scope]});
            assert_eq!(run("pods", &pod, Some(&json!({})), &[quota]), Ok(charged), "{scope}");
        }
    }

    #[test]
    fn containers_state_nothing_beside_pod_level_resources() {
        let pod = json!({"spec": {"resources": {"requests": {"memory": "1"}}, "containers": [{"name": "c"}]}});
        assert_eq!(run("pods", &pod, None, &[quota(json!({"cpu": "1"}), json!({"cpu": "0"}))]), Ok(Vec::new()));
    }

    #[test]
    fn an_implicit_name_is_counted_only_while_it_is_enforced() {
        use xebec_api::Release;

        let used = json!({"pods": "1", "requests.deviceclass.resource.kubernetes.io/gpu": "1"});
        for (release, kept) in [(Release::OLDEST, json!({"pods": "1"})), (Release::NEWEST, used.clone())] {
            let mut counted = quota(used.clone(), used.clone());
            drop_unenforced_usage(&mut counted, Features::of(release));
            assert_eq!(counted["status"]["used"], kept);
        }
    }
}
