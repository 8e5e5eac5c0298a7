//! The chain of authorizers, access reviews, escalation prevention and elections.

use super::{RBAC, SECRETS, kubeconfig, write};
use crate::world::{Api, Mock, World, eventually, json_response};
use bytes::Bytes;
use http::{Method, StatusCode};
use serde_json::{Value, json};

/// The `status` of a SubjectAccessReview.
async fn review(admin: &Api, spec: Value) -> Value {
    admin.create("/apis/authorization.k8s.io/v1/subjectaccessreviews", &json!({"spec": spec})).await["status"].take()
}

/// Binds alice to a new ClusterRole with one rule, and waits until that is in effect.
async fn grant(admin: &Api, group: &str, resource: &str, verb: &str) {
    let rule = json!({"apiGroups": [group], "resources": [resource], "verbs": [verb]});
    admin.create(&format!("{RBAC}/clusterroles"), &json!({"metadata": {"name": verb}, "rules": [rule]})).await;
    let binding = json!({"metadata": {"name": verb}, "roleRef": {"kind": "ClusterRole", "name": verb},
        "subjects": [{"kind": "User", "name": "alice"}]});
    admin.create(&format!("{RBAC}/clusterrolebindings"), &binding).await;
    let spec = json!({"user": "alice", "resourceAttributes": {"group": group, "resource": resource, "verb": verb}});
    eventually("the binding is in effect", async || review(admin, spec.clone()).await["allowed"] == true).await;
}

/// A webhook that decides by namespace.
async fn webhook(world: &World) -> Mock {
    Mock::start(world, "access", |request| match request.body["spec"]["resourceAttributes"]["namespace"].as_str() {
        Some("allowed") => json_response(&json!({"status": {"allowed": true}})),
        Some("denied") => json_response(&json!({"status": {"allowed": false, "denied": true, "reason": "frozen"}})),
        Some("failing") => http::Response::builder().status(400).body("".into()).ok(),
        _ => json_response(&json!({"status": {"allowed": false}})),
    })
    .await
}

async fn list_secrets(api: &Api, namespace: &str) -> u16 {
    api.get(&format!("/api/v1/namespaces/{namespace}/secrets?labelSelector=a%3Db")).await.0.as_u16()
}

#[tokio::test]
async fn a_webhook_behind_rbac_decides_what_rbac_does_not_allow() {
    let world = World::new();
    let mock = webhook(&world).await;
    let config = format!("--authorization-webhook-config-file={}", kubeconfig(&world, &mock));
    let url = world.server_with(&["--authorization-mode=Node,RBAC,Webhook", &config]).await;
    let alice = world.client(&url, Some("alice"));
    assert_eq!(alice.get("/api").await.0, StatusCode::OK);
    assert_eq!([list_secrets(&alice, "allowed").await, list_secrets(&alice, "allowed").await], [200, 200]);
    let [sent] = &mock.take()[..] else { panic!("one review, then the cache") };
    assert_eq!(sent.body["apiVersion"], "authorization.k8s.io/v1beta1");
    let (spec, attributes) = (&sent.body["spec"], &sent.body["spec"]["resourceAttributes"]);
    assert_eq!((&spec["user"], &spec["group"]), (&json!("alice"), &json!(["system:authenticated"])));
    assert_eq!([&attributes["verb"], &attributes["version"], &attributes["resource"]], ["list", "v1", "secrets"]);
    assert_eq!(attributes["labelSelector"]["requirements"], json!([{"key": "a", "operator": "In", "values": ["b"]}]));
    assert_eq!([list_secrets(&alice, "other").await, list_secrets(&alice, "failing").await], [403, 500]);
    let rules = json!({"spec": {"namespace": "default"}});
    let rules = alice.create("/apis/authorization.k8s.io/v1/selfsubjectrulesreviews", &rules).await;
    assert_eq!(rules["status"]["incomplete"], true);
}

