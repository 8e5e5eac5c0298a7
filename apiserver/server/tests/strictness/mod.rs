//! What is rejected, warned of and owned when objects are sent, patched and applied.

use super::world::World;
use super::{MAPS, map};
use http::{Method, StatusCode};
use serde_json::{Value, json};

/// The words are those of kubernetes `test/integration/apiserver/field_validation_test.go`.
#[tokio::test]
async fn keys_that_are_there_twice_are_refused_or_warned_of_in_upstreams_words() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    assert_eq!(api.post(MAPS, &map("a")).await.0, StatusCode::CREATED);

    let post = MAPS.to_owned();
    let one = format!("{MAPS}/a");
    let json = r#"{"metadata": {"name": "b", "name": "c"}, "foo": 1}"#;
    let yaml = "metadata:\n  name: b\n  name: c\nfoo: 1\n";
    let merge = r#"{"data": {"x": "1", "x": "2"}, "foo": 1}"#;
    let operations = r#"[{"op": "add", "path": "/data/x", "path": "/data/y", "value": "1", "foo": 1}]"#;
    let applied = "apiVersion: v1\nkind: ConfigMap\ndata:\n  x: '1'\n  x: '2'\n";
    let again = |line: u32, key: &str| format!("line {line}: key {key:?} already set in map");
    let fields = |fields: [&str; 2]| fields.map(str::to_owned).to_vec();

    let cases = [
        (
            Method::POST,
            &post,
            "application/json",
            json,
            400,
            "strict decoding error: ",
            fields(["duplicate field \"metadata.name\"", "unknown field \"foo\""]),
        ),
        (
            Method::POST,
            &post,
            "application/yaml",
            yaml,
            400,
            "strict decoding error: yaml: unmarshal errors:\n  ",
            vec![again(3, "name"), "unknown field \"foo\"".into()],
        ),
        (
            Method::PATCH,
            &one,
            "application/merge-patch+json",
            merge,
            422,
            "strict decoding error: ",
            fields(["duplicate field \"data.x\"", "unknown field \"foo\""]),
        ),
        (
            Method::PATCH,
            &one,
            "application/strategic-merge-patch+json",
            merge,
            422,
            "strict decoding error: ",
            fields(["duplicate field \"data.x\"", "unknown field \"foo\""]),
        ),
        (
            Method::PATCH,
            &one,
            "application/json-patch+json",
            operations,
            422,
            "strict decoding error: ",
            fields(["json patch unknown field \"[0].foo\"", "json patch duplicate field \"[0].path\""]),
        ),
        (
            Method::PATCH,
            &one,
            "application/apply-patch+yaml",
            applied,
            400,
            "error strict decoding YAML: error converting YAML to JSON: yaml: unmarshal errors:\n  ",
            vec![again(5, "x")],
        ),
    ];

    for (method, path, content_type, body, code, before, found) in cases {
        let strict = format!("{path}?fieldManager=me&force={}&fieldValidation=Strict", content_type.contains("apply"));
        let strict = strict.replace("&force=false", "");
        let (got, status) = api.call(method.clone(), &strict, content_type, body).await;
        let refusal = format!("{before}{}", found.join(", "));
        assert_eq!(got.as_u16(), code, "{content_type}: {status}");
        assert!(status["message"].as_str().is_some_and(|message| message.ends_with(&refusal)), "{status}\n{refusal}");
        for (mode, expected) in [("Warn", found.clone()), ("Ignore", Vec::new())] {
            let path = format!("{}&dryRun=All", strict.replace("Strict", mode));
            let reply = api.send(method.clone(), &path, content_type, body.into()).await;
            assert!(reply.status().is_success(), "{content_type} {mode}: {}", reply.status());
            let warnings = reply.headers().get_all("warning").iter().map(|value| value.to_str().expect("text"));
            let expected = expected.iter().map(|one| format!("299 - \"{}\"", one.replace('"', "\\\"")));
            assert_eq!(warnings.collect::<Vec<_>>(), expected.collect::<Vec<_>>(), "{content_type} {mode}");
        }
    }
}

