//! The roles and bindings every cluster begins with, as objects. The data is in `policy/*.txt`.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use xebec_api::{Release, meta};

use super::rule::Rule;

const CLUSTER_ROLES: &str = include_str!("policy/cluster-roles.txt");
const CONTROLLER_ROLES: &str = include_str!("policy/controller-roles.txt");
const NAMESPACED_ROLES: &str = include_str!("policy/namespaced.txt");
const BINDINGS: &str = include_str!("policy/bindings.txt");

const GROUP: &str = "rbac.authorization.k8s.io";
const API_VERSION: &str = "rbac.authorization.k8s.io/v1";
const READ: [&str; 3] = ["get", "list", "watch"];
const WRITE: [&str; 5] = ["create", "delete", "deletecollection", "patch", "update"];

/// A rule that a controller's role has exactly while a feature gate is on. The controller of Xebec 0.4 learns from it whether to act.
pub struct SwitchedRule {
    /// The gate's name.
    pub gate: String,
    /// The ClusterRole, with only this rule.
    pub role: Value,
}

/// Every bootstrap object of a release in the order of creation: ClusterRoles, ClusterRoleBindings, Roles, RoleBindings.
/// Aggregated roles come with their rules filled in. The [`switched_rules`] are not among them.
pub fn objects_of(release: Release) -> Vec<Value> {
    let mut roles = cluster_roles(release);
    let aggregated: Vec<_> = roles.iter().map(|role| aggregate(role, &roles)).collect();
    for (role, rules) in roles.iter_mut().zip(aggregated) {
        if let Some(rules) = rules {
            role["rules"] = Value::Array(rules);
        }
    }
    let (cluster, namespaced): (Vec<_>, Vec<_>) =
        bindings(release).into_iter().partition(|b| meta::namespace(b).is_empty());
    roles.into_iter().chain(cluster).chain(namespaced_roles(release)).chain(namespaced).collect()
}

/// The rules that come and go with a feature gate.
pub fn switched_rules() -> Vec<SwitchedRule> {
    let mut all = Vec::new();
    for text in controller_roles(Release::NEWEST) {
        for (gate, rule) in text.switched {
            let mut role = object("ClusterRole", "", &text.name);
            role["rules"] = rules_value(&[rule]);
            all.push(SwitchedRule { gate, role });
        }
    }
    all
}

/// The rules of `system:node`, which the node authorizer grants after its own checks.
pub fn node_rules() -> Vec<Rule> {
    parse_roles(CLUSTER_ROLES, Release::OLDEST)
        .into_iter()
        .find(|role| role.name == "system:node")
        .map(|role| role.rules)
        .unwrap_or_default()
}

/// The rules an aggregated ClusterRole collects from `roles` (`None`: the role does not aggregate). Duplicates are
/// dropped and the order is that of the roles' names, as the aggregation controller writes them.
pub fn aggregate(role: &Value, roles: &[Value]) -> Option<Vec<Value>> {
    let mut pending = selected_roles(role, roles)?;
    pending.reverse();

    // Roles may select each other, so each is visited once.
    let mut visited = BTreeSet::from([meta::name(role)]);
    let mut rules: Vec<Value> = Vec::new();
    while let Some(source) = pending.pop() {
        if !visited.insert(meta::name(source)) {
            continue;
        }

        // An aggregated source contributes what it collects itself.
        if let Some(selected) = selected_roles(source, roles) {
            pending.extend(selected.into_iter().rev());
            continue;
        }

        for rule in meta::list_at(source, &["rules"]) {
            if !rules.contains(rule) {
                rules.push(rule.clone());
            }
        }
    }
    Some(rules)
}

/// The other roles that `role` selects, sorted by name; `None` if it does not aggregate.
fn selected_roles<'a>(role: &Value, roles: &'a [Value]) -> Option<Vec<&'a Value>> {
    let selectors = meta::get(role, &["aggregationRule", "clusterRoleSelectors"])?.as_array()?;
    let matches = |other: &Value| {
        selectors.iter().any(|selector| {
            let labels = selector.get("matchLabels").and_then(Value::as_object);
            labels.is_some_and(|l| !l.is_empty() && l.iter().all(|(k, v)| meta::label(other, k) == v.as_str()))
        })
    };

    let mut sources: Vec<&Value> =
        roles.iter().filter(|other| meta::name(other) != meta::name(role) && matches(other)).collect();
    sources.sort_by_key(|other| meta::name(other));
    Some(sources)
}

