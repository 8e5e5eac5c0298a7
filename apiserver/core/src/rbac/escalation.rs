//! Privilege escalation prevention: a user can grant only permissions that they hold (kubernetes `pkg/registry/rbac/validation`).

use serde_json::Value;
use xebec_api::{GroupResource, Status, meta};

use super::attributes::Attributes;
use super::index::RbacIndex;
use super::rule::Rule;
use crate::context::{SYSTEM_MASTERS, User};

const GROUP: &str = "rbac.authorization.k8s.io";
/// Memory for the single grants of one role: about 50,000 of them. The role `admin` has fewer than 1,000.
const GRANTS_BYTES_MAX: usize = 16 << 20;
const GRANT_OVERHEAD_BYTES: usize = 256;
/// Missing permissions that an error lists.
const LISTED_GRANTS_MAX: usize = 100;

/// The rules of `wanted` that `held` does not cover, broken into single grants.
pub fn covers(held: &[Rule], wanted: &[Rule]) -> Result<(), Vec<Rule>> {
    let missing: Vec<Rule> =
        wanted.iter().flat_map(break_down).filter(|one| !held.iter().any(|rule| rule_covers(rule, one))).collect();
    if missing.is_empty() { Ok(()) } else { Err(missing) }
}

/// One rule per combination, so that several held rules may cover it together.
fn break_down(rule: &Rule) -> Vec<Rule> {
    let mut out = Vec::new();
    for verb in &rule.verbs {
        for url in &rule.non_resource_urls {
            out.push(Rule { verbs: vec![verb.clone()], non_resource_urls: vec![url.clone()], ..Rule::default() });
        }

        for group in &rule.api_groups {
            for resource in &rule.resources {
                let one = Rule {
                    verbs: vec![verb.clone()],
                    api_groups: vec![group.clone()],
                    resources: vec![resource.clone()],
                    ..Rule::default()
                };
                if rule.resource_names.is_empty() {
                    out.push(one);
                    continue;
                }
                out.extend(
                    rule.resource_names.iter().map(|name| Rule { resource_names: vec![name.clone()], ..one.clone() }),
                );
            }
        }
    }
    out
}

fn rule_covers(held: &Rule, one: &Rule) -> bool {
    let verb_ok = one.verbs.iter().all(|verb| held.matches_verb(verb));
    if let [url] = one.non_resource_urls.as_slice() {
        return verb_ok && held.matches_url(url);
    }

    let (Some(group), Some(resource)) = (one.api_groups.first(), one.resources.first()) else { return verb_ok };
    let subresource = resource.split_once('/').map_or("", |(_, sub)| sub);
    let names_ok = held.resource_names.is_empty()
        || one.resource_names.first().is_some_and(|name| held.resource_names.contains(name));
    verb_ok && names_ok && held.matches_group(group) && held.matches_resource(resource, subresource)
}

/// A write that grants permissions which its user does not hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Escalation {
    /// The text after `... is forbidden: `.
    pub message: String,
    verb: &'static str,
    resource: &'static str,
    namespace: String,
    name: String,
    is_role_absent: bool,
}

impl Escalation {
    /// The permission that allows the write nevertheless: `escalate` or `bind` on the role.
    pub fn overriding_permission<'a>(&'a self, user: &'a User) -> Attributes<'a> {
        Attributes::of_resource(user, self.verb, GROUP, self.resource, &self.namespace, &self.name)
    }

    /// The rejection of the write of the object `name`. As upstream, a binding to a role that does not exist gets 404.
    pub fn into_status(self, resource: &GroupResource, name: &str) -> Status {
        if self.is_role_absent {
            return Status::not_found(&GroupResource::new(GROUP, self.resource), &self.name);
        }
        Status::forbidden(resource, name, &self.message)
    }
}

