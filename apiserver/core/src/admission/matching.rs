//! Which requests a webhook or admission policy applies to: rules, match policy and selectors.

use serde_json::Value;
use xebec_api::selector::LabelSelector;
use xebec_api::{GroupResource, GroupVersionResource, Status, meta};

use super::{Attributes, Operation, Snapshot, Target};

/// Whether no webhook sees the request. The configuration of admission is exempt, so that a broken one can always be
/// changed or deleted.
pub fn is_exempt(attributes: &Attributes<'_>) -> bool {
    attributes.request.resource.group == "admissionregistration.k8s.io"
}

/// Whether a rule (`RuleWithOperations`, or `NamedRuleWithOperations`) covers the request, seen as one for `resource`.
pub fn rule_matches(rule: &Value, attributes: &Attributes<'_>, resource: &GroupVersionResource) -> bool {
    let request = &attributes.request;
    let strings = |key: &'static str| meta::list_at(rule, &[key]).iter().filter_map(Value::as_str);
    let has = |key, wanted: &str| strings(key).any(|one| one == "*" || one == wanted);
    let covers = |pattern: &str| {
        let (name, subresource) = pattern.split_once('/').unwrap_or((pattern, ""));
        (name == "*" || name == resource.resource) && (subresource == "*" || subresource == request.subresource)
    };

    let is_namespaced = !request.namespace.is_empty() && !attributes.is_namespace();
    let in_scope = match meta::str_at(rule, &["scope"]) {
        "Namespaced" => is_namespaced,
        "Cluster" => !is_namespaced,
        _ => true,
    };

    in_scope
        && has("operations", request.operation.as_str())
        && has("apiGroups", &resource.group)
        && has("apiVersions", &resource.version)
        && strings("resources").any(covers)
        && (strings("resourceNames").next().is_none() || strings("resourceNames").any(|name| name == request.name))
}

/// The version in which rules match the request: its own, or, unless `match_policy` is `Exact`, the first of the
/// `equivalents` (other versions and groups of the same stored objects) that the first possible rule names.
pub fn match_rules<'t>(
    rules: &[Value],
    match_policy: &str,
    attributes: &Attributes<'t>,
    equivalents: &'t [Target],
) -> Option<&'t Target> {
    if rules.iter().any(|rule| rule_matches(rule, attributes, &attributes.target.resource)) {
        return Some(attributes.target);
    }
    let equivalents = if match_policy == "Exact" { &[] } else { equivalents };
    rules.iter().find_map(|rule| equivalents.iter().find(|other| rule_matches(rule, attributes, &other.resource)))
}

/// The `namespaceSelector` and `objectSelector` of a webhook, or of a policy's `matchResources`.
#[derive(Clone, Debug)]
pub struct Selectors {
    namespace: LabelSelector,
    object: LabelSelector,
}

impl Selectors {
    /// Reads both from their parent; an absent one selects everything.
    ///
    /// # Errors
    /// What is wrong with a selector.
    pub fn parse(parent: &Value) -> Result<Self, String> {
        let read = |key: &str| match parent.get(key).filter(|selector| !selector.is_null()) {
            Some(selector) => LabelSelector::from_object(selector).map_err(|error| format!("{key}: {error}")),
            None => Ok(LabelSelector::everything()),
        };
        Ok(Self { namespace: read("namespaceSelector")?, object: read("objectSelector")? })
    }

    /// Whether both select the request. `object` is `Null` for a delete.
    ///
    /// # Errors
    /// 404 if the namespace is needed and does not exist.
    pub fn matches(
        &self,
        snapshot: &dyn Snapshot,
        attributes: &Attributes<'_>,
        object: &Value,
    ) -> Result<bool, Status> {
        let request = &attributes.request;
        // The options of a CONNECT have no metadata, and so cannot match.
        let selected = |object: &Value| object.get("metadata").is_some() && self.object.matches_object(object);
        if !(self.object.is_empty() || selected(object) || request.old.is_some_and(selected)) {
            return Ok(false);
        }

        if self.namespace.is_empty() {
            return Ok(true);
        }
        if attributes.is_namespace() {
            let is_written = request.subresource.is_empty() && request.operation != Operation::Delete;
            let labelled = if is_written { object } else { request.old.unwrap_or(object) };
            return Ok(self.namespace.matches_object(labelled));
        }

        if request.namespace.is_empty() {
            return Ok(true);
        }
        let namespace = snapshot.get("", "namespaces", "", request.namespace);
        let missing = || Status::not_found(&GroupResource::new("", "namespaces"), request.namespace);
        Ok(self.namespace.matches_object(&*namespace.ok_or_else(missing)?))
    }
}

#[cfg(test)]
mod tests {
    use super::super::test_world::{World, with_attributes};
    use super::*;
    use serde_json::json;
    use xebec_api::GroupVersionKind;

    fn rule(resources: &str, more: Value) -> Value {
        let mut rule = json!({"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": [resources]});
        more.as_object().into_iter().flatten().for_each(|(key, value)| rule[key] = value.clone());
        rule
    }

    #[test]
    fn rules_name_operations_resources_subresources_and_scopes() {
        for (request, resources, more, expected) in [
            ("pods", "*", json!({}), true),
            ("pods/status", "*", json!({}), false),
            ("pods/status", "pods/*", json!({}), true),
            ("pods", "pods/*", json!({}), true),
            ("pods/status", "*/scale", json!({}), false),
            ("pods", "pods", json!({"operations": ["DELETE"]}), false),
            ("pods", "pods", json!({"apiGroups": ["apps"]}), false),
            ("pods", "pods", json!({"scope": "Cluster"}), false),
            ("namespaces", "*", json!({"scope": "Cluster"}), true),
            ("pods", "pods", json!({"resourceNames": ["other"]}), false),
        ] {
            let rule = rule(resources, more);
            let matches = with_attributes(Operation::Create, request, |a| rule_matches(&rule, a, &a.target.resource));
            assert_eq!(matches, expected, "{request}: {rule}");
        }
    }

    #[test]
    fn another_version_matches_unless_the_policy_is_exact() {
        let other = Target {
            resource: GroupVersionResource::new("events.k8s.io", "v1", "events"),
            kind: GroupVersionKind::new("events.k8s.io", "v1", "Event"),
        };
        let rules = [rule("events", json!({"apiGroups": ["events.k8s.io"]}))];
        for (policy, expected) in [("Equivalent", true), ("Exact", false)] {
            let matched = with_attributes(Operation::Create, "events", |attributes| {
                match_rules(&rules, policy, attributes, std::slice::from_ref(&other)).cloned()
            });
            assert_eq!(matched, expected.then(|| other.clone()), "{policy}");
        }
    }

    #[test]
    fn selectors_read_the_namespace_and_the_object() {
        let labelled = |value: &str| json!({"metadata": {"labels": {"k": value}}});
        let world = World::default().with("/namespaces//ns", labelled("namespace"));
        let matches = |key: &str, value: &str, request: &str| {
            let selectors = Selectors::parse(&json!({key: {"matchLabels": {"k": value}}})).expect("selectors");
            with_attributes(Operation::Create, request, |a| selectors.matches(&world, a, &labelled("object")))
        };
        assert_eq!(matches("namespaceSelector", "namespace", "pods"), Ok(true));
        assert_eq!(matches("namespaceSelector", "object", "pods"), Ok(false));
        assert_eq!(matches("namespaceSelector", "object", "namespaces"), Ok(true));
        assert_eq!(matches("objectSelector", "object", "pods"), Ok(true));
        assert_eq!(matches("objectSelector", "namespace", "pods"), Ok(false));
    }
}
