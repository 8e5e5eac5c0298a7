//! ResourceQuotas and LimitRanges.

use std::collections::BTreeSet;

use xebec_api::{Quantity, name_rules};

use super::cursor::{Cursor, quantity, text};
use super::resources;

checks!(quota_spec, quota_status, limit_type, limit_range_item);

/// Scopes that a pod is in or not; the others select by a name.
const FLAG_SCOPES: [&str; 5] =
    ["Terminating", "NotTerminating", "BestEffort", "NotBestEffort", "CrossNamespacePodAffinity"];
const CONTRARY_SCOPES: [[&str; 2]; 2] = [["BestEffort", "NotBestEffort"], ["Terminating", "NotTerminating"]];
const POD_COMPUTE: [&str; 6] = ["cpu", "memory", "limits.cpu", "limits.memory", "requests.cpu", "requests.memory"];

fn quota_amounts(amounts: &Cursor<'_>) {
    for (name, amount) in amounts.entries() {
        resources::resource_name(&amount, name);
        if !name.contains('/') && !resources::is_standard_for_quota(name) {
            amount.invalid_as(name, "must be a standard resource for quota");
        }
        resources::amount(&amount, name);
    }
}

fn quota_status(status: &Cursor<'_>) {
    for name in ["hard", "used"] {
        quota_amounts(&status.at(name));
    }
}

fn applies_to(scope: &str, resource: &str) -> bool {
    match scope {
        "BestEffort" => resource == "pods",
        "VolumeAttributesClass" => matches!(resource, "persistentvolumeclaims" | "requests.storage"),
        _ => !is_scope(scope) || resource == "pods" || POD_COMPUTE.contains(&resource),
    }
}

fn is_scope(scope: &str) -> bool {
    FLAG_SCOPES.contains(&scope) || matches!(scope, "PriorityClass" | "VolumeAttributesClass")
}

fn quota_spec(spec: &Cursor<'_>) {
    let hard = spec.at("hard");
    quota_amounts(&hard);

    let standard: Vec<&str> =
        hard.entries().map(|(name, _)| name).filter(|n| resources::is_standard_for_quota(n)).collect();
    let scopes = spec.at("scopes");
    let selector = spec.aliased("scopeSelector", "scopeSelector.matchExpressions");
    let plain: BTreeSet<&str> = spec.texts("scopes").into_iter().collect();
    let selected: BTreeSet<&str> = selector.list("matchExpressions").iter().map(|one| text(one, "scopeName")).collect();

    if !plain.iter().all(|scope| is_scope(scope)) {
        scopes.invalid("unsupported scope");
    }
    for (names, place) in [(plain, &scopes), (selected, &selector)] {
        if names.iter().filter(|s| is_scope(s)).any(|scope| standard.iter().any(|name| !applies_to(scope, name))) {
            place.invalid("unsupported scope applied to resource");
        }
        if CONTRARY_SCOPES.iter().any(|pair| pair.iter().all(|scope| names.contains(scope))) {
            place.invalid("conflicting scopes");
        }
    }

    for requirement in selector.list("matchExpressions") {
        scope_requirement(&selector.with(requirement, selector.path.clone()));
    }
}

fn scope_requirement(requirement: &Cursor<'_>) {
    let scope = requirement.at("scopeName");
    let operator = requirement.at("operator");
    let values = requirement.at("values");

    if !is_scope(scope.str()) {
        scope.invalid("unsupported scope");
    }
    if FLAG_SCOPES.contains(&scope.str()) && operator.str() != "Exists" {
        operator.invalid(
            "must be 'Exists' when scope is any of ResourceQuotaScopeTerminating, ResourceQuotaScopeNotTerminating, \
             ResourceQuotaScopeBestEffort, ResourceQuotaScopeNotBestEffort or ResourceQuotaScopeCrossNamespacePodAffinity",
        );
    }

    match (operator.str(), values.value.is_null()) {
        ("In" | "NotIn", true) => {
            values.required("must be at least one value when `operator` is 'In' or 'NotIn' for scope selector");
        }
        ("Exists" | "DoesNotExist", false) => {
            values.invalid("must be no value when `operator` is 'Exist' or 'DoesNotExist' for scope selector");
        }
        ("In" | "NotIn" | "Exists" | "DoesNotExist", _) => {}
        _ => operator.invalid("not a valid selector operator"),
    }
}

