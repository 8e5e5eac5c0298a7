//! Where a pod may run: tolerations, node selectors, affinity and topology spread.

use std::collections::{HashMap, HashSet};

use serde_json::Value;
use xebec_api::name_rules;
use xebec_api::typed::enums::TaintEffect;

use super::cursor::{Cursor, text};
use super::formats;

checks!(toleration, node_selector_term, node_selector_values, match_label_keys, min_domains);

fn toleration(toleration: &Cursor<'_>) {
    let operator = toleration.text("operator");
    let value = toleration.text("value");
    let effect = toleration.text("effect");

    if !toleration.has("key") && operator != "Exists" {
        let why = "operator must be Exists when `key` is empty, which means \"match all values and all keys\"";
        toleration.at("operator").invalid_as(operator, why);
    }
    if toleration.has("tolerationSeconds") && !TaintEffect::NoExecute.is(effect) {
        toleration.at("effect").invalid_as(effect, "effect must be 'NoExecute' when `tolerationSeconds` is set");
    }

    match operator {
        _ if value.is_empty() => {}
        "" | "Equal" => toleration.at("operator").problems_of(value, |value| {
            Vec::from_iter(Some(name_rules::label_value(value).join(";")).filter(|problems| !problems.is_empty()))
        }),
        "Exists" => toleration.at("operator").invalid_as(value, "value must be empty when `operator` is 'Exists'"),
        _ => {}
    }
}

fn node_selector_term(term: &Cursor<'_>) {
    for requirement in term.each("matchExpressions") {
        formats::qualified_name(&requirement.at("key"));
        if !matches!(requirement.text("operator"), "Gt" | "Lt") {
            formats::label_requirement(&requirement);
        } else if requirement.list("values").len() != 1 {
            requirement.at("values").required("must be specified single value when `operator` is 'Lt' or 'Gt'");
        }
    }

    for requirement in term.each("matchFields") {
        if !matches!(requirement.text("operator"), "In" | "NotIn") {
            requirement.at("operator").invalid("not a valid selector operator");
        } else if requirement.list("values").len() != 1 {
            let why = "must be only one value when `operator` is 'In' or 'NotIn' for node field selector";
            requirement.at("values").required(why);
        }

        if requirement.text("key") == "metadata.name" {
            for name in requirement.each("values") {
                formats::dns_subdomain(&name);
            }
        } else {
            requirement.at("key").invalid("not a valid field selector key");
        }
    }
}

/// A preferred term may have values that no label can have; a required one may not.
fn node_selector_values(selector: &Cursor<'_>) {
    let requirements = selector.each("nodeSelectorTerms").flat_map(|term| term.each("matchExpressions"));
    for value in requirements.flat_map(|requirement| requirement.each("values")) {
        formats::label_value(&value);
    }
}

fn match_label_keys(term: &Cursor<'_>) {
    for keys in ["matchLabelKeys", "mismatchLabelKeys"].into_iter().filter_map(|name| term.get(name)) {
        if term.has("labelSelector") {
            for key in keys.items() {
                formats::qualified_name(&key);
            }
        } else {
            keys.forbidden("must not be specified when labelSelector is not set");
        }
    }

    let matched: HashMap<&str, usize> = term.texts("matchLabelKeys").into_iter().zip(0..).collect();
    if matched.is_empty() {
        return;
    }

    // In a Pod each key is in the selector once, since its creation merged it in.
    let labels = term.value["labelSelector"]["matchLabels"].as_object().into_iter().flat_map(|labels| labels.keys());
    let mut selected: HashSet<&str> = labels.map(String::as_str).collect();
    for key in term.list("labelSelector.matchExpressions").iter().map(|requirement| text(requirement, "key")) {
        if let (false, Some(index)) = (selected.insert(key), matched.get(key)) {
            term.with(&Value::Null, term.path.index(*index))
                .invalid_as(key, "exists in both matchLabelKeys and labelSelector");
        }
    }

    for index in term.texts("mismatchLabelKeys").into_iter().filter_map(|key| matched.get(key)) {
        term.at("matchLabelKeys").index(*index).invalid("exists in both matchLabelKeys and mismatchLabelKeys");
    }
}

fn min_domains(constraint: &Cursor<'_>) {
    let action = constraint.text("whenUnsatisfiable");
    if let Some(domains) = constraint.get("minDomains")
        && action != "DoNotSchedule"
    {
        domains.invalid(format!("can only use minDomains if whenUnsatisfiable=DoNotSchedule, not {action}"));
    }
}

pub(super) fn unique_constraints(spec: &Cursor<'_>) {
    let mut earlier = HashMap::new();
    for constraint in spec.each("topologySpreadConstraints") {
        let pair = format!("{{{}, {}}}", constraint.text("topologyKey"), constraint.text("whenUnsatisfiable"));
        if let Some(earlier) = earlier.insert(pair.clone(), constraint) {
            earlier.at("{topologyKey, whenUnsatisfiable}").duplicate(pair);
        }
    }
    let mut gates = HashSet::new();
    for gate in spec.each("schedulingGates").filter(|gate| !gates.insert(gate.text("name"))) {
        gate.duplicate(gate.text("name"));
    }
}
