//! What the watch cache speeds up stays correct: selective reads, pages, and updates that start from its copy.

mod compression;
mod differences;
mod memory;
mod partial_updates;
mod projection;

use crate::world::World;
use crate::{MAPS, map};
use futures::StreamExt as _;
use http::{Method, StatusCode};
use serde_json::{Value, json};

fn names(list: &Value) -> Vec<String> {
    let items = list["items"].as_array().expect("a list");
    items.iter().map(|item| item["metadata"]["name"].as_str().expect("a name").to_owned()).collect()
}

#[tokio::test]
async fn indexed_lists_and_watches_follow_a_label_and_pages_keep_their_revision() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    let create = async |number: usize| {
        let mut object = map(&format!("m{number:03}"));
        object["metadata"]["labels"] = json!({"group": (number % 100).to_string()});
        api.create(MAPS, &object).await
    };
    futures::stream::iter(0..520).map(create).buffer_unordered(16).count().await;
    let first = api.get(&format!("{MAPS}?limit=300")).await.1;
    let since = first["metadata"]["resourceVersion"].as_str().unwrap();
    let selected = format!("{MAPS}?labelSelector=group%3D7");
    let mut events = api.lines(Method::GET, &format!("{selected}&watch=true&resourceVersion={since}")).await;

    for (name, group) in [("m001", "2"), ("m007", "8"), ("m400", "7")] {
        let patch = json!({"metadata": {"labels": {"group": group}}});
        assert_eq!(api.merge(&format!("{MAPS}/{name}"), &patch).await.0, StatusCode::OK);
    }
    assert_eq!(api.delete(&format!("{MAPS}/m507")).await.0, StatusCode::OK);
    for expected in [["DELETED", "m007"], ["ADDED", "m400"], ["DELETED", "m507"]] {
        let event = events.next().await.unwrap();
        assert_eq!([&event["type"], &event["object"]["metadata"]["name"]], expected);
    }

    let page = api.get(&format!("{selected}&limit=3")).await.1;
    assert_eq!(names(&page), ["m107", "m207", "m307"]);
    let rest = format!("{selected}&continue={}", page["metadata"]["continue"].as_str().unwrap());
    assert_eq!(names(&api.get(&rest).await.1), ["m400", "m407"]);
    let second =
        api.get(&format!("{MAPS}?limit=300&continue={}", first["metadata"]["continue"].as_str().unwrap())).await.1;
    assert_eq!(second["metadata"]["resourceVersion"], since);
    assert_eq!(names(&second), (300..520).map(|number| format!("m{number}")).collect::<Vec<_>>());
}

#[tokio::test]
async fn an_update_sees_what_was_just_written_through_another_server() {
    let world = World::new();
    let servers =
        [world.client(&world.server().await, Some("admin")), world.client(&world.server().await, Some("admin"))];
    let path = format!("{MAPS}/x");
    let mut object = servers[0].create(MAPS, &map("x")).await;
    for api in &servers {
        assert_eq!(names(&api.get(MAPS).await.1), ["x"]);
    }
    for round in 0..50 {
        let one = &servers[round % 2];
        let other = &servers[(round + 1) % 2];
        let stale = object.clone();
        object["data"]["a"] = "2".into();
        assert_eq!(one.put(&path, &object).await.0, StatusCode::OK);
        assert_eq!(other.put(&path, &stale).await.0, StatusCode::CONFLICT);
        // Against the older copy this would change nothing.
        object = other.merge(&path, &json!({"data": {"a": "1"}})).await.1;
        assert_eq!(one.get(&path).await.1, object);
    }
}

#[tokio::test]
async fn a_pod_gets_the_zone_of_a_node_that_was_just_created() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    world.with_account(&api).await;
    let zone_of_pod = async |name: &str, node: &str| {
        let spec = json!({"nodeName": node, "containers": [{"name": "c", "image": "i"}]});
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
        let created = api.create("/api/v1/namespaces/default/pods", &pod).await;
        created["metadata"]["labels"]["topology.kubernetes.io/zone"].clone()
    };
    assert_eq!(zone_of_pod("early", "n0").await, Value::Null);
    for name in (0..20).map(|number| format!("n{number}")) {
        let metadata = json!({"name": name, "labels": {"topology.kubernetes.io/zone": name}});
        api.create("/api/v1/nodes", &json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata})).await;
        assert_eq!(zone_of_pod(&name, &name).await, name);
    }
}

#[tokio::test]
async fn a_watch_with_the_largest_timeout_is_served() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    api.create(MAPS, &map("x")).await;
    assert_eq!(names(&api.get(MAPS).await.1), ["x"]);

    let path = format!("{MAPS}?watch=true&allowWatchBookmarks=true&timeoutSeconds={}", i64::MAX);
    let mut events = api.lines(Method::GET, &path).await;
    assert_eq!(events.next().await.unwrap()["type"], "ADDED");
}