#[derive(Default)]
struct RoleText {
    name: String,
    aggregate_to: Option<String>,
    aggregate_from: Option<String>,
    rules: Vec<Rule>,
    /// Each with its gate.
    switched: Vec<(String, Rule)>,
}

fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// Whether a word is `since=MINOR`, of a later release.
fn is_later(word: &str, release: Release) -> bool {
    word.strip_prefix("since=").is_some_and(|minor| minor.parse::<u32>().is_ok_and(|minor| minor > release.minor()))
}

fn parse_roles(text: &str, release: Release) -> Vec<RoleText> {
    let mut roles: Vec<RoleText> = Vec::new();
    let mut is_role_skipped = false;
    for line in lines(text) {
        let words: Vec<&str> = line.split(' ').collect();
        let option = |key: &str| words.iter().find_map(|w| w.strip_prefix(key)).map(str::to_owned);
        let is_skipped = words.iter().any(|word| is_later(word, release));

        if let ["role" | "aggregate", name, ..] = words[..] {
            is_role_skipped = is_skipped;
            if !is_skipped {
                let aggregate_to = option("aggregate-to=").or_else(|| option("to="));
                let aggregate_from = option("from=");
                roles.push(RoleText { name: name.into(), aggregate_to, aggregate_from, ..RoleText::default() });
            }
        } else if !is_skipped
            && !is_role_skipped
            && let Some(role) = roles.last_mut()
        {
            let has_condition = words[0].contains('=');
            let rule = parse_rule(if has_condition { line[words[0].len()..].trim_start() } else { line });
            match option("while=") {
                Some(gate) => role.switched.push((gate, rule)),
                None => role.rules.push(rule),
            }
        }
    }
    roles
}

fn parse_rule(line: &str) -> Rule {
    let line = if line == "events" { "core,events.k8s.io | events | create patch update" } else { line };
    let mut columns = line.split('|').map(str::trim);
    let mut words = |separator: char| -> Vec<String> {
        let column = columns.next().unwrap_or("");
        column.split(separator).filter(|word| !word.is_empty()).map(str::to_owned).collect()
    };
    let groups = words(',');
    let things = words(' ');
    let verbs = words(' ');
    let names = words(' ');

    let mut verbs: Vec<String> = verbs
        .into_iter()
        .flat_map(|verb| match verb.as_str() {
            "READ" => READ.map(str::to_owned).to_vec(),
            "WRITE" => WRITE.map(str::to_owned).to_vec(),
            _ => vec![verb],
        })
        .collect();
    verbs.sort();

    if groups == ["url"] {
        return Rule { verbs, non_resource_urls: things, ..Rule::default() };
    }
    let api_groups = groups.into_iter().map(|g| if g == "core" { String::new() } else { g }).collect();
    Rule { verbs, api_groups, resources: things, resource_names: names, ..Rule::default() }
}

fn object(kind: &str, namespace: &str, name: &str) -> Value {
    let mut object = json!({
        "apiVersion": API_VERSION,
        "kind": kind,
        "metadata": {
            "name": name,
            "annotations": {"rbac.authorization.kubernetes.io/autoupdate": "true"},
            "labels": {"kubernetes.io/bootstrapping": "rbac-defaults"},
        },
    });
    meta::set_namespace(&mut object, namespace);
    object
}

fn rules_value(rules: &[Rule]) -> Value {
    rules.iter().map(Rule::to_value).collect()
}

fn controller_roles(release: Release) -> Vec<RoleText> {
    let mut roles = parse_roles(CONTROLLER_ROLES, release);
    for role in &mut roles {
        role.name = format!("system:controller:{}", role.name);
    }
    roles
}

fn cluster_roles(release: Release) -> Vec<Value> {
    let build = |role: RoleText| {
        let mut value = object("ClusterRole", "", &role.name);
        if let Some(to) = role.aggregate_to {
            meta::set_label(&mut value, &format!("{GROUP}/aggregate-to-{to}"), "true");
        }
        if let Some(from) = role.aggregate_from {
            let label = format!("{GROUP}/aggregate-to-{from}");
            value["aggregationRule"] = json!({"clusterRoleSelectors": [{"matchLabels": {label: "true"}}]});
        }
        value["rules"] = rules_value(&role.rules);
        value
    };

    parse_roles(CLUSTER_ROLES, release).into_iter().chain(controller_roles(release)).map(build).collect()
}

