//! Details of the protocol in which clients expect upstream's responses.

use super::world::World;
use super::{MAPS, map};
use http::Method;
use serde_json::json;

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
