//! No client gets beyond its permissions, and no request takes more than its limits.

mod access_matrix;
mod identities;
mod request_limits;

use crate::world::{Api, World, eventually};
use http::{Method, StatusCode};
use serde_json::{Value, json};

pub const HERE: &str = "/api/v1/namespaces/default";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
const APPLY: &str = "application/apply-patch+yaml";

/// An administrator of a new cluster whose namespace `default` has its ServiceAccount.
pub async fn admin(world: &World) -> Api {
    let api = world.client(&world.server().await, Some("admin"));
    world.with_account(&api).await;
    api
}

pub fn pod(name: &str, node: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
        "spec": {"nodeName": node, "containers": [{"name": "c", "image": "i"}]}})
}

/// Registers node `n1` with its kubelet at a loopback port, and a running pod `p` on it that backs the Service `hook`.
pub async fn node_with_service(api: &Api, kubelet_port: u16) {
    api.create("/api/v1/nodes", &json!({"metadata": {"name": "n1"}})).await;
    let status = json!({"status": {"addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": kubelet_port}}}});
    assert_eq!(api.merge("/api/v1/nodes/n1/status", &status).await.0, StatusCode::OK);
    api.create(&format!("{HERE}/pods"), &pod("p", "n1")).await;
    let status = json!({"status": {"podIP": "10.244.0.5", "podIPs": [{"ip": "10.244.0.5"}]}});
    assert_eq!(api.merge(&format!("{HERE}/pods/p/status"), &status).await.0, StatusCode::OK);
    api.create(&format!("{HERE}/services"), &json!({"metadata": {"name": "hook"}, "spec": {"ports": [{"port": 443}]}}))
        .await;
    let slice = json!({"metadata": {"name": "hook", "labels": {"kubernetes.io/service-name": "hook"}}, "addressType": "IPv4",
        "ports": [{"name": "", "port": 8443}],
        "endpoints": [{"addresses": ["10.244.0.5"], "nodeName": "n1", "targetRef": {"kind": "Pod", "name": "p"}}]});
    let slices = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
    api.create(slices, &slice).await;
    for (path, pointer) in [
        ("/api/v1/nodes/n1".to_owned(), "/status/addresses/0"),
        (format!("{HERE}/pods/p"), "/status/podIP"),
        (format!("{slices}/hook"), "/endpoints"),
    ] {
        let is_cached = async || api.get(&format!("{path}?resourceVersion=0")).await.1.pointer(pointer).is_some();
        eventually("the watch cache has the object", is_cached).await;
    }
}

/// Gives `alice` one rule in the namespace `default`, and waits until it is in effect.
async fn alice_with(admin: &Api, verbs: &[&str], resources: &[&str]) -> Api {
    let rules = json!([{"verbs": verbs, "apiGroups": ["*"], "resources": resources},
        {"verbs": ["get"], "apiGroups": [""], "resources": ["serviceaccounts"]}]);
    admin
        .create(&format!("{RBAC}/namespaces/default/roles"), &json!({"metadata": {"name": "r"}, "rules": rules}))
        .await;
    let binding = json!({"metadata": {"name": "r"}, "roleRef": {"kind": "Role", "name": "r"},
        "subjects": [{"kind": "User", "name": "alice"}]});
    admin.create(&format!("{RBAC}/namespaces/default/rolebindings"), &binding).await;
    let alice = admin.as_user("alice", &[]);
    let account = format!("{HERE}/serviceaccounts/default");
    eventually("the binding is in effect", async || alice.get(&account).await.0 == StatusCode::OK).await;
    alice
}

#[tokio::test]
async fn a_role_binding_reaches_no_cluster_scoped_resource() {
    let world = World::new();
    let admin = admin(&world).await;
    let alice = alice_with(&admin, &["*"], &["*"]).await;
    assert_eq!(alice.get(&format!("{HERE}/nodes")).await.0, StatusCode::NOT_FOUND);
    assert_eq!(alice.delete(&format!("{HERE}/namespaces/kube-node-lease")).await.0, StatusCode::NOT_FOUND);
    let below_namespace = format!("{RBAC}/namespaces/default/clusterrolebindings/cluster-admin");
    assert_eq!(alice.delete(&below_namespace).await.0, StatusCode::NOT_FOUND);
    assert_eq!(admin.get(&format!("{RBAC}/clusterrolebindings/cluster-admin")).await.0, StatusCode::OK);
}

