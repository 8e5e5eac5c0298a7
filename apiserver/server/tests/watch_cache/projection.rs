//! The projection of Nodes that every node watches.

use crate::MAPS;
use crate::world::World;
use http::{Method, StatusCode};
use serde_json::json;
use xebec_api::typed::node_network::{HEADER, NAME};

const NODES: &str = "/api/v1/nodes";

#[tokio::test]
async fn a_projection_has_only_its_fields_and_only_their_changes() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    let projected = api.with(HEADER, NAME);
    let addresses = json!([{"type": "InternalIP", "address": "192.0.2.1"}]);
    let status = json!({"addresses": addresses, "capacity": {"cpu": "2"}});
    api.create(NODES, &json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n"}, "status": status})).await;

    let list = projected.get(NODES).await.1;
    let since = list["metadata"]["resourceVersion"].as_str().unwrap();
    // The first is read from the store, the second from the cache.
    for rule in ["Exact", "NotOlderThan"] {
        let path = format!("{NODES}?resourceVersion={since}&resourceVersionMatch={rule}");
        assert_eq!(projected.get(&path).await.1["items"][0]["status"], json!({"addresses": addresses}));
        assert_eq!(api.get(&path).await.1["items"][0]["status"]["capacity"]["cpu"], "2");
    }

    let mut events = projected.lines(Method::GET, &format!("{NODES}?watch=true&resourceVersion={since}")).await;
    for (path, patch) in [
        ("n/status", json!({"status": {"capacity": {"cpu": "4"}}})),
        ("n", json!({"spec": {"unschedulable": true}})),
        ("n", json!({"spec": {"podCIDR": "10.244.0.0/24", "podCIDRs": ["10.244.0.0/24"]}})),
    ] {
        assert_eq!(api.merge(&format!("{NODES}/{path}"), &patch).await.0, StatusCode::OK);
    }
    assert_eq!(api.delete(&format!("{NODES}/n")).await.0, StatusCode::OK);

    for kind in ["MODIFIED", "DELETED"] {
        let event = events.next().await.unwrap();
        assert_eq!([&event["type"], &event["object"]["spec"]["podCIDR"]], [kind, "10.244.0.0/24"]);
    }
}

#[tokio::test]
async fn a_projection_from_the_cache_is_one_page() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    for name in ["a", "b"] {
        api.create(NODES, &json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}})).await;
    }

    let list = api.get(NODES).await.1;
    let since = list["metadata"]["resourceVersion"].as_str().unwrap();
    let path = format!("{NODES}?limit=1&resourceVersion={since}&resourceVersionMatch=NotOlderThan");
    let length = |page: serde_json::Value| page["items"].as_array().unwrap().len();
    assert_eq!(length(api.get(&path).await.1), 1);
    assert_eq!(length(api.with(HEADER, NAME).get(&path).await.1), 2);
}

#[tokio::test]
async fn a_projection_that_is_not_served_is_rejected() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));

    for (name, path) in
        [("other", NODES), (NAME, MAPS), (NAME, "/api/v1/nodes/n"), (NAME, "/api/v1/nodes?labelSelector=a")]
    {
        assert_eq!(api.with(HEADER, name).get(path).await.0, StatusCode::BAD_REQUEST, "{name} of {path}");
    }
}