/// Compares what a role or binding grants with what `user` holds.
///
/// Any change counts, not only one of rules or subjects: a label aggregates a ClusterRole into another, and an annotation
/// turns off the repair of a bootstrap role. Only the garbage collector's fields are exempt.
pub fn find_escalation(index: &RbacIndex, user: &User, new: &Value, old: Option<&Value>) -> Option<Escalation> {
    if user.in_group(SYSTEM_MASTERS) || old.is_some_and(|old| without_gc_fields(old) == without_gc_fields(new)) {
        return None;
    }

    let namespace = meta::namespace(new);
    let resource_of = |kind: &str| if kind == "Role" { "roles" } else { "clusterroles" };

    // A large role lists names. The few rules without names come first, since one of them usually covers a grant.
    let mut held = index.rules_for(user, namespace);
    held.sort_by_key(|rule| !rule.resource_names.is_empty());

    let (verb, kind, name, result) = match meta::kind(new) {
        kind @ ("Role" | "ClusterRole") => {
            let rules: Vec<Rule> = meta::list_at(new, &["rules"]).iter().map(Rule::from_value).collect();
            let mut result = confirm_held(user, &held, &rules);
            // An aggregated role may come to hold anything, and so removing its rule may take anything away.
            let aggregates =
                |role: &Value| !meta::list_at(role, &["aggregationRule", "clusterRoleSelectors"]).is_empty();
            if (aggregates(new) || old.is_some_and(aggregates)) && covers(&held, &full_authority()).is_err() {
                result = result.and(Err("must have cluster-admin privileges to use the aggregationRule".to_owned()));
            }
            ("escalate", kind, meta::name(new), result)
        }
        "RoleBinding" | "ClusterRoleBinding" => {
            let kind = meta::str_at(new, &["roleRef", "kind"]);
            let name = meta::str_at(new, &["roleRef", "name"]);
            let result = match index.role_rules(kind, namespace, name) {
                Some(rules) => confirm_held(user, &held, rules),
                None => Err(format!("{}.{GROUP} {name:?} not found", resource_of(kind))),
            };
            ("bind", kind, name, result)
        }
        _ => return None,
    };

    let message = result.err()?;
    let is_role_absent = verb == "bind" && index.role_rules(kind, namespace, name).is_none();
    let namespace = namespace.to_owned();
    let name = name.to_owned();
    Some(Escalation { message, verb, resource: resource_of(kind), namespace, name, is_role_absent })
}

fn without_gc_fields(object: &Value) -> Value {
    let mut object = object.clone();
    for field in ["ownerReferences", "finalizers", "managedFields", "resourceVersion", "selfLink"] {
        meta::metadata_mut(&mut object).remove(field);
    }
    object
}

fn full_authority() -> [Rule; 2] {
    let all = || vec!["*".to_owned()];
    [
        Rule { verbs: all(), api_groups: all(), resources: all(), ..Rule::default() },
        Rule { verbs: all(), non_resource_urls: all(), ..Rule::default() },
    ]
}

