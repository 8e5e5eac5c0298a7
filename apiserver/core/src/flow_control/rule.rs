//! One rule of a FlowSchema: whose requests it matches, and which.

use serde_json::Value;
use xebec_api::meta;

use crate::User;
use crate::rbac::Attributes;

#[derive(Debug)]
pub(super) struct Rule {
    users: Names,
    groups: Names,
    /// Each with its namespace.
    service_accounts: Vec<(String, Names)>,
    resources: Vec<ResourceRule>,
    non_resources: Vec<NonResourceRule>,
}

#[derive(Debug)]
struct ResourceRule {
    verbs: Names,
    api_groups: Names,
    resources: Names,
    namespaces: Names,
    has_cluster_scope: bool,
}

#[derive(Debug)]
struct NonResourceRule {
    verbs: Names,
    urls: Vec<String>,
}

/// A list in which `*` stands for all.
#[derive(Debug)]
struct Names(Vec<String>);

impl Names {
    fn contain(&self, wanted: &str) -> bool {
        self.0.iter().any(|name| name == "*" || name == wanted)
    }
}

fn strings(rule: &Value, key: &str) -> Vec<String> {
    meta::list_at(rule, &[key]).iter().filter_map(Value::as_str).map(str::to_owned).collect()
}

impl Rule {
    pub(super) fn parse(rule: &Value) -> Self {
        let subjects =
            |kind: &'static str| meta::list_at(rule, &["subjects"]).iter().filter(move |one| meta::kind(one) == kind);
        let name = |subject: &Value, key: &str| meta::str_at(subject, &[key, "name"]).to_owned();
        let account = |subject: &Value| {
            let namespace = meta::str_at(subject, &["serviceAccount", "namespace"]).to_owned();
            (namespace, Names(vec![name(subject, "serviceAccount")]))
        };

        Self {
            users: Names(subjects("User").map(|subject| name(subject, "user")).collect()),
            groups: Names(subjects("Group").map(|subject| name(subject, "group")).collect()),
            service_accounts: subjects("ServiceAccount").map(account).collect(),
            resources: meta::list_at(rule, &["resourceRules"]).iter().map(ResourceRule::parse).collect(),
            non_resources: meta::list_at(rule, &["nonResourceRules"]).iter().map(NonResourceRule::parse).collect(),
        }
    }

    /// `resource` includes the subresource.
    pub(super) fn matches(&self, asked: &Attributes<'_>, resource: &str) -> bool {
        if !self.has_subject(asked.user) {
            false
        } else if asked.resource_request {
            self.resources.iter().any(|rule| rule.matches(asked, resource))
        } else {
            self.non_resources.iter().any(|rule| rule.matches(asked))
        }
    }

    fn has_subject(&self, user: &User) -> bool {
        let is_account = |(own, names): &(String, Names)| {
            user.service_account().is_some_and(|(namespace, name)| own == namespace && names.contain(name))
        };
        self.users.contain(&user.name)
            || user.groups.iter().any(|group| self.groups.contain(group))
            || self.service_accounts.iter().any(is_account)
    }
}

impl ResourceRule {
    fn parse(rule: &Value) -> Self {
        Self {
            verbs: Names(strings(rule, "verbs")),
            api_groups: Names(strings(rule, "apiGroups")),
            resources: Names(strings(rule, "resources")),
            namespaces: Names(strings(rule, "namespaces")),
            has_cluster_scope: meta::bool_at(rule, &["clusterScope"]),
        }
    }

    fn matches(&self, asked: &Attributes<'_>, resource: &str) -> bool {
        let is_in_scope = match asked.namespace {
            "" => self.has_cluster_scope,
            namespace => self.namespaces.contain(namespace),
        };
        is_in_scope
            && self.resources.contain(resource)
            && self.verbs.contain(asked.verb)
            && self.api_groups.contain(asked.api_group)
    }
}

impl NonResourceRule {
    fn parse(rule: &Value) -> Self {
        Self { verbs: Names(strings(rule, "verbs")), urls: strings(rule, "nonResourceURLs") }
    }

    fn matches(&self, asked: &Attributes<'_>) -> bool {
        let covers = |pattern: &String| match pattern.strip_suffix('*') {
            Some(prefix) => asked.path.starts_with(prefix),
            None => pattern == asked.path,
        };
        self.verbs.contain(asked.verb) && self.urls.iter().any(covers)
    }
}