fn namespaced_roles(release: Release) -> Vec<Value> {
    let build = |role: RoleText| {
        let (namespace, name) = role.name.split_once('/').unwrap_or(("", &role.name));
        let mut value = object("Role", namespace, name);
        value["rules"] = rules_value(&role.rules);
        value
    };
    parse_roles(NAMESPACED_ROLES, release).into_iter().map(build).collect()
}

fn bindings(release: Release) -> Vec<Value> {
    let fixed = lines(BINDINGS).map(|line| {
        let columns: Vec<&str> = line.split('|').map(str::trim).collect();
        let column = |n: usize| columns.get(n).copied().unwrap_or("");
        binding(column(0), column(1), column(2), release)
    });
    let controllers = parse_roles(CONTROLLER_ROLES, release).into_iter().map(|role| {
        let name = format!("system:controller:{}", role.name);
        binding(&name, &name, &format!("sa:kube-system/{}", role.name), release)
    });
    fixed.chain(controllers).collect()
}

fn binding(name: &str, role: &str, subjects: &str, release: Release) -> Value {
    let (namespace, name) = name.split_once('/').unwrap_or(("", name));
    let (role_kind, role) = role.split_once('/').map_or(("ClusterRole", role), |(_, role)| ("Role", role));
    let kind = if namespace.is_empty() { "ClusterRoleBinding" } else { "RoleBinding" };
    let mut value = object(kind, namespace, name);
    value["roleRef"] = json!({"apiGroup": GROUP, "kind": role_kind, "name": role});
    let words = subjects.split(' ').take_while(|word| !is_later(word, release));
    let subjects: Vec<Value> = words.filter_map(subject).collect();
    if !subjects.is_empty() {
        value["subjects"] = Value::Array(subjects);
    }
    value
}