#[tokio::test]
async fn whatever_creates_needs_the_verb_create() {
    let world = World::new();
    let admin = admin(&world).await;
    admin.create(&format!("{HERE}/pods"), &pod("p", "n1")).await;
    let alice = alice_with(&admin, &["get", "patch", "update"], &["*"]).await;
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "new"}}).to_string();
    let applied = alice.call(Method::PATCH, &format!("{HERE}/configmaps/new?fieldManager=t"), APPLY, map).await;
    let lease = "/apis/coordination.k8s.io/v1/namespaces/default/leases/new";
    let mut responses = vec![applied, alice.put(lease, &json!({"metadata": {"name": "new"}})).await];
    for stream in ["exec", "attach", "portforward"] {
        responses.push(alice.get(&format!("{HERE}/pods/p/{stream}")).await);
    }
    for (code, status) in responses {
        assert_eq!(code, StatusCode::FORBIDDEN, "{status}");
        assert!(status["message"].as_str().unwrap().contains("cannot create resource"), "{status}");
    }
}

#[tokio::test]
async fn no_verb_or_patch_type_takes_a_pod_subresource_beyond_its_fields() {
    let world = World::new();
    let api = admin(&world).await;
    let before = api.create(&format!("{HERE}/pods"), &pod("p", "")).await;

    let mut changed = before.clone();
    changed["spec"]["serviceAccountName"] = json!("other");
    changed["spec"]["containers"][0]["image"] = json!("other");
    changed["metadata"] =
        json!({"name": "p", "ownerReferences": [{"apiVersion": "v1", "kind": "Pod", "name": "o", "uid": "u"}]});
    let operations = json!([{"op": "replace", "path": "/spec", "value": changed["spec"]}]);

    for subresource in ["status", "resize", "ephemeralcontainers"] {
        for (method, content_type, query, body) in [
            (Method::PUT, "application/json", "", &changed),
            (Method::PATCH, "application/merge-patch+json", "", &changed),
            (Method::PATCH, "application/strategic-merge-patch+json", "", &changed),
            (Method::PATCH, "application/json-patch+json", "", &operations),
            (Method::PATCH, APPLY, "?fieldManager=t&force=true", &changed),
        ] {
            let path = format!("{HERE}/pods/p/{subresource}{query}");
            let (code, after) = api.call(method, &path, content_type, body.to_string()).await;
            assert_eq!(code, StatusCode::OK, "{subresource} {content_type}: {after}");
            assert_eq!(after["spec"], before["spec"], "{subresource} {content_type}");
            assert!(after["metadata"]["ownerReferences"].is_null(), "{subresource} {content_type}");
        }
    }
}

#[tokio::test]
async fn a_node_gives_itself_no_secret_and_no_lasting_token() {
    let world = World::new();
    let admin = admin(&world).await;
    admin.create(&format!("{HERE}/secrets"), &json!({"metadata": {"name": "s"}})).await;
    let uid = admin.create("/api/v1/nodes", &json!({"metadata": {"name": "n1"}})).await["metadata"]["uid"].clone();
    let node = admin.as_user("system:node:n1", &["system:nodes"]);
    let mut mirror = pod("m", "n1");
    mirror["metadata"]["annotations"] = json!({"kubernetes.io/config.mirror": "x"});
    mirror["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "v1", "kind": "Node", "name": "n1", "uid": uid, "controller": true}]);
    let mut with_secret = mirror.clone();
    with_secret["spec"]["volumes"] = json!([{"name": "v", "secret": {"secretName": "s"}}]);
    assert_eq!(node.post(&format!("{HERE}/pods"), &with_secret).await.0, StatusCode::FORBIDDEN);
    node.create(&format!("{HERE}/pods"), &mirror).await;
    for metadata in [json!({"annotations": null}), json!({"labels": {"app": "web"}})] {
        let (code, _) = node.merge(&format!("{HERE}/pods/m/status"), &json!({"metadata": metadata})).await;
        assert_eq!(code, StatusCode::FORBIDDEN, "{metadata}");
    }
    assert_eq!(node.get(&format!("{HERE}/secrets/s")).await.0, StatusCode::FORBIDDEN);
    assert_eq!(node.get("/api/v1/pods").await.0, StatusCode::FORBIDDEN);
    assert_eq!(node.get("/api/v1/pods?fieldSelector=spec.nodeName=n1").await.0, StatusCode::OK);

    let uid = admin.create(&format!("{HERE}/pods"), &pod("p", "n1")).await["metadata"]["uid"].clone();
    let bound = json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": uid});
    let token =
        async |spec: Value| node.post(&format!("{HERE}/serviceaccounts/default/token"), &json!({"spec": spec})).await.0;
    eventually("a bound token is issued", async || {
        token(json!({"boundObjectRef": bound})).await == StatusCode::CREATED
    })
    .await;
    assert_eq!(token(json!({})).await, StatusCode::FORBIDDEN);
    assert_eq!(token(json!({"boundObjectRef": bound, "audiences": ["vault"]})).await, StatusCode::FORBIDDEN);
}
