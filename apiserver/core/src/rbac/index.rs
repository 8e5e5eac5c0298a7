//! Roles and bindings, indexed by subject, and the evaluation over them (kubernetes `plugin/pkg/auth/authorizer/rbac`).

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use serde_json::Value;
use xebec_api::meta;

use super::attributes::{Attributes, Decision};
use super::rule::Rule;
use crate::context::{SYSTEM_MASTERS, User};

/// Namespace (empty: ClusterRole or ClusterRoleBinding) and name.
type Key = (String, String);

#[derive(Clone, Debug)]
struct Binding {
    /// The namespace of a RoleBinding; empty for a ClusterRoleBinding.
    namespace: String,
    name: String,
    role_kind: String,
    role_name: String,
    subjects: Vec<Subject>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
enum Subject {
    User(String),
    Group(String),
    ServiceAccount { namespace: String, name: String },
}

impl Subject {
    fn describe(&self) -> String {
        match self {
            Self::User(name) => format!("User {name:?}"),
            Self::Group(name) => format!("Group {name:?}"),
            Self::ServiceAccount { namespace, name } => format!("ServiceAccount \"{name}/{namespace}\""),
        }
    }
}

/// Every role and binding of the cluster.
#[derive(Clone, Debug, Default)]
pub struct RbacIndex {
    roles: BTreeMap<Key, Arc<Vec<Rule>>>,
    bindings: BTreeMap<Key, Arc<Binding>>,
    /// By namespace first, so that no request pays for the bindings of another.
    by_subject: HashMap<String, HashMap<Subject, Vec<Arc<Binding>>>>,
}

impl RbacIndex {
    /// Adds or replaces a Role, ClusterRole, RoleBinding or ClusterRoleBinding; other kinds are ignored.
    pub fn apply(&mut self, object: &Value) {
        let key = (meta::namespace(object).to_owned(), meta::name(object).to_owned());
        match meta::kind(object) {
            "Role" | "ClusterRole" => {
                let rules = meta::list_at(object, &["rules"]).iter().map(Rule::from_value).collect();
                self.roles.insert(key, Arc::new(rules));
            }
            "RoleBinding" | "ClusterRoleBinding" => {
                self.remove_binding(&key);
                let binding = Arc::new(read_binding(object));
                for subject in &binding.subjects {
                    let of_namespace = self.by_subject.entry(binding.namespace.clone()).or_default();
                    of_namespace.entry(subject.clone()).or_default().push(Arc::clone(&binding));
                }
                self.bindings.insert(key, binding);
            }
            _ => {}
        }
    }

    /// Removes an object.
    pub fn remove(&mut self, kind: &str, namespace: &str, name: &str) {
        let key = (namespace.to_owned(), name.to_owned());
        match kind {
            "Role" | "ClusterRole" => {
                self.roles.remove(&key);
            }
            "RoleBinding" | "ClusterRoleBinding" => self.remove_binding(&key),
            _ => {}
        }
    }

    fn remove_binding(&mut self, key: &Key) {
        let Some(old) = self.bindings.remove(key) else { return };
        let Some(of_namespace) = self.by_subject.get_mut(&old.namespace) else { return };

        for subject in &old.subjects {
            if let Some(bindings) = of_namespace.get_mut(subject) {
                bindings.retain(|binding| !Arc::ptr_eq(binding, &old));
                if bindings.is_empty() {
                    of_namespace.remove(subject);
                }
            }
        }
        if of_namespace.is_empty() {
            self.by_subject.remove(&old.namespace);
        }
    }

    /// Whether the index has any version of this object.
    pub fn knows(&self, object: &Value) -> bool {
        let key = (meta::namespace(object).to_owned(), meta::name(object).to_owned());
        match meta::kind(object) {
            "Role" | "ClusterRole" => self.roles.contains_key(&key),
            _ => self.bindings.contains_key(&key),
        }
    }

    /// A role's rules.
    pub fn role_rules(&self, kind: &str, namespace: &str, name: &str) -> Option<&[Rule]> {
        let namespace = if kind == "ClusterRole" { "" } else { namespace };
        self.roles.get(&(namespace.to_owned(), name.to_owned())).map(|rules| rules.as_slice())
    }

    /// Every rule that holds for `user` in `namespace` (empty: at cluster scope), with the binding it comes from. Stops
    /// when `visit` returns true.
    fn visit_rules<'a>(
        &'a self,
        user: &User,
        namespace: &str,
        mut visit: impl FnMut(&'a Rule, &'a Binding, &Subject) -> bool,
    ) {
        let groups = user.groups.iter().map(|group| Subject::Group(group.clone()));
        let account = user.service_account().map(|(namespace, name)| Subject::ServiceAccount {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        });

        let scopes = [self.by_subject.get(""), self.by_subject.get(namespace).filter(|_| !namespace.is_empty())];

        for subject in std::iter::once(Subject::User(user.name.clone())).chain(account).chain(groups) {
            for binding in scopes.iter().flatten().filter_map(|scope| scope.get(&subject)).flatten() {
                let rules = self.role_rules(&binding.role_kind, &binding.namespace, &binding.role_name).unwrap_or(&[]);
                if rules.iter().any(|rule| visit(rule, binding, &subject)) {
                    return;
                }
            }
        }
    }

