//! The audit policy: the first rule that matches a request decides what is recorded of it.

use crate::config_file::{self, ConfigError};
use crate::rbac::Attributes;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// How much of a request is recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub enum Level {
    /// Nothing.
    None,
    /// User, verb, resource and result, but no body.
    Metadata,
    /// The request's body too.
    Request,
    /// The response's body too.
    RequestResponse,
}

/// When an event is emitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Stage {
    /// After authentication, before anything else.
    RequestReceived,
    /// When the response headers of a long-running request are sent.
    ResponseStarted,
    /// When the response has ended.
    ResponseComplete,
    /// When the handler panicked.
    Panic,
}

/// What the policy says about one request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestPolicy {
    /// Never [`Level::None`].
    pub level: Level,
    /// Stages without an event.
    pub omit_stages: Vec<Stage>,
    /// Whether `metadata.managedFields` is removed from recorded bodies.
    pub omit_managed_fields: bool,
}

/// A `Policy` of `audit.k8s.io/v1`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Policy {
    /// Describes the file, and has no effect.
    #[serde(default, rename = "metadata")]
    _metadata: serde::de::IgnoredAny,
    rules: Vec<Rule>,
    #[serde(default)]
    omit_stages: Vec<Stage>,
    #[serde(default)]
    omit_managed_fields: bool,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Rule {
    level: Level,
    #[serde(default)]
    users: Vec<String>,
    #[serde(default)]
    user_groups: Vec<String>,
    #[serde(default)]
    verbs: Vec<String>,
    #[serde(default)]
    resources: Vec<GroupResources>,
    #[serde(default)]
    namespaces: Vec<String>,
    #[serde(default, rename = "nonResourceURLs")]
    non_resource_urls: Vec<String>,
    #[serde(default)]
    omit_stages: Vec<Stage>,
    omit_managed_fields: Option<bool>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct GroupResources {
    group: String,
    resources: Vec<String>,
    resource_names: Vec<String>,
}

impl Policy {
    /// Decodes and validates a document.
    ///
    /// # Errors
    /// A message for the operator.
    pub fn from_document(document: Value) -> Result<Self, ConfigError> {
        let policy: Self = config_file::decode_document(document, "Policy", &["audit.k8s.io/v1"])?;
        if policy.rules.is_empty() {
            return Err(ConfigError::at("rules", "at least one rule is required"));
        }
        for (index, rule) in policy.rules.iter().enumerate() {
            rule.validate().map_err(|reason| ConfigError::at(format!("rules[{index}]"), reason))?;
        }
        Ok(policy)
    }

    /// `None` if the request is not audited.
    pub fn evaluate(&self, request: &Attributes<'_>) -> Option<RequestPolicy> {
        let rule = self.rules.iter().find(|rule| rule.matches(request)).filter(|rule| rule.level != Level::None)?;
        Some(RequestPolicy {
            level: rule.level,
            omit_stages: [&self.omit_stages[..], &rule.omit_stages].concat(),
            omit_managed_fields: rule.omit_managed_fields.unwrap_or(self.omit_managed_fields),
        })
    }
}

impl Rule {
    fn is_for_resources(&self) -> bool {
        !self.resources.is_empty() || !self.namespaces.is_empty()
    }

    fn validate(&self) -> Result<(), &'static str> {
        let is_url =
            |url: &String| url == "*" || (url.starts_with('/') && !url.strip_suffix('*').unwrap_or(url).contains('*'));
        let is_group = |one: &GroupResources| {
            one.group == "*" || one.group.bytes().all(|c| matches!(c, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'-'))
        };
        if self.is_for_resources() && !self.non_resource_urls.is_empty() {
            Err("nonResourceURLs cannot be combined with resources or namespaces")
        } else if !self.non_resource_urls.iter().all(is_url) {
            Err("nonResourceURLs must begin with '/', and may have '*' only at the end")
        } else if !self.resources.iter().all(is_group) {
            Err("group must be the name of an API group, without a version")
        } else if self.resources.iter().any(|one| one.resources.is_empty() && !one.resource_names.is_empty()) {
            Err("resourceNames requires resources")
        } else {
            Ok(())
        }
    }

    fn matches(&self, request: &Attributes<'_>) -> bool {
        let matches_url = |url: &String| {
            url == request.path || url.strip_suffix('*').is_some_and(|prefix| request.path.starts_with(prefix))
        };
        let matches_target = if request.resource_request {
            self.non_resource_urls.is_empty()
                && any_or(&self.namespaces, |namespace| namespace == request.namespace)
                && any_or(&self.resources, |resources| resources.matches(request))
        } else {
            !self.is_for_resources() && any_or(&self.non_resource_urls, matches_url)
        };
        matches_target
            && any_or(&self.users, |user| *user == request.user.name)
            && any_or(&self.user_groups, |group| request.user.in_group(group))
            && any_or(&self.verbs, |verb| verb == request.verb)
    }
}

