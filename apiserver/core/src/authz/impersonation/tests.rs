use super::*;

const AGENT: &str = "system:serviceaccount:default:agent";

fn named(name: &str) -> User {
    User::new(name, &[])
}

fn with_extra(mut user: User, key: &str, values: &[&str]) -> User {
    user.extra.insert(key.to_owned(), values.iter().map(|value| (*value).to_owned()).collect());
    user
}

fn listing_pods(requester: &User) -> AccessRequest<'_> {
    Attributes::of_resource(requester, "list", "", "pods", "default", "").into()
}

fn modes(requester: &User, wanted: &User) -> Vec<&'static str> {
    let request = listing_pods(requester);
    Mode::ALL.into_iter().filter(|mode| Attempt::new(*mode, &request, wanted).is_some()).map(Mode::name).collect()
}

fn describe(asked: &Attributes<'_>) -> String {
    let resource = asked.combined_resource();
    let words = [asked.verb, asked.api_group, resource.as_str(), asked.namespace, asked.name];
    words.into_iter().filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ")
}

/// The permissions in order, with a wildcard as `or ...`; or the refusal.
fn needed(mode: Mode, requester: &User, wanted: &User) -> Result<Vec<String>, String> {
    let request = listing_pods(requester);
    let attempt = Attempt::new(mode, &request, wanted).unwrap();

    let mut lines: Vec<String> = attempt.action().iter().map(|action| describe(&action.attributes)).collect();
    for requirement in attempt.identity() {
        match requirement {
            Requirement::Refused(status) => return Err(status.message),
            Requirement::Permissions { wildcard, each } => {
                lines.extend(each.iter().map(describe));
                lines.extend(wildcard.iter().map(|wildcard| format!("or {}", describe(wildcard))));
            }
        }
    }
    Ok(lines)
}

fn groups(mode: Mode, wanted: &User) -> Vec<String> {
    let requester = named("alice");
    let request = listing_pods(&requester);
    Attempt::new(mode, &request, wanted).unwrap().user().groups
}

#[test]
fn the_name_decides_which_modes_apply() {
    let alice = named("alice");

    assert_eq!(modes(&alice, &named("bob")), ["user-info", "legacy"]);
    assert_eq!(modes(&alice, &named(AGENT)), ["serviceaccount", "legacy"]);
    assert_eq!(modes(&alice, &named("system:node:n1")), ["arbitrary-node", "legacy"]);
    assert_eq!(modes(&alice, &named("system:node:")), ["user-info", "legacy"]);
}

#[test]
fn no_constrained_mode_gives_a_node_or_an_account_a_uid_a_group_or_an_extra() {
    let agent = with_extra(named(AGENT), NODE_NAME_KEY, &["n1"]);

    for name in ["system:node:n1", AGENT] {
        let with_uid = User { uid: "7".into(), ..named(name) };
        for wanted in [with_uid, User::new(name, &["system:nodes"]), with_extra(named(name), "a.io/b", &["c"])] {
            assert_eq!(modes(&agent, &wanted), ["legacy"], "{wanted:?}");
        }
    }
}

#[test]
fn only_an_account_whose_token_names_exactly_that_node_is_associated_with_it() {
    let is_associated = |requester: User| modes(&requester, &named("system:node:n1")).contains(&"associated-node");

    assert!(is_associated(with_extra(named(AGENT), NODE_NAME_KEY, &["n1"])));
    assert!(!is_associated(named(AGENT)));
    assert!(!is_associated(with_extra(named(AGENT), NODE_NAME_KEY, &["n2"])));
    assert!(!is_associated(with_extra(named(AGENT), NODE_NAME_KEY, &["n1", "n2"])));
    assert!(!is_associated(with_extra(named("alice"), NODE_NAME_KEY, &["n1"])));
}

#[test]
fn a_constrained_mode_needs_the_action_and_every_part_of_the_identity() {
    let wanted = with_extra(User { uid: "7".into(), ..User::new("bob", &["dev"]) }, "a.io/b", &["c"]);

    assert_eq!(
        needed(Mode::UserInfo, &named("alice"), &wanted).unwrap(),
        [
            "impersonate-on:user-info:list pods default",
            "impersonate:user-info authentication.k8s.io users bob",
            "impersonate:user-info authentication.k8s.io uids 7",
            "impersonate:user-info authentication.k8s.io groups dev",
            "impersonate:user-info authentication.k8s.io userextras/a.io/b c",
        ]
    );
    assert_eq!(
        needed(Mode::Legacy, &named("alice"), &wanted).unwrap(),
        [
            "impersonate users bob",
            "impersonate groups dev",
            "impersonate authentication.k8s.io userextras/a.io/b c",
            "impersonate authentication.k8s.io uids 7",
        ]
    );
}

