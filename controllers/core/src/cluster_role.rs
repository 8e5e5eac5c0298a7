//! ClusterRole aggregation: a role with an `aggregationRule` gets the rules of the roles that its selectors match.
//!
//! The rules are replaced, not merged, so that a permission goes when its source does. For the same reason a role never
//! selects itself. The order is fixed (selector, then role name), so that the cache's order causes no write.

use std::sync::Arc;

use k8s_openapi::api::rbac::v1::ClusterRole;
use serde_json::json;

use crate::{action::Action, meta};
use xebec_api::typed::selector;

/// Gives an aggregated role the rules of every role its selectors select, each once, ordered by selector, then name.
#[must_use]
pub fn reconcile(role: &ClusterRole, all: &[Arc<ClusterRole>]) -> Vec<Action> {
    let Some(aggregation) = &role.aggregation_rule else { return Vec::new() };
    let mut parts: Vec<(usize, &ClusterRole)> = Vec::new();
    for part in all.iter().filter(|part| meta::name(&***part) != meta::name(role)) {
        let mut selectors = aggregation.cluster_role_selectors.iter().flatten();
        if let Some(position) = selectors.position(|wanted| selector::matches(wanted, part.metadata.labels.as_ref())) {
            parts.push((position, part.as_ref()));
        }
    }
    parts.sort_by_key(|&(position, part)| (position, meta::name(part)));

    let mut rules = Vec::new();
    for rule in parts.iter().flat_map(|(_, part)| part.rules.iter().flatten()) {
        if !rules.contains(rule) {
            rules.push(rule.clone());
        }
    }
    if role.rules.clone().unwrap_or_default() == rules {
        return Vec::new();
    }
    vec![Action::patch(role, json!({ "rules": rules }))]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn role(value: serde_json::Value) -> Arc<ClusterRole> {
        Arc::new(serde_json::from_value(value).unwrap())
    }

    #[test]
    fn rules_are_collected_once_by_label() {
        let rule = json!({ "verbs": ["get"], "apiGroups": [""], "resources": ["pods"] });
        let part = |name: &str, label: &str| {
            role(json!({ "metadata": { "name": name, "labels": { "to-view": label } }, "rules": [rule] }))
        };
        let whole = role(json!({
            "metadata": { "name": "view" },
            "aggregationRule": { "clusterRoleSelectors": [{ "matchLabels": { "to-view": "true" } }] },
        }));
        let all = [part("a", "true"), part("b", "true"), part("c", "false"), whole.clone()];
        let actions = reconcile(&whole, &all);
        let [Action::Patch { body, .. }] = &actions[..] else { panic!("{actions:?}") };
        assert_eq!(body["rules"], json!([rule]));
    }

    #[test]
    fn rules_follow_the_order_of_the_selectors() {
        let part = |name: &str| {
            role(json!({ "metadata": { "name": name, "labels": { "is": name } }, "rules": [{ "verbs": [name] }] }))
        };
        let selectors = ["b", "a"].map(|name| json!({ "matchLabels": { "is": name } }));
        let whole = role(json!({ "aggregationRule": { "clusterRoleSelectors": selectors } }));

        let actions = reconcile(&whole, &["a", "b"].map(part));
        assert_eq!(crate::testing::written(&actions)["rules"], json!([{ "verbs": ["b"] }, { "verbs": ["a"] }]));
    }
}
