//! What the watch caches leave out or share is served all the same (ADR 0202).

use super::names;
use crate::guards::{HERE, pod};
use crate::world::{Api, World};
use http::{Method, StatusCode};
use serde_json::{Value, json};

const EVENTS: &str = "/api/v1/namespaces/default/events";

fn event(name: &str, pod: &str) -> Value {
    json!({"metadata": {"name": name}, "involvedObject": {"kind": "Pod", "namespace": "default", "name": pod}})
}

async fn caches_events(api: &Api) -> bool {
    let metrics = api.get("/metrics").await.1;
    let mut lines = metrics.as_str().expect("text").lines();
    lines.any(|line| line.starts_with("apiserver_storage_objects{") && line.contains("\"events\""))
}

#[tokio::test]
async fn events_are_listed_and_deleted_without_a_cache() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    for (name, pod) in [("a", "p"), ("b", "q"), ("c", "p")] {
        api.create(EVENTS, &event(name, pod)).await;
    }

    let first = api.get(&format!("{EVENTS}?limit=2")).await.1;
    assert_eq!((names(&first), &first["metadata"]["remainingItemCount"]), (vec!["a".into(), "b".into()], &json!(1)));
    let rest = format!("{EVENTS}?limit=2&continue={}", first["metadata"]["continue"].as_str().unwrap());
    for (path, expected) in [
        (rest, &["c"][..]),
        (format!("{EVENTS}?resourceVersion=0"), &["a", "b", "c"]),
        (format!("{EVENTS}?fieldSelector=involvedObject.name%3Dp"), &["a", "c"]),
        (format!("{EVENTS}?fieldSelector=metadata.name%3Db"), &["b"]),
        ("/apis/events.k8s.io/v1/events?fieldSelector=regarding.name%3Dq".to_owned(), &["b"]),
    ] {
        assert_eq!(names(&api.get(&path).await.1), expected, "{path}");
    }

    assert_eq!(api.delete(EVENTS).await.0, StatusCode::OK);
    assert_eq!(api.get(EVENTS).await.1["items"], json!([]));
    assert!(!caches_events(&api).await);
}

#[tokio::test]
async fn the_first_watch_of_events_continues_from_a_list_that_took_long() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    let list = api.get(EVENTS).await.1;
    let since = list["metadata"]["resourceVersion"].as_str().unwrap();
    api.create(EVENTS, &event("meanwhile", "p")).await;
    // More than a cache usually replays.
    world.advance_revision(1500).await;

    let mut changes = api.lines(Method::GET, &format!("{EVENTS}?watch=true&resourceVersion={since}")).await;

    let change = changes.next().await.unwrap();
    assert_eq!([&change["type"], &change["object"]["metadata"]["name"]], ["ADDED", "meanwhile"], "{change}");
    assert!(caches_events(&api).await);
}

#[tokio::test]
async fn pods_of_one_template_are_listed_watched_and_updated_as_they_are_stored() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    world.with_account(&api).await;
    let pods = format!("{HERE}/pods");
    let mut changes = api.lines(Method::GET, &format!("{pods}?watch=true")).await;

    let mut written = Vec::new();
    for number in 0..4 {
        let mut sent = pod(&format!("web-{number}"), &format!("n{number}"));
        sent["metadata"]["generateName"] = "web-".into();
        let created = api.create(&pods, &sent).await;
        assert_eq!(changes.next().await.unwrap()["object"], created);

        let status = json!({"status": {"phase": "Running", "podIP": format!("10.0.0.{}", number + 1)}});
        let (code, running) = api.merge(&format!("{pods}/web-{number}/status"), &status).await;
        assert_eq!((code, &running["spec"]), (StatusCode::OK, &created["spec"]));
        assert_eq!(changes.next().await.unwrap()["object"], running);
        written.push(running);
    }

    let list = api.get(&pods).await.1;
    assert_eq!(list["items"].as_array().unwrap().len(), written.len());
    for (listed, written) in list["items"].as_array().unwrap().iter().zip(&written) {
        assert_eq!(
            ["metadata", "spec", "status"].map(|part| &listed[part]),
            ["metadata", "spec", "status"].map(|part| &written[part])
        );
    }
    assert_eq!(names(&api.get(&format!("{pods}?fieldSelector=status.podIP%3D10.0.0.3")).await.1), ["web-2"]);
}
