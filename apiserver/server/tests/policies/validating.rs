//! ValidatingAdmissionPolicy.

use super::*;

const POLICIES: &str = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies";
const BINDINGS: &str = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicybindings";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";

/// Creates the policy `p` and its binding `b`.
async fn bind(api: &Api, policy: Value, mut binding: Value) {
    binding["policyName"] = "p".into();
    create(api, POLICIES, named("p", policy)).await;
    create(api, BINDINGS, named("b", binding)).await;
}

async fn change(api: &Api, collection: &str, name: &str, spec: Value) {
    let (code, changed) = api.merge(&format!("{collection}/{name}"), &json!({ "spec": spec })).await;
    assert_eq!(code, StatusCode::OK, "{changed}");
}

/// Lets `alice` do this everywhere, and waits until she may.
async fn grant(admin: &Api, alice: &Api, group: &str, resource: &str) {
    let rule = json!({"apiGroups": [group], "resources": [resource], "verbs": ["*"]});
    create(admin, &format!("{RBAC}/clusterroles"), json!({"metadata": {"name": resource}, "rules": [rule]})).await;
    let binding = json!({"metadata": {"name": resource}, "subjects": [{"kind": "User", "name": "alice"}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": resource}});
    create(admin, &format!("{RBAC}/clusterrolebindings"), binding).await;
    let path = if group.is_empty() { format!("/api/v1/{resource}") } else { format!("/apis/{group}/v1/{resource}") };
    eventually("alice has the permission", async || alice.get(&path).await.0 == StatusCode::OK).await;
}

#[tokio::test]
async fn a_policy_denies_or_warns_at_once_on_every_master() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    let other = world.client(&world.server().await, Some("admin"));
    let policy = json!({"matchConstraints": constraints("", "configmaps", &["CREATE", "UPDATE", "DELETE"]),
        "matchConditions": [{"name": "not-exempt", "expression": "request.name != 'exempt'"}],
        "variables": [{"name": "n", "expression": "int(object.data.n)"}, {"name": "odd", "expression": "variables.n % 2 == 1"}],
        "validations": [
            {"expression": "request.operation != 'DELETE'", "message": "keep it", "reason": "Forbidden"},
            {"expression": "variables.odd", "messageExpression": "'%d is even in %s'.format([variables.n, namespaceObject.metadata.name])"},
            {"expression": "oldObject == null || variables.n > int(oldObject.data.n)"}]});
    let selector = json!({"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "default"}}});
    bind(&api, policy, json!({"validationActions": ["Deny"], "matchResources": selector})).await;

    let (code, status) = other.post(MAPS, &config_map("a", json!({"n": "2"}))).await;
    let denial = "ValidatingAdmissionPolicy 'p' with binding 'b' denied request: 2 is even in default";
    assert_eq!((code.as_u16(), &status["reason"]), (422, &json!("Invalid")), "{status}");
    assert_eq!(status["message"], format!("configmaps \"a\" is forbidden: {denial}"));
    assert_eq!(status["details"]["causes"][0]["message"], denial);
    create(&other, MAPS, config_map("a", json!({"n": "3"}))).await;
    create(&other, MAPS, config_map("exempt", json!({"n": "2"}))).await;
    create(&other, "/api/v1/namespaces/kube-public/configmaps", config_map("a", json!({"n": "2"}))).await;
    let (_, status) = other.merge(&format!("{MAPS}/a"), &json!({"data": {"n": "1"}})).await;
    assert!(status["message"].as_str().unwrap().contains("failed expression: oldObject == null ||"), "{status}");
    let (code, status) = other.delete(&format!("{MAPS}/a")).await;
    assert!(code == 403 && status["message"].as_str().unwrap().ends_with("keep it"), "{status}");

    change(&api, BINDINGS, "b", json!({"validationActions": ["Warn", "Audit"]})).await;
    let body = config_map("warned", json!({"n": "4"})).to_string();
    let response = other.send(Method::POST, MAPS, "application/json", body.into()).await;
    assert_eq!(response.status(), StatusCode::CREATED);
    let warning = "Validation failed for ValidatingAdmissionPolicy 'p' with binding 'b': 4 is even in default";
    assert_eq!(response.headers()["warning"], format!("299 - \"{warning}\""));
}

#[tokio::test]
async fn errors_follow_the_failure_policy_and_a_broken_policy_can_be_removed() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));

    let everything =
        json!({"resourceRules": [{"apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"], "operations": ["*"]}]});
    let quadratic = "object.data.parts.split(',').all(x, object.data.parts.split(',').exists_one(y, x == y))";
    let policy = json!({"matchConstraints": everything, "validations": [{"expression": quadratic}]});
    bind(&api, policy, json!({"validationActions": ["Deny"]})).await;

    let parts = json!({"parts": (0..2000).map(|n| n.to_string()).collect::<Vec<_>>().join(",")});
    assert!(rejected(&api, MAPS, config_map("a", parts), 422).await.contains("actual cost limit exceeded"));
    assert!(rejected(&api, MAPS, config_map("a", json!({"b": ""})), 422).await.contains("no such key: parts"));

    change(&api, POLICIES, "p", json!({"failurePolicy": "Ignore"})).await;
    create(&api, MAPS, config_map("a", json!({"b": ""}))).await;
    rejected(&api, MAPS, config_map("b", json!({"parts": "1,1"})), 422).await;

    change(
        &api,
        POLICIES,
        "p",
        json!({"failurePolicy": "Fail", "paramKind": {"apiVersion": "a.b/v1", "kind": "Absent"}}),
    )
    .await;
    let message = rejected(&api, MAPS, config_map("b", json!({"parts": "1"})), 422).await;
    assert!(message.contains("'p' denied request: failed to configure policy: failed to find resource"), "{message}");

    assert_eq!(api.delete(&format!("{POLICIES}/p")).await.0, StatusCode::OK);
    create(&api, MAPS, config_map("b", json!({"parts": "1,1"}))).await;
}