fn subject(text: &str) -> Option<Value> {
    let (kind, name) = text.split_once(':')?;
    match kind {
        "user" => Some(json!({"kind": "User", "apiGroup": GROUP, "name": name})),
        "group" => Some(json!({"kind": "Group", "apiGroup": GROUP, "name": name})),
        _ => {
            let (namespace, name) = name.split_once('/')?;
            Some(json!({"kind": "ServiceAccount", "name": name, "namespace": namespace}))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::User;
    use crate::rbac::{Attributes, RbacIndex, authorize};

    fn may(user: &User, line: &str) -> bool {
        may_in(Release::OLDEST, user, line)
    }

    fn may_in(release: Release, user: &User, line: &str) -> bool {
        let mut index = RbacIndex::default();
        objects_of(release).iter().for_each(|object| index.apply(object));
        let words: Vec<&str> = line.split(' ').collect();
        if words[1].starts_with('/') {
            let asked = Attributes {
                resource_request: false,
                path: words[1],
                ..Attributes::of_resource(user, words[0], "", "", "", "")
            };
            return authorize(&index, &asked).is_allowed();
        }
        let (resource, subresource) = words[2].split_once('/').unwrap_or((words[2], ""));
        let group = words[1].trim_matches('-');
        let asked = Attributes {
            subresource,
            ..Attributes::of_resource(user, words[0], group, resource, "kube-system", words.get(3).unwrap_or(&""))
        };
        authorize(&index, &asked).is_allowed()
    }

    #[test]
    fn every_line_of_the_policy_is_read() {
        for object in Release::all().flat_map(objects_of) {
            assert!(!meta::name(&object).is_empty());
            for rule in meta::list_at(&object, &["rules"]) {
                let rule = Rule::from_value(rule);
                assert!(!rule.verbs.is_empty(), "{object}");
                assert!(rule.api_groups.iter().all(|group| !group.contains([' ', '='])), "{object}");
                assert!(!rule.resources.is_empty() || !rule.non_resource_urls.is_empty(), "{object}");
            }
        }
        let roles = objects_of(Release::OLDEST);
        let find = |kind: &str, name: &str| {
            roles.iter().find(|o| meta::kind(o) == kind && meta::name(o) == name).expect("exists")
        };
        let view = find("ClusterRole", "view");
        let admin = find("ClusterRole", "admin");
        assert!(meta::list_at(view, &["rules"]).len() > 8);
        for rule in meta::list_at(view, &["rules"]) {
            assert!(meta::list_at(admin, &["rules"]).contains(rule), "admin holds what view holds");
        }
    }

    #[test]
    fn components_may_do_their_work() {
        let scheduler = User::new("system:kube-scheduler", &["system:authenticated"]);
        let controllers = User::new("system:kube-controller-manager", &["system:authenticated"]);
        let joining = User::new("system:bootstrap:abcdef", &["system:bootstrappers", "system:authenticated"]);
        let anonymous = User::new("system:anonymous", &["system:unauthenticated"]);

        for (user, line, allowed) in [
            (&scheduler, "create - pods/binding", true),
            (&scheduler, "patch - pods/status", true),
            (&scheduler, "get coordination.k8s.io leases kube-scheduler", true),
            (&scheduler, "update - nodes n", false),
            (&scheduler, "post /xebec.io/v1/leaderships/kube-scheduler", true),
            (&controllers, "watch apps deployments", true),
            (&controllers, "create - serviceaccounts/token", true),
            (&controllers, "update apps deployments/status", false),
            (&controllers, "update certificates.k8s.io certificatesigningrequests/approval", false),
            (&controllers, "delete - pods", false),
            (&joining, "create certificates.k8s.io certificatesigningrequests", true),
            (&joining, "list - secrets", false),
            (&joining, "get /apis/apps/v1", true),
            (&anonymous, "get /livez", true),
            (&anonymous, "get /version", true),
            (&anonymous, "get /api/v1", false),
            (&anonymous, "post /xebec.io/v1/leaderships/kube-scheduler", false),
        ] {
            assert_eq!(may(user, line), allowed, "{} {line}", user.name);
        }
    }

    #[test]
    fn roles_that_select_each_other_are_aggregated_once() {
        let metadata = |name: &str| json!({"name": name, "labels": {"k": "v"}});
        let selection = json!({"clusterRoleSelectors": [{"matchLabels": {"k": "v"}}]});
        let roles = [
            json!({"metadata": metadata("a"), "aggregationRule": selection}),
            json!({"metadata": metadata("b"), "aggregationRule": selection}),
            json!({"metadata": metadata("c"), "rules": [{"verbs": ["get"]}]}),
        ];
        assert_eq!(aggregate(&roles[0], &roles), Some(vec![json!({"verbs": ["get"]})]));
    }

    #[test]
    fn later_permissions_begin_with_their_release() {
        let account = |name: &str| User::new(&format!("system:serviceaccount:kube-system:{name}"), &[]);
        let scheduler = User::new("system:kube-scheduler", &[]);
        let publisher = account("kube-apiserver-serving-clustertrustbundle-publisher");
        for (user, line, since) in [
            (&scheduler, "update resource.k8s.io resourceclaims/binding", 36),
            (&scheduler, "create resource.k8s.io resourceclaims", 36),
            (&account("resource-claim-controller"), "patch resource.k8s.io resourceclaims/binding", 36),
            (&account("leader-election-controller"), "update coordination.k8s.io leases", 36),
            (&User::new("prometheus", &["system:monitoring"]), "get /statusz", 36),
            (&publisher, "attest certificates.k8s.io signers kubernetes.io/kube-apiserver-serving", 37),
        ] {
            for release in Release::all() {
                assert_eq!(may_in(release, user, line), release.minor() >= since, "{line} in {release}");
            }
        }

        // The rules of a role that does not exist yet go to no other.
        let before_it = account("job-controller");
        assert!(!may(&before_it, "create certificates.k8s.io clustertrustbundles"));
    }

    #[test]
    fn a_switched_rule_names_a_gate_and_is_in_no_releases_role() {
        let [switched] = &switched_rules()[..] else { panic!("expected one rule") };
        assert!(xebec_api::Features::gates().any(|gate| gate == switched.gate));

        let controller = User::new("system:serviceaccount:kube-system:pvc-protection-controller", &[]);
        assert_eq!(meta::name(&switched.role), "system:controller:pvc-protection-controller");
        assert!(!may_in(Release::NEWEST, &controller, "update - persistentvolumeclaims/status"));
    }
}