impl GroupResources {
    fn matches(&self, request: &Attributes<'_>) -> bool {
        let matches_resource = |pattern: &String| match pattern.split_once('/') {
            None => pattern == "*" || (pattern == request.resource && request.subresource.is_empty()),
            Some((resource, "*")) => resource == request.resource,
            Some((resource, subresource)) => {
                ["*", request.resource].contains(&resource)
                    && !subresource.is_empty()
                    && subresource == request.subresource
            }
        };
        ["*", request.api_group].contains(&self.group.as_str())
            && any_or(&self.resource_names, |name| name == request.name)
            && any_or(&self.resources, matches_resource)
    }
}

/// An empty list matches everything.
fn any_or<T>(list: &[T], matches: impl Fn(&T) -> bool) -> bool {
    list.is_empty() || list.iter().any(matches)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::User;
    use serde_json::json;

    fn parse(rules: Value) -> Result<Policy, ConfigError> {
        let (version, stages) = ("audit.k8s.io/v1", ["RequestReceived"]);
        Policy::from_document(json!({"apiVersion": version, "kind": "Policy", "omitStages": stages, "rules": rules}))
    }

    #[test]
    fn the_first_matching_rule_decides() {
        let policy = parse(json!([
            {"level": "None", "userGroups": ["quiet"], "verbs": ["get"]},
            {"level": "Metadata", "resources": [{"resources": ["secrets", "*/status"]}], "omitStages": ["Panic"]},
            {"level": "Request", "namespaces": ["a"], "resources": [{"resources": ["pods/*"], "resourceNames": ["p"]}]},
            {"level": "RequestResponse", "nonResourceURLs": ["/api*"]},
        ]))
        .unwrap();

        let (user, quiet) = (User::new("u", &[]), User::new("u", &["quiet"]));
        let secret = Attributes::of_resource(&user, "get", "", "secrets", "a", "s");
        let pod = Attributes { resource: "pods", name: "p", path: "/api/v1", ..secret };

        for (request, expected) in [
            (secret, Some(Level::Metadata)),
            (Attributes { user: &quiet, ..secret }, None),
            (Attributes { api_group: "other", ..secret }, None),
            (Attributes { subresource: "status", ..pod }, Some(Level::Metadata)),
            (Attributes { subresource: "log", ..pod }, Some(Level::Request)),
            (pod, Some(Level::Request)),
            (Attributes { name: "q", ..pod }, None),
            (Attributes { namespace: "b", ..pod }, None),
            (Attributes { resource_request: false, ..pod }, Some(Level::RequestResponse)),
        ] {
            assert_eq!(policy.evaluate(&request).map(|found| found.level), expected, "{request:?}");
        }

        assert_eq!(policy.evaluate(&secret).unwrap().omit_stages, [Stage::RequestReceived, Stage::Panic]);
    }

    #[test]
    fn invalid_policies_are_rejected() {
        for (rules, expected) in [
            (json!([]), "at least one rule"),
            (json!([{"level": "All"}]), "unsupported value `All`"),
            (json!([{"level": "None", "resource": []}]), "unknown field `resource`"),
            (json!([{"level": "None", "nonResourceURLs": ["/a*b"]}]), "only at the end"),
            (json!([{"level": "None", "nonResourceURLs": ["/a"], "namespaces": ["a"]}]), "combined"),
            (json!([{"level": "None", "resources": [{"group": "apps/v1"}]}]), "without a version"),
        ] {
            let error = parse(rules).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
