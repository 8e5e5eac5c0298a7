//! Label selectors and node selectors, evaluated with the operators of [`crate::selector`].

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{NodeSelectorRequirement, NodeSelectorTerm, PodSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

use crate::selector::Operator;

type Labels = BTreeMap<String, String>;

fn label<'a>(labels: Option<&'a Labels>, key: &str) -> Option<&'a str> {
    labels?.get(key).map(String::as_str)
}

/// An unknown operator matches nothing.
fn holds(operator: &str, values: Option<&[String]>, value: Option<&str>) -> bool {
    Operator::from_name(operator).is_some_and(|operator| operator.holds(values.unwrap_or_default(), value))
}

/// Whether `selector` has no requirement, and so matches every object.
pub fn is_empty(selector: &LabelSelector) -> bool {
    selector.match_labels.as_ref().is_none_or(BTreeMap::is_empty)
        && selector.match_expressions.as_ref().is_none_or(Vec::is_empty)
}

/// Whether `labels` satisfy `selector`.
pub fn matches(selector: &LabelSelector, labels: Option<&Labels>) -> bool {
    let mut expressions = selector.match_expressions.iter().flatten();
    selector.match_labels.as_ref().is_none_or(|wanted| contains(wanted, labels))
        && expressions.all(|each| holds(&each.operator, each.values.as_deref(), label(labels, &each.key)))
}

/// Whether `labels` contain every pair of an equality selector, such as a Service's.
pub fn contains(selector: &Labels, labels: Option<&Labels>) -> bool {
    selector.iter().all(|(key, wanted)| label(labels, key) == Some(wanted.as_str()))
}

/// Whether a node selector term matches a node. An empty term matches none (`nodeaffinity.NewNodeSelector`).
pub fn term_matches(term: &NodeSelectorTerm, node_name: &str, labels: Option<&Labels>) -> bool {
    let expressions = term.match_expressions.as_deref().unwrap_or_default();
    let fields = term.match_fields.as_deref().unwrap_or_default();
    let met = |each: &NodeSelectorRequirement, value| holds(&each.operator, each.values.as_deref(), value);
    !(expressions.is_empty() && fields.is_empty())
        && expressions.iter().all(|each| met(each, label(labels, &each.key)))
        && fields.iter().all(|each| met(each, (each.key == "metadata.name").then_some(node_name)))
}

/// Whether a node satisfies a pod's `nodeSelector` and required node affinity (`nodeaffinity.GetRequiredNodeAffinity`).
pub fn node_matches(pod: &PodSpec, node_name: &str, labels: Option<&Labels>) -> bool {
    let affinity = pod.affinity.as_ref().and_then(|affinity| affinity.node_affinity.as_ref());
    let required = affinity.and_then(|affinity| affinity.required_during_scheduling_ignored_during_execution.as_ref());
    pod.node_selector.as_ref().is_none_or(|wanted| contains(wanted, labels))
        && required.is_none_or(|required| {
            required.node_selector_terms.iter().any(|term| term_matches(term, node_name, labels))
        })
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelectorRequirement;

    use super::*;

    #[test]
    fn operators_follow_the_api() {
        let labels: Labels = [("app".to_owned(), "web".to_owned())].into();
        let select = |key: &str, operator: &str, values: &[&str]| LabelSelector {
            match_expressions: Some(vec![LabelSelectorRequirement {
                key: key.into(),
                operator: operator.into(),
                values: Some(values.iter().map(|v| (*v).to_owned()).collect()),
            }]),
            ..LabelSelector::default()
        };
        for (selector, want) in [
            (select("app", "In", &["web", "db"]), true),
            (select("app", "NotIn", &["web"]), false),
            (select("tier", "NotIn", &["web"]), true),
            (select("tier", "Exists", &[]), false),
            (select("tier", "DoesNotExist", &[]), true),
            (select("app", "Near", &["web"]), false),
        ] {
            assert_eq!(matches(&selector, Some(&labels)), want, "{selector:?}");
        }
        assert!(matches(&LabelSelector::default(), None));
    }

    fn term(operator: &str, values: &[&str]) -> NodeSelectorTerm {
        serde_json::from_value(serde_json::json!({
            "matchExpressions": [{"key": "k", "operator": operator, "values": values}],
        }))
        .unwrap()
    }

    #[test]
    fn every_operator_has_upstreams_meaning_for_present_and_absent_labels() {
        let labels: Labels = [("k".to_owned(), "5".to_owned())].into();
        let none = Labels::new();

        for (operator, values, present, absent) in [
            ("In", &["5", "6"][..], true, false),
            ("In", &["6"], false, false),
            ("NotIn", &["6"], true, true),
            ("NotIn", &["5"], false, true),
            ("Exists", &[], true, false),
            ("DoesNotExist", &[], false, true),
            ("Gt", &["4"], true, false),
            ("Gt", &["5"], false, false),
            ("Lt", &["6"], true, false),
            ("Lt", &["x"], false, false),
            ("Near", &["5"], false, false),
        ] {
            let term = term(operator, values);
            assert_eq!(
                (term_matches(&term, "n", Some(&labels)), term_matches(&term, "n", Some(&none))),
                (present, absent),
                "{operator} {values:?}"
            );
        }

        assert!(!term_matches(&NodeSelectorTerm::default(), "n", Some(&labels)), "an empty term accepts nothing");
    }
}
