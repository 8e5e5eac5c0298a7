//! Details of the protocol in which clients expect upstream's responses.

use super::world::World;
use super::{MAPS, map};
use http::Method;
use http_body_util::BodyExt as _;
use serde_json::json;
use xebec_api::codec;

#[tokio::test]
async fn requests_that_upstream_rejects_are_rejected_with_its_code() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    api.create(MAPS, &map("a")).await;
    let one = format!("{MAPS}/a");
    let accepting = |kind: &str| api.with("accept", &format!("application/json;as={kind};v=v1;g=meta.k8s.io"));
    let versioned = json!({"metadata": {"name": "b", "resourceVersion": "5"}});
    for (index, (expected, (code, status))) in [
        (400, api.put(&one, &json!({})).await),
        (500, api.post(MAPS, &versioned).await),
        (404, api.get(&format!("{MAPS}/b")).await),
        (422, api.merge(&one, &json!({"kind": "Secret"})).await),
        (422, api.merge(&one, &json!({"metadata": {"uid": "another"}})).await),
        (406, accepting("PartialObjectMetadata").get(MAPS).await),
        (406, accepting("PartialObjectMetadataList").get(&one).await),
        (400, accepting("Table").get(&format!("{MAPS}?includeObject=Some")).await),
        (422, api.get("/api/v1/namespaces/default/pods/p/log?tailLines=-1").await),
    ]
    .into_iter()
    .enumerate()
    {
        assert_eq!(code.as_u16(), expected, "case {index}: {status}");
    }
}

#[tokio::test]
async fn a_health_check_has_its_own_path_and_can_be_excluded() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    let code = async |path: &str| api.send(Method::GET, path, "", Default::default()).await.status().as_u16();
    assert_eq!([code("/readyz/etcd").await, code("/readyz/nothing").await], [200, 404]);
    world.silence(true);
    assert_eq!(
        [code("/readyz/etcd").await, code("/readyz/ping").await, code("/readyz?exclude=etcd").await],
        [500, 200, 200]
    );
    world.silence(false);
}

#[tokio::test]
async fn discovery_has_upstreams_storage_version_hash() {
    let world = World::new();
    let (_, list) = world.client(&world.server().await, Some("admin")).get("/api/v1").await;
    let hash = |name: &str| {
        list["resources"].as_array().unwrap().iter().find(|each| each["name"] == name).unwrap()["storageVersionHash"]
            .clone()
    };
    assert_eq!([hash("configmaps"), hash("bindings")], [json!("qFsyl6wFWjQ="), json!(null)]);
}

#[tokio::test]
async fn a_put_with_the_resource_version_0_is_unconditional() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    api.create(MAPS, &map("a")).await;
    let changed = json!({"metadata": {"name": "a", "resourceVersion": "0"}, "data": {"k": "new"}});
    assert_eq!(api.put(&format!("{MAPS}/a"), &changed).await.1["data"], changed["data"]);
}

#[tokio::test]
async fn a_write_responds_with_what_a_read_returns() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    world.with_account(&api).await;

    let spec = json!({"containers": [{"name": "c", "image": "i", "resources": {"limits": {"cpu": "0.5"}}}]});
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    let set = json!({"selector": {"matchLabels": {"a": "b"}}, "template": {"metadata": {"labels": {"a": "b"}}, "spec": spec},
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}]});
    let scaled =
        json!({"maxReplicas": 2, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"}});

    for (path, spec) in [
        ("/api/v1/namespaces/default/pods", spec),
        ("/api/v1/namespaces/default/services", json!({"type": "NodePort", "ports": [{"port": 80}]})),
        ("/apis/apps/v1/namespaces/default/statefulsets", set),
        ("/apis/autoscaling/v1/namespaces/default/horizontalpodautoscalers", scaled),
    ] {
        for (name, media) in [("json", "application/json"), ("protobuf", codec::CONTENT_TYPE_PROTOBUF)] {
            let api = api.with("accept", media);
            let one = format!("{path}/{name}");
            let send = async |method: Method, path: &str, content_type: &str, body: String| {
                let response = api.send(method, path, content_type, body.into()).await;
                assert!(response.status().is_success(), "{path}: {}", response.status());
                assert_eq!(response.headers()["content-type"], media);
                codec::decode_any(&response.into_body().collect().await.unwrap().to_bytes()).unwrap()
            };
            let object = json!({"metadata": {"name": name}, "spec": spec});
            let created = send(Method::POST, path, "application/json", object.to_string()).await;
            assert_eq!(created, send(Method::GET, &one, "", String::new()).await);
            let patch = json!({"metadata": {"annotations": {"k": "\"\n"}}});
            let patched = send(Method::PATCH, &one, "application/merge-patch+json", patch.to_string()).await;
            assert_eq!(patched["metadata"]["annotations"]["k"], "\"\n");
            assert_eq!(patched, send(Method::GET, &one, "", String::new()).await);
        }
    }
}
