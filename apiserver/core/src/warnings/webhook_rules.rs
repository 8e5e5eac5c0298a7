//! Warnings about webhook rules for the reviews of authentication and authorization, which no webhook sees: a broken one would
//! otherwise lock everyone out.

use serde_json::Value;
use xebec_api::field::Path;
use xebec_api::{Features, GroupResource, meta};

use super::{Warnings, items};

const EXCLUDED: [(&str, &str); 6] = [
    ("authentication.k8s.io", "selfsubjectreviews"),
    ("authentication.k8s.io", "tokenreviews"),
    ("authorization.k8s.io", "localsubjectaccessreviews"),
    ("authorization.k8s.io", "selfsubjectaccessreviews"),
    ("authorization.k8s.io", "selfsubjectrulesreviews"),
    ("authorization.k8s.io", "subjectaccessreviews"),
];

/// The warnings about an object of `resource`, if that is a webhook configuration.
pub fn excluded_rule_warnings(resource: &GroupResource, object: &Value, features: Features) -> Vec<String> {
    if resource.group != "admissionregistration.k8s.io" || !features.is_on("ExcludeAdmissionWebhookVirtualResources") {
        return Vec::new();
    }

    let mut warnings = Warnings::default();
    for (webhook, path) in items(object, &Path::root(), "webhooks") {
        for (rule, path) in items(webhook, &path, "rules") {
            for (group, resource) in excluded_in(rule) {
                let warning = "is excluded from admission webhooks; this rule will have no effect";
                warnings.at(&path, format_args!("{resource}.{group} {warning}"));
            }
        }
    }
    warnings.0
}

/// Those that a rule names, in its order. A rule with a wildcard is meant for other resources too.
fn excluded_in(rule: &Value) -> Vec<(&'static str, &'static str)> {
    let position = |list: &str, name: &str| meta::list_at(rule, &[list]).iter().position(|item| *item == name);
    if position("apiGroups", "*").is_some() || position("resources", "*").is_some() {
        return Vec::new();
    }

    let mut named = Vec::new();
    for (group, resource) in EXCLUDED {
        if let Some(order) = position("apiGroups", group).zip(position("resources", resource)) {
            named.push((order, (group, resource)));
        }
    }
    named.sort_unstable();
    named.into_iter().map(|(_, excluded)| excluded).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use xebec_api::Release;

    fn warnings(release: Release, resources: &[&str]) -> Vec<String> {
        let rule = json!({"apiGroups": ["authentication.k8s.io"], "resources": resources});
        let resource = GroupResource::new("admissionregistration.k8s.io", "validatingwebhookconfigurations");
        excluded_rule_warnings(&resource, &json!({"webhooks": [{"rules": [{}, rule]}]}), Features::of(release))
    }

    #[test]
    fn a_rule_that_names_a_review_is_reported_once_from_its_release_on() {
        let expected = ["tokenreviews", "selfsubjectreviews"].map(|resource| {
            format!(
                "webhooks[0].rules[1]: {resource}.authentication.k8s.io is excluded from admission webhooks; this rule will have no effect"
            )
        });

        assert_eq!(warnings(Release::NEWEST, &["tokenreviews", "selfsubjectreviews", "tokenreviews"]), expected);
        assert!(warnings(Release::NEWEST, &["tokenreviews", "*"]).is_empty());
        assert!(warnings(Release::NEWEST, &["subjectaccessreviews"]).is_empty());
        assert!(warnings(Release::OLDEST, &["tokenreviews"]).is_empty());
    }
}