    /// The rules that hold for `user` in `namespace`, without duplicates: what SelfSubjectRulesReview reports.
    pub fn rules_for(&self, user: &User, namespace: &str) -> Vec<Rule> {
        let mut rules: Vec<Rule> = Vec::new();
        if user.in_group(SYSTEM_MASTERS) {
            let all = || vec!["*".to_owned()];
            rules.push(Rule { verbs: all(), api_groups: all(), resources: all(), ..Rule::default() });
            rules.push(Rule { verbs: all(), non_resource_urls: all(), ..Rule::default() });
        }

        let mut seen = HashSet::new();
        self.visit_rules(user, namespace, |rule, _, _| {
            if seen.insert(rule) {
                rules.push(rule.clone());
            }
            false
        });
        rules
    }
}

fn read_binding(object: &Value) -> Binding {
    let namespace = meta::namespace(object).to_owned();
    let subjects = meta::list_at(object, &["subjects"]).iter().filter_map(|subject| {
        let name = meta::str_at(subject, &["name"]).to_owned();
        match meta::kind(subject) {
            "User" => Some(Subject::User(name)),
            "Group" => Some(Subject::Group(name)),
            "ServiceAccount" => {
                let own = meta::str_at(subject, &["namespace"]);
                Some(Subject::ServiceAccount {
                    namespace: if own.is_empty() { namespace.clone() } else { own.to_owned() },
                    name,
                })
            }
            _ => None,
        }
    });

    Binding {
        subjects: subjects.collect(),
        name: meta::name(object).to_owned(),
        role_kind: meta::str_at(object, &["roleRef", "kind"]).to_owned(),
        role_name: meta::str_at(object, &["roleRef", "name"]).to_owned(),
        namespace,
    }
}

/// Whether RBAC allows it. Members of `system:masters` are always allowed, as upstream's privileged
/// group authorizer decides before RBAC is asked.
pub fn authorize(index: &RbacIndex, asked: &Attributes<'_>) -> Decision {
    authorize_without(index, asked, &[])
}

/// As [`authorize`], but skips the bindings of the Role with this name.
pub(super) fn authorize_without(index: &RbacIndex, asked: &Attributes<'_>, skipped_roles: &[&str]) -> Decision {
    if asked.user.in_group(SYSTEM_MASTERS) {
        return Decision::Allow(String::new());
    }

    let mut reason = None;
    index.visit_rules(asked.user, asked.namespace, |rule, binding, subject| {
        if binding.role_kind == "Role" && skipped_roles.contains(&binding.role_name.as_str()) {
            return false;
        }
        // A RoleBinding grants no non-resource URL.
        if !rule.allows(asked) || (!asked.resource_request && !binding.namespace.is_empty()) {
            return false;
        }

        let who = subject.describe();
        let role = format!("{} {:?}", binding.role_kind, binding.role_name);
        reason = Some(if binding.namespace.is_empty() {
            format!("RBAC: allowed by ClusterRoleBinding {:?} of {role} to {who}", binding.name)
        } else {
            format!("RBAC: allowed by RoleBinding \"{}/{}\" of {role} to {who}", binding.name, binding.namespace)
        });
        true
    });

    reason.map_or_else(|| Decision::NoOpinion(String::new()), Decision::Allow)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn index() -> RbacIndex {
        let mut index = RbacIndex::default();
        index.apply(&json!({"kind": "ClusterRole", "metadata": {"name": "reader"},
            "rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": ["get", "list"]}]}));
        index.apply(&json!({"kind": "RoleBinding", "metadata": {"name": "b", "namespace": "ns"},
            "roleRef": {"kind": "ClusterRole", "name": "reader"},
            "subjects": [{"kind": "User", "name": "u"}, {"kind": "ServiceAccount", "name": "sa"}]}));
        index
    }

    fn allowed(index: &RbacIndex, user: &str, namespace: &str) -> bool {
        let user = User::new(user, &[]);
        authorize(index, &Attributes::of_resource(&user, "list", "", "pods", namespace, "")).is_allowed()
    }

    #[test]
    fn role_bindings_hold_in_their_namespace_only() {
        let mut index = index();
        assert!(allowed(&index, "u", "ns"));
        assert!(allowed(&index, "system:serviceaccount:ns:sa", "ns"));
        assert!(!allowed(&index, "u", "other"));
        assert!(!allowed(&index, "u", ""));
        assert!(!allowed(&index, "v", "ns"));
        index.remove("RoleBinding", "ns", "b");
        assert!(!allowed(&index, "u", "ns"));
    }

    #[test]
    fn masters_may_everything() {
        let user = User::new("root", &[SYSTEM_MASTERS]);
        let asked = Attributes::of_resource(&user, "delete", "", "nodes", "", "n");
        assert!(authorize(&RbacIndex::default(), &asked).is_allowed());
        assert_eq!(RbacIndex::default().rules_for(&user, "").len(), 2);
    }

    #[test]
    fn reasons_name_binding_role_and_subject() {
        let user = User::new("u", &[]);
        let decision = authorize(&index(), &Attributes::of_resource(&user, "get", "", "pods", "ns", "p"));
        assert_eq!(decision.reason(), r#"RBAC: allowed by RoleBinding "b/ns" of ClusterRole "reader" to User "u""#);
    }
}
