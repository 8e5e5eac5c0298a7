//! Every served resource, subresource and verb, in both URL shapes, by seven kinds of user.
//!
//! `access_matrix.txt` lists what is not forbidden. With `ACCESS_MATRIX_AGAINST=<directory with ca.crt, admin.crt,
//! admin.key>,<URL>` the test runs against another server, such as a stock kube-apiserver.
//! Requests name objects that do not exist, and change nothing: any response but 403 means that authorization passed.

use super::RBAC;
use crate::world::{Api, World, eventually};
use http::{Method, StatusCode};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use xebec_api::resource::{Resource, resources};

const EXPECTED: &str = include_str!("access_matrix.txt");
const NAMESPACE: &str = "matrix";
const USERS: [(&str, &str, &str); 7] = [
    ("anonymous", "system:anonymous", "system:unauthenticated"),
    ("user", "user", "system:authenticated"),
    ("viewer", "viewer", "system:authenticated"),
    ("editor", "editor", "system:authenticated"),
    ("owner", "owner", "system:authenticated"),
    ("node", "system:node:n1", "system:nodes"),
    ("bootstrap", "system:bootstrap:abcdef", "system:bootstrappers"),
];

/// Binds the namespace's users. `view` and `edit` are aggregated by a controller, so their parts are bound here.
async fn bind_users(admin: &Api) {
    admin.post("/api/v1/namespaces", &json!({"metadata": {"name": NAMESPACE}})).await;
    for (user, role) in [
        ("viewer", "system:aggregate-to-view"),
        ("editor", "system:aggregate-to-view"),
        ("editor", "system:aggregate-to-edit"),
        ("owner", "cluster-admin"),
    ] {
        let binding = json!({"metadata": {"name": format!("{user}-{role}")}, "roleRef": {"kind": "ClusterRole", "name": role},
            "subjects": [{"kind": "User", "name": user}]});
        admin.post(&format!("{RBAC}/namespaces/{NAMESPACE}/rolebindings"), &binding).await;
    }
    let owner = admin.as_user("owner", &[]);
    let secrets = format!("/api/v1/namespaces/{NAMESPACE}/secrets");
    eventually("the last binding is in effect", async || owner.get(&secrets).await.0 == StatusCode::OK).await;
}

/// Sends one verb; bodies are malformed and watches invalid, so that nothing happens behind authorization.
async fn send(api: &Api, collection: &str, subresource: &str, verb: &str) -> (StatusCode, Value) {
    let object = format!("{collection}/absent{subresource}");
    let (method, path) = match verb {
        "list" => (Method::GET, format!("{collection}?labelSelector=absent")),
        "watch" => (Method::GET, format!("{collection}?watch=true&labelSelector=%21")),
        "create" if subresource.is_empty() => (Method::POST, collection.to_owned()),
        "deletecollection" => (Method::DELETE, format!("{collection}?labelSelector=absent")),
        "create" => (Method::POST, object),
        "get" => (Method::GET, object),
        "update" => (Method::PUT, object),
        "patch" => (Method::PATCH, object),
        _ => (Method::DELETE, object),
    };
    let body = if matches!(verb, "create" | "update" | "patch") { "{" } else { "" };
    api.call(method, &path, "application/json", body).await
}

/// The lines of one resource: `resource shape user: verbs`.
async fn rows(admin: &Api, resource: &Resource) -> BTreeMap<String, String> {
    let root = match resource.group {
        "" => "/api/v1".to_owned(),
        group => format!("/apis/{group}/{}", resource.version),
    };
    let subresources = resource.subresources.iter().map(|one| (format!("/{}", one.name), &one.verbs));
    let mut rows = BTreeMap::new();
    for (subresource, verbs) in subresources.chain([(String::new(), &resource.verbs)]) {
        for (shape, prefix) in [("cluster", String::new()), ("namespace", format!("/namespaces/{NAMESPACE}"))] {
            let collection = format!("{root}{prefix}/{}", resource.plural);
            let mut allowed = Vec::new();
            for (label, user, group) in USERS {
                let mut passed = Vec::new();
                for verb in verbs.iter().map(|verb| verb.as_str()) {
                    let (code, status) = send(&admin.as_user(user, &[group]), &collection, &subresource, verb).await;
                    assert!(!code.is_server_error(), "{verb} {collection}{subresource}: {status}");
                    if shape == "namespace" && !resource.namespaced {
                        assert!(
                            matches!(code.as_u16(), 403 | 404),
                            "{label}: {verb} {collection}{subresource}: {code}"
                        );
                    }
                    passed.extend((code != StatusCode::FORBIDDEN).then_some(verb));
                }
                let passed = if passed.len() == verbs.len() { "*".to_owned() } else { passed.join(",") };
                allowed.extend((!passed.is_empty()).then(|| format!("{label}={passed}")));
            }
            let name = format!("{}/{}{subresource} {shape}", resource.gvk().api_version(), resource.plural);
            rows.extend((!allowed.is_empty()).then(|| (name, allowed.join(" "))));
        }
    }
    rows
}

#[tokio::test]
async fn each_user_gets_upstreams_verdict_on_every_resource_and_verb() {
    let world = World::new();
    let admin = match std::env::var("ACCESS_MATRIX_AGAINST").ok().as_deref().and_then(|other| other.split_once(',')) {
        Some((directory, url)) => {
            for file in ["ca.crt", "admin.crt", "admin.key"] {
                std::fs::copy(format!("{directory}/{file}"), world.pki(file)).expect("the other server's credentials");
            }
            world.client(url, Some("admin"))
        }
        None => world.client(&world.server().await, Some("admin")),
    };
    bind_users(&admin).await;
    let mut actual = BTreeMap::new();
    for resource in resources() {
        actual.append(&mut rows(&admin, resource).await);
    }
    let actual: Vec<String> = actual.iter().map(|(name, allowed)| format!("{name}: {allowed}")).collect();
    let expected: Vec<&str> = EXPECTED.lines().filter(|line| !line.starts_with('#')).collect();
    let missing =
        expected.iter().filter(|line| !actual.iter().any(|other| other == *line)).map(|line| format!("- {line}"));
    let extra = actual.iter().filter(|line| !expected.contains(&line.as_str())).map(|line| format!("+ {line}"));
    let differences: Vec<String> = missing.chain(extra).collect();
    assert!(differences.is_empty(), "\n{}", differences.join("\n"));
}
