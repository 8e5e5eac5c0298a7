//! MutatingAdmissionPolicy.

use super::*;

const POLICIES: &str = "/apis/admissionregistration.k8s.io/v1beta1/mutatingadmissionpolicies";
const BINDINGS: &str = "/apis/admissionregistration.k8s.io/v1beta1/mutatingadmissionpolicybindings";

fn apply_configuration(expression: &str) -> Value {
    json!({"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}})
}

fn json_patch(expression: &str) -> Value {
    json!({"patchType": "JSONPatch", "jsonPatch": {"expression": expression}})
}

fn policy(group: &str, resource: &str, reinvocation: &str, mutations: &[Value]) -> Value {
    json!({"matchConstraints": constraints(group, resource, &["CREATE"]), "reinvocationPolicy": reinvocation, "mutations": mutations})
}

/// Creates a policy and a binding, both of this name.
async fn bind(api: &Api, name: &str, policy: Value) {
    create(api, POLICIES, named(name, policy)).await;
    create(api, BINDINGS, named(name, json!({ "policyName": name }))).await;
}

#[tokio::test]
async fn an_injected_container_is_defaulted_and_seen_by_built_in_plugins() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    world.with_account(&api).await;
    let inject =
        "Object{spec: Object.spec{initContainers: [Object.spec.initContainers{name: 'proxy', image: 'proxy:1'}]}}";
    let label = "[JSONPatch{op: 'add', path: '/metadata/labels/' + jsonpatch.escapeKey('example.com/init'), value: variables.count}]";
    let mut spec = policy("", "pods", "Never", &[apply_configuration(inject), json_patch(label)]);
    spec["variables"] =
        json!([{"name": "count", "expression": "string(size(object.spec.?initContainers.orValue([])))"}]);
    spec["matchConditions"] = json!([{"name": "labelled", "expression": "has(object.metadata.labels)"}]);
    bind(&api, "inject", spec).await;
    let pods = "/api/v1/namespaces/default/pods";
    let pod =
        |metadata: Value| json!({"metadata": metadata, "spec": {"containers": [{"name": "app", "image": "app:1"}]}});
    let created = create(&api, pods, pod(json!({"name": "a", "labels": {"a": "b"}}))).await;
    let proxy = &created["spec"]["initContainers"][0];
    assert_eq!((&proxy["name"], &proxy["imagePullPolicy"]), (&json!("proxy"), &json!("IfNotPresent")));
    assert_eq!(proxy["volumeMounts"][0]["mountPath"], "/var/run/secrets/kubernetes.io/serviceaccount");
    assert_eq!(created["metadata"]["labels"], json!({"a": "b", "example.com/init": "1"}));
    assert!(create(&api, pods, pod(json!({"name": "b"}))).await["spec"].get("initContainers").is_none());
}

#[tokio::test]
async fn a_policy_that_asks_for_it_is_reinvoked_once() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    for (name, reinvocation) in [("a", "IfNeeded"), ("b", "Never"), ("c", "Never")] {
        let append = apply_configuration(&format!("Object{{data: {{'trace': object.data.trace + '{name}'}}}}"));
        bind(&api, name, policy("", "configmaps", reinvocation, &[append])).await;
    }
    let created = create(&api, MAPS, config_map("m", json!({"trace": "", "kept": "1"}))).await;
    assert_eq!(created["data"], json!({"trace": "abca", "kept": "1"}));
}

#[tokio::test]
async fn custom_resources_are_merged_by_their_schema_in_the_version_that_the_policy_names() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    define_widgets(&api).await;
    let port = apply_configuration("Object{spec: Object.spec{ports: [Object.spec.ports{name: object.apiVersion}]}}");
    bind(&api, "port", policy("example.com", "widgets", "Never", &[port])).await;
    let mut object = widget("w", json!({"ports": [{"name": "own"}]}));
    object["apiVersion"] = "example.com/v2".into();
    let created = create(&api, &WIDGETS.replace("v1", "v2"), object).await;
    assert_eq!(created["apiVersion"], "example.com/v2");
    assert_eq!(created["spec"]["ports"], json!([{"name": "own"}, {"name": "example.com/v1"}]));
}

#[tokio::test]
async fn a_mutation_that_does_not_fit_follows_the_failure_policy() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    let mutation = json_patch("[JSONPatch{op: object.data.op, path: object.data.path, value: 1}]");
    bind(&api, "p", policy("", "configmaps", "Never", &[mutation])).await;
    let map = |op: &str, path: &str| config_map("m", json!({"op": op, "path": path}));
    for (op, path, problem) in
        [("remove", "/gone", "JSON Patch: "), ("add", "/dta", "unknown field"), ("add", "/data/n", "string")]
    {
        let message = rejected(&api, MAPS, map(op, path), 403).await;
        assert!(
            message.starts_with("policy 'p' with binding 'p' denied request: ") && message.contains(problem),
            "{message}"
        );
    }
    assert_eq!(
        api.merge(&format!("{POLICIES}/p"), &json!({"spec": {"failurePolicy": "Ignore"}})).await.0,
        StatusCode::OK
    );
    assert_eq!(create(&api, MAPS, map("add", "/data/n")).await["data"], json!({"op": "add", "path": "/data/n"}));
}