#[tokio::test]
async fn a_webhook_before_rbac_can_deny_and_the_chain_is_reloaded() {
    let world = World::new();
    let mock = webhook(&world).await;
    let configure = |failure_policy: &str| {
        let webhook = json!({
            "timeout": "30s", "failurePolicy": failure_policy,
            "subjectAccessReviewVersion": "v1", "matchConditionSubjectAccessReviewVersion": "v1",
            "connectionInfo": {"type": "KubeConfigFile", "kubeConfigFile": kubeconfig(&world, &mock)},
            "matchConditions": [{"expression": "has(request.resourceAttributes) && request.resourceAttributes.namespace != ''"}],
        });
        let chain = json!([{"type": "Webhook", "name": "w", "webhook": webhook}, {"type": "RBAC", "name": "rbac"}]);
        let version = "apiserver.config.k8s.io/v1";
        let kind = "AuthorizationConfiguration";
        write(&world, "authz.yaml", json!({"apiVersion": version, "kind": kind, "authorizers": chain}))
    };

    let url = world.server_with(&[&format!("--authorization-config={}", configure("Deny"))]).await;
    let admin = world.client(&url, Some("admin"));
    let alice = world.client(&url, Some("alice"));
    grant(&admin, "", "secrets", "list").await;

    assert_eq!(alice.get("/api").await.0, StatusCode::OK);
    assert!(mock.take().is_empty(), "no request so far matches the condition");

    assert_eq!(alice.get(SECRETS).await.0, StatusCode::OK);
    assert_eq!([list_secrets(&alice, "denied").await, list_secrets(&alice, "failing").await], [403, 500]);
    assert_eq!(list_secrets(&admin, "denied").await, 200);

    let spec =
        json!({"user": "alice", "resourceAttributes": {"verb": "list", "resource": "secrets", "namespace": "denied"}});
    assert_eq!(review(&admin, spec).await, json!({"allowed": false, "denied": true, "reason": "frozen"}));

    configure("NoOpinion");
    eventually("RBAC decides where the webhook fails", async || list_secrets(&alice, "failing").await == 200).await;
}

#[tokio::test]
async fn an_access_review_honours_field_selectors() {
    let world = World::new();
    let admin = world.client(&world.server().await, Some("admin"));
    for (selector, allowed) in [
        (json!({"rawSelector": "spec.nodeName=n1"}), true),
        (json!({"requirements": [{"key": "spec.nodeName", "operator": "In", "values": ["n1"]}]}), true),
        (json!({"requirements": [{"key": "spec.nodeName", "operator": "In", "values": ["n1", "n2"]}]}), false),
        (json!({"rawSelector": "spec.nodeName=n2"}), false),
    ] {
        let attributes = json!({"verb": "list", "resource": "pods", "fieldSelector": selector});
        let spec = json!({"user": "system:node:n1", "groups": ["system:nodes"], "resourceAttributes": attributes});
        assert_eq!(review(&admin, spec).await["allowed"], allowed, "{selector}");
    }
}

#[tokio::test]
async fn labelling_a_cluster_role_needs_its_permissions_or_escalate() {
    let world = World::new();
    let url = world.server().await;
    let admin = world.client(&url, Some("admin"));
    let alice = world.client(&url, Some("alice"));
    grant(&admin, "rbac.authorization.k8s.io", "clusterroles", "patch").await;
    let path = format!("{RBAC}/clusterroles/system:node");
    let label = json!({"metadata": {"labels": {"rbac.authorization.k8s.io/aggregate-to-view": "true"}}});
    let (code, status) = alice.merge(&path, &label).await;
    assert!(code == StatusCode::FORBIDDEN && status.to_string().contains("not currently held"), "{status}");
    assert_eq!(alice.merge(&path, &json!({"metadata": {"finalizers": ["a.io/b"]}})).await.0, StatusCode::OK);
    grant(&admin, "rbac.authorization.k8s.io", "clusterroles", "escalate").await;
    assert_eq!(alice.merge(&path, &label).await.0, StatusCode::OK);
}

#[tokio::test]
async fn a_component_campaigns_in_its_own_election_only() {
    let world = World::new();
    let url = world.server().await;
    for (certificate, election, expected) in [
        ("scheduler", "kube-scheduler", 200),
        ("scheduler", "second-scheduler", 200),
        ("scheduler", "kube-controller-manager", 403),
        ("controller-manager", "kube-controller-manager", 200),
    ] {
        let path = format!("/xebec.io/v1/leaderships/{election}?identity=a");
        let response = world.client(&url, Some(certificate)).send(Method::POST, &path, "", Bytes::new()).await;
        assert_eq!(response.status(), expected, "{certificate} in {election}");
    }
}
