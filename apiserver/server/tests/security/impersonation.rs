//! Constrained impersonation, with RBAC.

use super::{SECRETS, bearer, grant, secret, whoami};
use crate::guards::{HERE, pod};
use crate::world::{Api, World};
use http::StatusCode;
use serde_json::{Value, json};

const AUTHENTICATION: &str = "authentication.k8s.io";
const AGENT: &str = "system:serviceaccount:default:agent";

fn rule(verb: &str, group: &str, resource: &str, names: &[&str]) -> Value {
    json!({"verbs": [verb], "apiGroups": [group], "resources": [resource], "resourceNames": names})
}

/// The permission to call [`whoami`] in a mode.
fn reviewing(mode: &str) -> Value {
    rule(&format!("impersonate-on:{mode}:create"), AUTHENTICATION, "selfsubjectreviews", &[])
}

/// The server's URL, the administrator and alice.
async fn cluster(world: &World) -> (String, Api, Api) {
    let url = world.server_with(&["--emulated-version=1.36"]).await;
    let admin = world.client(&url, Some("admin"));
    let alice = world.client(&url, Some("alice"));
    (url, admin, alice)
}

async fn refusal(api: &Api, path: &str) -> String {
    let (code, status) = api.get(path).await;
    assert_eq!(code, StatusCode::FORBIDDEN, "{path}: {status}");
    status["message"].as_str().expect("a message").to_owned()
}

#[tokio::test]
async fn a_constrained_request_needs_the_action_the_identity_and_the_users_own_permission() {
    let world = World::new();
    let (_, admin, alice) = cluster(&world).await;
    let as_bob = alice.as_user("bob", &[]);
    grant(&admin, "alice", vec![rule("impersonate:user-info", AUTHENTICATION, "users", &["bob"])]).await;
    assert!(refusal(&as_bob, SECRETS).await.contains(r#"User "alice" cannot impersonate-on:user-info:list"#));

    grant(&admin, "alice", vec![rule("impersonate-on:user-info:list", "", "secrets", &[])]).await;
    assert!(refusal(&as_bob, SECRETS).await.contains(r#"User "bob" cannot list"#));

    grant(&admin, "bob", vec![rule("*", "", "*", &[])]).await;
    assert_eq!(as_bob.get(SECRETS).await.0, StatusCode::OK);

    // Neither another verb, resource or path, nor another identity, nor alice herself.
    assert_eq!(as_bob.post(SECRETS, &secret("a")).await.0, StatusCode::FORBIDDEN);
    for path in [&format!("{SECRETS}?watch=1"), &format!("{SECRETS}/a"), &format!("{HERE}/pods"), "/version"] {
        assert!(refusal(&as_bob, path).await.contains(r#"User "alice" cannot impersonate-on:"#), "{path}");
    }
    let with_uid = as_bob.with("impersonate-uid", "7");
    let with_extra = as_bob.with("impersonate-extra-a.io%2fb", "c");
    for other in [alice.as_user("carol", &[]), alice.as_user("bob", &["dev"]), with_uid, with_extra] {
        assert!(refusal(&other, SECRETS).await.contains(r#"User "alice" cannot impersonate:user-info"#));
    }
    assert!(refusal(&alice, SECRETS).await.contains(r#"User "alice" cannot list"#));
}

#[tokio::test]
async fn every_permission_of_user_info_yields_no_master_node_or_account() {
    let world = World::new();
    let (_, admin, alice) = cluster(&world).await;
    grant(&admin, "alice", vec![reviewing("user-info"), rule("impersonate:user-info", AUTHENTICATION, "*", &[])]).await;
    assert_eq!(whoami(&alice.as_user("bob", &["a", "b", "c", "d"])).await.unwrap()["username"], "bob");

    for other in [
        alice.as_user("bob", &["system:masters"]),
        alice.as_user("bob", &["a", "b", "c", "system:masters"]),
        alice.as_user("bob", &[]).with("impersonate-extra-scopes", "all"),
        alice.as_user("system:node:n1", &[]),
        alice.as_user("system:node:n1", &["system:nodes"]),
        alice.as_user(AGENT, &[]),
        alice.as_user(AGENT, &["a"]),
    ] {
        assert_eq!(whoami(&other).await, Err(403));
    }
    assert_eq!(whoami(&alice.with("impersonate-group", "a")).await, Err(400));
}

#[tokio::test]
async fn the_permissions_of_two_modes_do_not_add_up_and_the_legacy_verb_still_suffices() {
    let world = World::new();
    let (_, admin, alice) = cluster(&world).await;
    let rules = vec![
        reviewing("user-info"),
        rule("impersonate:user-info", AUTHENTICATION, "users", &["bob"]),
        rule("impersonate:serviceaccount", AUTHENTICATION, "serviceaccounts", &[]),
        rule("impersonate", "", "users", &["carol"]),
        rule("impersonate", "", "groups", &["dev"]),
    ];
    grant(&admin, "alice", rules).await;

    // Twice, since the server remembers the mode that succeeded last.
    for _ in 0..2 {
        assert!(whoami(&alice.as_user("bob", &[])).await.is_ok());
        assert_eq!(whoami(&alice.as_user("bob", &["dev"])).await, Err(403));
        assert!(whoami(&alice.as_user("carol", &["dev"])).await.is_ok());
        assert_eq!(whoami(&alice.as_user(AGENT, &[])).await, Err(403));
    }
}

#[tokio::test]
async fn a_pod_impersonates_its_own_node_and_no_other() {
    let world = World::new();
    let (url, admin, _) = cluster(&world).await;
    admin.create(&format!("{HERE}/serviceaccounts"), &json!({"metadata": {"name": "agent"}})).await;
    let mut agent = pod("agent", "n1");
    agent["spec"]["serviceAccountName"] = "agent".into();
    admin.create(&format!("{HERE}/pods"), &agent).await;
    let identity = rule("impersonate:associated-node", AUTHENTICATION, "nodes", &[]);
    grant(&admin, AGENT, vec![reviewing("associated-node"), identity]).await;

    let client = async |spec: Value| {
        let request = admin.create(&format!("{HERE}/serviceaccounts/agent/token"), &json!({"spec": spec})).await;
        bearer(&world.client(&url, None), request["status"]["token"].as_str().unwrap())
    };
    let bound = client(json!({"boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": "agent"}})).await;
    let unbound = client(json!({})).await;

    let node = json!({"username": "system:node:n1", "groups": ["system:nodes", "system:authenticated"]});
    assert_eq!(whoami(&bound.as_user("system:node:n1", &[])).await, Ok(node));
    assert_eq!(whoami(&bound.as_user("system:node:n2", &[])).await, Err(403));
    assert_eq!(whoami(&bound.as_user("system:node:n1", &["system:nodes"])).await, Err(403));
    assert_eq!(whoami(&unbound.as_user("system:node:n1", &[])).await, Err(403));
    refusal(&bound.as_user("system:node:n1", &[]), "/api/v1/services").await;
}

#[tokio::test]
async fn the_constrained_verbs_allow_nothing_before_their_release_or_with_the_gate_off() {
    let world = World::new();
    for flags in [&[][..], &["--emulated-version=1.36", "--feature-gates=ConstrainedImpersonation=false"]] {
        let url = world.server_with(flags).await;
        let identity = rule("impersonate:user-info", AUTHENTICATION, "users", &[]);
        grant(&world.client(&url, Some("admin")), "alice", vec![reviewing("user-info"), identity]).await;

        assert_eq!(whoami(&world.client(&url, Some("alice")).as_user("bob", &[])).await, Err(403));
    }
}