#[test]
fn nodes_and_accounts_are_resources_of_their_own() {
    let agent = with_extra(named(AGENT), NODE_NAME_KEY, &["n1"]);
    let identity = |mode, name| needed(mode, &agent, &named(name)).unwrap().pop().unwrap();

    let node = "system:node:n1";
    assert_eq!(identity(Mode::AssociatedNode, node), "impersonate:associated-node authentication.k8s.io nodes *");
    assert_eq!(identity(Mode::ArbitraryNode, node), "impersonate:arbitrary-node authentication.k8s.io nodes n1");
    assert_eq!(identity(Mode::Legacy, node), "impersonate users system:node:n1");
    assert_eq!(
        identity(Mode::ServiceAccount, AGENT),
        "impersonate:serviceaccount authentication.k8s.io serviceaccounts default agent"
    );
    assert_eq!(identity(Mode::Legacy, AGENT), "impersonate serviceaccounts default agent");
}

#[test]
fn an_authorizer_sees_the_selectors_but_not_the_associated_node() {
    let agent = with_extra(named(AGENT), NODE_NAME_KEY, &["n1"]);
    let request = listing_pods(&agent).with_selectors("spec.nodeName=n1", "");
    let wanted = named("system:node:n1");
    let attempt = Attempt::new(Mode::AssociatedNode, &request, &wanted).unwrap();

    let spec = attempt.action().unwrap().to_review_spec();

    assert_eq!(spec["extra"], serde_json::json!({ASSOCIATED_KEYS_KEY: [NODE_NAME_KEY]}));
    assert_eq!(spec["resourceAttributes"]["fieldSelector"]["requirements"][0]["key"], "spec.nodeName");
}

#[test]
fn only_a_constrained_mode_asks_for_many_groups_at_once() {
    let last = |mode, groups: &[&str]| needed(mode, &named("alice"), &User::new("bob", groups)).unwrap().pop().unwrap();

    assert_eq!(last(Mode::UserInfo, &["a", "b", "c", "d"]), "or impersonate:user-info authentication.k8s.io groups *");
    assert_eq!(last(Mode::UserInfo, &["a", "b", "c"]), "impersonate:user-info authentication.k8s.io groups c");
    assert_eq!(last(Mode::Legacy, &["a", "b", "c", "d"]), "impersonate groups d");
}

#[test]
fn no_permission_of_a_constrained_mode_yields_the_masters_or_a_malformed_identity() {
    let extra = |key: &str, values: &[&str]| with_extra(named("bob"), key, values);

    for (wanted, reason) in [
        (User::new("bob", &[SYSTEM_MASTERS]), "the system:masters group"),
        (User::new("bob", &["a", "b", "c", "d", SYSTEM_MASTERS]), "the system:masters group"),
        (User::new("bob", &[""]), "the empty string group"),
        (extra("", &["c"]), "the empty string key"),
        (extra("scopes", &["c"]), "an invalid key in extra is not allowed: extra.key: Invalid value: \"scopes\""),
        (extra("a_b/c", &["c"]), "an invalid key"),
        (extra("a.io/b c", &["c"]), "an invalid key"),
        (extra("a.io/B", &["c"]), "a non-lowercase key"),
        (extra("a.io/b", &[]), "empty values"),
        (extra("a.io/b", &["c", ""]), "the empty string value"),
    ] {
        let refusal = needed(Mode::UserInfo, &named("alice"), &wanted).unwrap_err();
        assert!(refusal.contains(&format!("at the cluster scope: impersonating {reason}")), "{refusal}");
        assert!(needed(Mode::Legacy, &named("alice"), &wanted).is_ok());
    }
}

#[test]
fn the_server_chooses_the_groups_of_nodes_accounts_and_anonymous_users() {
    let node = named("system:node:n1");
    let of_account = ["system:serviceaccounts", "system:serviceaccounts:default", AUTHENTICATED];

    assert_eq!(groups(Mode::ArbitraryNode, &node), ["system:nodes", AUTHENTICATED]);
    assert_eq!(groups(Mode::Legacy, &node), [AUTHENTICATED]);
    assert_eq!(groups(Mode::ServiceAccount, &named(AGENT)), of_account);
    assert_eq!(groups(Mode::Legacy, &named(AGENT)), of_account);
    assert_eq!(groups(Mode::Legacy, &User::new(AGENT, &["a"])), ["a", AUTHENTICATED]);
    assert_eq!(groups(Mode::UserInfo, &named("system:anonymous")), [UNAUTHENTICATED]);
    assert_eq!(groups(Mode::UserInfo, &User::new("bob", &[UNAUTHENTICATED])), [UNAUTHENTICATED]);
}