#[tokio::test]
async fn an_update_creates_a_lease_that_is_gone_unless_it_names_its_uid() {
    const LEASE: &str = "/apis/coordination.k8s.io/v1/namespaces/default/leases/gone";
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));

    let with_uid = json!({"metadata": {"name": "gone", "resourceVersion": "7", "uid": "former"}});
    let without = json!({"metadata": {"name": "gone", "resourceVersion": "7"}});

    assert_eq!(api.put(LEASE, &with_uid).await.0, StatusCode::CONFLICT);
    assert_eq!(api.put(LEASE, &without).await.0, StatusCode::CREATED);
}

#[tokio::test]
async fn the_body_of_a_subresource_must_name_the_object_of_its_url() {
    const NAMESPACE: &str = "/api/v1/namespaces/default";
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    world.with_account(&api).await;
    let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    api.create(&format!("{NAMESPACE}/pods"), &pod).await;

    for (path, metadata, code) in [
        ("pods/p/binding", json!({"name": "p", "resourceVersion": "1"}), StatusCode::CONFLICT),
        ("serviceaccounts/default/token", json!({"namespace": "other"}), StatusCode::BAD_REQUEST),
        ("serviceaccounts/default/token", json!({"name": "other"}), StatusCode::UNPROCESSABLE_ENTITY),
    ] {
        let body = json!({"metadata": metadata, "target": {"name": "n"}});
        assert_eq!(api.post(&format!("{NAMESPACE}/{path}"), &body).await.0, code, "{body}");
    }

    let scale = json!({"metadata": {"name": "r", "namespace": "other"}});
    assert_eq!(
        api.put(&format!("{NAMESPACE}/replicationcontrollers/r/scale"), &scale).await.0,
        StatusCode::BAD_REQUEST
    );
}

#[tokio::test]
async fn who_applies_a_scale_owns_the_replicas_until_another_takes_them() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));

    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "d"},
        "spec": {"selector": {"matchLabels": {"a": "b"}}, "template": template}});
    let deployments = "/apis/apps/v1/namespaces/default/deployments";
    assert_eq!(api.post(deployments, &deployment).await.0, StatusCode::CREATED);

    let apply = |manager: &str, replicas: i64| {
        let path = format!("{deployments}/d/scale?fieldManager={manager}");
        let scale = json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "spec": {"replicas": replicas}});
        let api = api.clone();
        async move { api.call(Method::PATCH, &path, "application/apply-patch+yaml", scale.to_string()).await }
    };
    let owner = |object: Value| {
        let entries = object["metadata"]["managedFields"].as_array().cloned().unwrap_or_default();
        let scaled = entries.into_iter().find(|entry| entry["subresource"] == "scale").unwrap_or_default();
        (scaled["manager"].clone(), scaled["operation"].clone(), scaled["fieldsV1"].clone())
    };
    let fields = json!({"f:spec": {"f:replicas": {}}});

    let (code, scale) = apply("one&force=true", 3).await;
    assert_eq!(
        (code, &scale["kind"], &scale["spec"]["replicas"]),
        (StatusCode::OK, &json!("Scale"), &json!(3)),
        "{scale}"
    );
    let (_, stored) = api.get(&format!("{deployments}/d")).await;
    assert_eq!(stored["spec"]["replicas"], 3);
    assert_eq!(owner(stored), (json!("one"), json!("Apply"), fields.clone()));

    let (code, status) = apply("two", 4).await;
    assert_eq!(code, StatusCode::CONFLICT, "{status}");
    assert!(status["message"].as_str().is_some_and(|message| message.contains(".spec.replicas")), "{status}");

    // Whoever scales in the old way takes them over without a word.
    let (code, scale) =
        api.merge(&format!("{deployments}/d/scale?fieldManager=three"), &json!({"spec": {"replicas": 5}})).await;
    assert_eq!((code, &scale["spec"]["replicas"]), (StatusCode::OK, &json!(5)), "{scale}");
    let (_, stored) = api.get(&format!("{deployments}/d")).await;
    assert_eq!(owner(stored), (json!("three"), json!("Update"), fields));
}