#[tokio::test]
async fn params_are_found_by_name_and_by_selector() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    define_widgets(&api).await;
    let policy = json!({"matchConstraints": constraints("", "configmaps", &["CREATE"]),
        "paramKind": {"apiVersion": "example.com/v1", "kind": "Widget"},
        "validations": [{"expression": "size(object.data) <= params.spec.replicas", "messageExpression": "params.metadata.name"}]});
    let reference = json!({"name": "two", "parameterNotFoundAction": "Deny"});
    bind(&api, policy, json!({"validationActions": ["Deny"], "paramRef": reference})).await;
    let pair = |name: &str| config_map(name, json!({"a": "", "b": ""}));
    assert!(rejected(&api, MAPS, pair("a"), 422).await.contains("failed to configure binding: no params found"));
    for (name, replicas) in [("two", 2), ("one", 1)] {
        let mut param = widget(name, json!({ "replicas": replicas }));
        param["metadata"]["labels"] = json!({"limit": "yes"});
        create(&api, WIDGETS, param).await;
    }
    create(&api, MAPS, pair("a")).await;
    let reference =
        json!({"name": null, "selector": {"matchLabels": {"limit": "yes"}}, "parameterNotFoundAction": "Allow"});
    change(&api, BINDINGS, "b", json!({ "paramRef": reference })).await;
    assert!(rejected(&api, MAPS, pair("b"), 422).await.ends_with("denied request: one"));
    // Params are looked for in the request's namespace.
    create(&api, "/api/v1/namespaces/kube-public/configmaps", pair("b")).await;
}

#[tokio::test]
async fn expressions_ask_the_authorizer_and_authors_must_be_able_to_read_their_params() {
    let world = World::new();
    let url = world.server().await;
    let admin = world.client(&url, Some("admin"));
    let alice = world.client(&url, Some("alice"));
    grant(&admin, &alice, "", "configmaps").await;
    grant(&admin, &alice, "admissionregistration.k8s.io", "validatingadmissionpolicies").await;
    grant(&admin, &alice, "admissionregistration.k8s.io", "validatingadmissionpolicybindings").await;
    let policy = json!({"matchConstraints": constraints("", "configmaps", &["CREATE"]),
        "paramKind": {"apiVersion": "v1", "kind": "Secret"}, "validations": [
        {"expression": "authorizer.group('').resource('secrets').namespace(request.namespace).check('get').allowed()", "message": "no"},
        {"expression": "!authorizer.serviceAccount('default', 'nobody').path('/metrics').check('get').allowed()"}]});
    bind(&admin, policy.clone(), json!({"validationActions": ["Deny"]})).await;
    create(&admin, MAPS, config_map("a", json!({}))).await;
    assert!(rejected(&alice, MAPS, config_map("b", json!({})), 422).await.ends_with("denied request: no"));

    let reference = json!({"name": "s", "namespace": "default", "parameterNotFoundAction": "Allow"});
    let binding = named("c", json!({"policyName": "p", "validationActions": ["Deny"], "paramRef": reference}));
    assert!(rejected(&alice, POLICIES, named("q", policy.clone()), 422).await.contains("spec.paramKind: Forbidden"));
    assert!(rejected(&alice, BINDINGS, binding.clone(), 422).await.contains("spec.paramRef: Forbidden"));
    change(&alice, POLICIES, "p", json!({"failurePolicy": "Ignore"})).await;

    grant(&admin, &alice, "", "secrets").await;
    create(&alice, MAPS, config_map("b", json!({}))).await;
    create(&alice, POLICIES, named("q", policy)).await;
    create(&alice, BINDINGS, binding).await;
}

#[tokio::test]
async fn each_generation_is_type_checked_against_built_in_kinds_and_crds() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    define_widgets(&api).await;
    let checked = async |generation: i64| {
        let path = format!("{POLICIES}/p");
        eventually("it is checked", async || api.get(&path).await.1["status"]["observedGeneration"] == generation)
            .await;
        api.get(&path).await.1["status"]["typeChecking"].clone()
    };
    let validations = json!([{"expression": "object.spec.replicas > 1 && !object.spec.paused"}]);
    let policy =
        json!({"matchConstraints": constraints("apps", "deployments", &["CREATE"]), "validations": validations});
    create(&api, POLICIES, named("p", policy)).await;
    assert_eq!(checked(1).await, json!({}));
    change(&api, POLICIES, "p", json!({"matchConstraints": constraints("example.com", "widgets", &["CREATE"])})).await;
    let warning = &checked(2).await["expressionWarnings"][0];
    assert_eq!(warning["fieldRef"], "spec.validations[0].expression");
    let expected = "example.com/v1, Kind=Widget: ERROR: <input>:1:41: undefined field 'paused'";
    assert!(warning["warning"].as_str().unwrap().starts_with(expected), "{warning}");
}