fn limit_type(kind: &Cursor<'_>) {
    let is_known = kind.str().contains('/') || matches!(kind.str(), "Pod" | "Container" | "PersistentVolumeClaim");
    if kind.passes(|kind| kind.problems(name_rules::qualified_name(kind.str()))) && !is_known {
        kind.invalid("must be a standard limit type or fully qualified");
    }
}

fn limit_range_item(item: &Cursor<'_>) {
    let kind = item.text("type");
    let mut names = BTreeSet::new();
    for field in ["max", "min", "default", "defaultRequest", "maxLimitRequestRatio"] {
        let Some(amounts) = item.get(field) else { continue };
        if kind == "Pod" && field.starts_with("default") {
            amounts.forbidden("may not be specified when `type` is 'Pod'");
            continue;
        }

        for (name, amount) in amounts.entries() {
            let rule = if matches!(kind, "Pod" | "Container") {
                resources::container_resource
            } else {
                resources::resource_name
            };
            rule(&amount, name);
            names.insert(name);
        }
    }

    if kind == "PersistentVolumeClaim" && !item.has("min.storage") && !item.has("max.storage") {
        item.at("limits").required("either minimum or maximum storage value is required, but neither was provided");
    }
    for name in names {
        ordered_bounds(item, name);
    }
}

/// For one resource: min <= default request <= default limit <= max.
fn ordered_bounds(item: &Cursor<'_>, name: &str) {
    let has_defaults = item.text("type") != "Pod";
    let amount = |field: &str| {
        if has_defaults || !field.starts_with("default") { quantity(&item.value[field][name]) } else { None }
    };
    let report =
        |field: &str, shown: Quantity, why: String| item.at(field).key(name).invalid_as(shown.to_string(), why);

    // The lower and the upper bound with their words, the field that is reported, and the value that is shown.
    for (low, low_words, high, high_words, field, shown) in [
        ("min", "min", "max", "max", "min", "min"),
        ("min", "min", "defaultRequest", "default request", "defaultRequest", "defaultRequest"),
        ("defaultRequest", "default request", "max", "max", "defaultRequest", "defaultRequest"),
        ("defaultRequest", "default request", "default", "default limit", "defaultRequest", "defaultRequest"),
        ("min", "min", "default", "default", "default", "min"),
        ("default", "default", "max", "max", "default", "max"),
    ] {
        if let (Some(low), Some(high), Some(shown)) = (amount(low), amount(high), amount(shown))
            && low > high
        {
            report(field, shown, format!("{low_words} value {low} is greater than {high_words} value {high}"));
        }
    }

    if let Some(ratio) = amount("maxLimitRequestRatio") {
        if ratio.as_f64() < 1.0 {
            report("maxLimitRequestRatio", ratio, format!("ratio {ratio} is less than 1"));
        }
        let widest = amount("max").zip(amount("min")).map(|(max, min)| max.as_f64() / min.as_f64());
        if let Some(widest) = widest.filter(|widest| ratio.as_f64() > *widest) {
            report("maxLimitRequestRatio", ratio, format!("ratio {ratio} is greater than max/min = {widest:.6}"));
        }
    }

    if let (Some(limit), Some(request)) = (amount("default"), amount("defaultRequest"))
        && limit != request
        && !resources::may_overcommit(name)
    {
        report(
            "defaultRequest",
            request,
            format!("default value {limit} must equal to defaultRequest value {request} in {name}"),
        );
    }
}