fn confirm_held(user: &User, held: &[Rule], wanted: &[Rule]) -> Result<(), String> {
    if covers(held, &full_authority()).is_ok() {
        return Ok(());
    }

    // The lists of a rule multiply: a small role can stand for billions of single grants.
    let cost = |rule: &Rule| {
        let lists = [&rule.verbs, &rule.api_groups, &rule.resources, &rule.resource_names, &rule.non_resource_urls];
        let longest = |list: &Vec<String>| list.iter().map(String::len).max().unwrap_or(0);
        let grant_bytes = GRANT_OVERHEAD_BYTES + lists.into_iter().map(longest).sum::<usize>();
        lists.into_iter().map(|list| list.len().max(1)).fold(grant_bytes, usize::saturating_mul)
    };
    if wanted.iter().map(cost).fold(0, usize::saturating_add) > GRANTS_BYTES_MAX {
        return Err(format!(
            "the role's combinations of verb, group, resource and name exceed the limit of {} MiB of the escalation \
             check; this write needs the verb escalate or bind",
            GRANTS_BYTES_MAX >> 20
        ));
    }

    covers(held, wanted).map_err(|missing| {
        let list: Vec<String> = missing.iter().take(LISTED_GRANTS_MAX).map(Rule::to_string).collect();
        let groups: Vec<String> = user.groups.iter().map(|group| format!("{group:?}")).collect();
        format!(
            "user {:?} (groups=[{}]) is attempting to grant RBAC permissions not currently held:\n{}",
            user.name,
            groups.join(" "),
            list.join("\n")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rbac::authorize;
    use serde_json::json;

    /// An index in which the user `u` holds one rule.
    fn holding(rule: Value) -> (RbacIndex, User) {
        let mut index = RbacIndex::default();
        index.apply(&json!({"kind": "ClusterRole", "metadata": {"name": "r"}, "rules": [rule]}));
        index.apply(&json!({"kind": "ClusterRoleBinding", "metadata": {"name": "b"},
            "roleRef": {"kind": "ClusterRole", "name": "r"}, "subjects": [{"kind": "User", "name": "u"}]}));
        (index, User::new("u", &[]))
    }

    fn create(index: &RbacIndex, user: &User, object: &Value) -> Result<(), String> {
        find_escalation(index, user, object, None).map_or(Ok(()), |found| Err(found.message))
    }

    #[test]
    fn any_change_but_the_garbage_collectors_is_checked() {
        let on_roles =
            |verb: &str| holding(json!({"apiGroups": [GROUP], "resources": ["clusterroles"], "verbs": [verb]}));

        let secrets = json!([{"apiGroups": [""], "resources": ["secrets"], "verbs": ["get"]}]);
        let strong = json!({"kind": "ClusterRole", "metadata": {"name": "x"}, "rules": secrets});
        let aggregated = json!({"kind": "ClusterRole", "metadata": {"name": "x"},
            "aggregationRule": {"clusterRoleSelectors": [{}]}});
        let binding = json!({"kind": "ClusterRoleBinding", "metadata": {"name": "x"},
            "roleRef": {"kind": "ClusterRole", "name": "other"}});
        let label = json!({"metadata": {"labels": {"rbac.authorization.k8s.io/aggregate-to-view": "true"}}});

        for (old, patch, needed) in [
            (&strong, label.clone(), "escalate"),
            (&strong, json!({"metadata": {"annotations": {"a": "b"}}}), "escalate"),
            (&strong, json!({"metadata": {"finalizers": ["a/b"]}}), "update"),
            (&strong, json!({"rules": null, "aggregationRule": {"clusterRoleSelectors": [{}]}}), "escalate"),
            (&aggregated, label.clone(), "escalate"),
            (&aggregated, json!({"aggregationRule": null}), "escalate"),
            (&binding, label, "bind"),
        ] {
            let mut new = old.clone();
            json_patch::merge(&mut new, &patch);
            let passes = |(index, user): (RbacIndex, User)| {
                find_escalation(&index, &user, &new, Some(old))
                    .is_none_or(|found| authorize(&index, &found.overriding_permission(&user)).is_allowed())
            };
            assert!(passes(on_roles(needed)), "{patch}");
            assert_eq!(passes(on_roles("update")), needed == "update", "{patch}");
        }
    }

    #[test]
    fn a_binding_to_an_absent_role_is_not_found() {
        let (index, _) = holding(json!({"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]}));
        let code = |role: &str| {
            let binding = json!({"kind": "RoleBinding", "metadata": {"name": "x", "namespace": "n"},
                "roleRef": {"kind": "ClusterRole", "name": role}});
            let found = find_escalation(&index, &User::new("v", &[]), &binding, None).unwrap();
            found.into_status(&GroupResource::new(GROUP, "rolebindings"), "x").code
        };

        assert_eq!([code("absent"), code("r")], [404, 403]);
    }

    #[test]
    fn a_role_of_very_many_combinations_is_not_expanded() {
        let (index, user) = holding(json!({"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]}));
        let many: Vec<String> = (0..1000).map(|n| n.to_string()).collect();
        let role = json!({"kind": "Role", "metadata": {"name": "x", "namespace": "n"},
            "rules": [{"apiGroups": many, "resources": many, "verbs": many, "resourceNames": many}]});
        assert!(create(&index, &user, &role).unwrap_err().contains("limit of 16 MiB"));
    }

    #[test]
    fn permissions_not_held_cannot_be_granted() {
        let mut index = RbacIndex::default();
        index.apply(&json!({"kind": "ClusterRole", "metadata": {"name": "r"},
            "rules": [{"apiGroups": [""], "resources": ["pods", "pods/log"], "verbs": ["get"]}]}));
        index.apply(&json!({"kind": "ClusterRoleBinding", "metadata": {"name": "b"},
            "roleRef": {"kind": "ClusterRole", "name": "r"}, "subjects": [{"kind": "User", "name": "u"}]}));
        let user = User::new("u", &["g"]);
        let role = |verbs: Value| {
            json!({"kind": "Role", "metadata": {"name": "x", "namespace": "n"},
            "rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": verbs}]})
        };
        assert_eq!(create(&index, &user, &role(json!(["get"]))), Ok(()));
        assert_eq!(
            create(&index, &user, &role(json!(["get", "delete"]))),
            Err("user \"u\" (groups=[\"g\"]) is attempting to grant RBAC permissions not currently held:\n\
                 {APIGroups:[\"\"], Resources:[\"pods\"], Verbs:[\"delete\"]}"
                .into())
        );
        let binding = json!({"kind": "RoleBinding", "metadata": {"name": "x", "namespace": "n"},
            "roleRef": {"kind": "ClusterRole", "name": "r"}, "subjects": []});
        assert_eq!(create(&index, &user, &binding), Ok(()));
        assert!(create(&index, &User::new("v", &[]), &binding).is_err());
        assert_eq!(create(&index, &User::new("v", &["system:masters"]), &binding), Ok(()));
    }
}
