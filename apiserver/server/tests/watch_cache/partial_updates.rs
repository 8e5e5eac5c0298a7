//! Updates that decode a part of their object give what whole ones give.

use crate::guards::{HERE, pod};
use crate::webhooks::{configure, setup, webhook};
use crate::world::{Api, eventually};
use http::StatusCode;
use serde_json::{Value, json};

/// A consistent list waits for the watch cache, whose copy the next update then starts from.
async fn sync_cache(api: &Api, collection: &str) {
    assert_eq!(api.get(collection).await.0, StatusCode::OK);
}

fn without_times(mut object: Value) -> Value {
    object["metadata"]["resourceVersion"].take();
    let entries = object["metadata"]["managedFields"].as_array_mut().expect("the object has field managers");
    for entry in entries.iter_mut() {
        entry["time"].take();
    }
    entries.sort_by_key(Value::to_string);
    object
}

#[tokio::test]
async fn a_status_update_stores_what_its_dry_run_shows() {
    let (_world, api, _) = setup().await;
    let pods = format!("{HERE}/pods");
    let mut labelled = pod("p", "n1");
    labelled["metadata"]["labels"] = json!({"a": "1"});
    api.create(&pods, &labelled).await;

    // A dry run decodes the whole object.
    for (manager, patch) in [
        ("kubelet", json!({"status": {"phase": "Running", "podIP": "10.0.0.1"}})),
        ("other", json!({"metadata": {"labels": {"a": "2"}}})),
        ("other", json!({"status": {"message": "m"}})),
        ("kubelet", json!({"status": {"message": "n"}, "spec": {"containers": [{"name": "x", "image": "x"}]}})),
    ] {
        sync_cache(&api, &pods).await;
        let path = format!("{pods}/p/status?fieldManager={manager}");
        let (_, expected) = api.merge(&format!("{path}&dryRun=All"), &patch).await;
        let (code, written) = api.merge(&path, &patch).await;

        assert_eq!(code, StatusCode::OK, "{written}");
        assert_eq!(api.get(&format!("{pods}/p")).await.1, written);
        assert_eq!(without_times(written), without_times(expected), "{patch}");
    }
}

#[tokio::test]
async fn a_restart_is_judged_by_the_containers_own_policy() {
    let (_world, api, _) = setup().await;
    let pods = format!("{HERE}/pods");

    for (name, of_pod, of_container, expected) in
        [("a", "Never", "Always", StatusCode::OK), ("b", "Always", "Never", StatusCode::UNPROCESSABLE_ENTITY)]
    {
        let mut sent = pod(name, "n1");
        sent["spec"]["restartPolicy"] = of_pod.into();
        sent["spec"]["containers"] = json!([{"name": "c", "image": "i", "restartPolicy": of_container}]);
        api.create(&pods, &sent).await;

        let mut codes = Vec::new();
        for state in [json!({"terminated": {"exitCode": 0}}), json!({"running": {}})] {
            sync_cache(&api, &pods).await;
            let report = json!({"status": {"containerStatuses": [{"name": "c", "state": state}]}});
            codes.push(api.merge(&format!("{pods}/{name}/status"), &report).await.0);
        }
        assert_eq!(codes, [StatusCode::OK, expected], "{name}");
    }
}

#[tokio::test]
async fn a_webhook_sees_a_status_update_whole_and_once() {
    let (_world, api, mock) = setup().await;
    let pods = format!("{HERE}/pods");
    let created = api.create(&pods, &pod("p", "n1")).await;
    configure(&api, "validating", &[webhook("allow", &mock, "/allow", &["pods/status"])]).await;

    sync_cache(&api, &pods).await;
    let (code, _) = api.merge(&format!("{pods}/p/status"), &json!({"status": {"phase": "Running"}})).await;
    assert_eq!(code, StatusCode::OK);

    let seen: Vec<_> = mock.take().iter().map(|call| call.body["request"]["object"]["spec"].clone()).collect();
    assert_eq!(seen, [created["spec"].clone()]);
}

#[tokio::test]
async fn a_renewal_follows_what_admission_was_told_through_another_server() {
    const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
    let (world, api, mock) = setup().await;
    let other = world.client(&world.server().await, Some("admin"));
    let lease = json!({"metadata": {"name": "n1"}});
    eventually("the Lease is created", async || api.post(LEASES, &lease).await.0.is_success()).await;

    let node = api.as_user("system:node:n1", &["system:nodes"]);
    let renew = async |number: u32| {
        sync_cache(&api, LEASES).await;
        node.merge(&format!("{LEASES}/n1"), &json!({"spec": {"leaseTransitions": number}})).await.0
    };

    // These take several ticks, after which the server assumes that admission's configuration stays.
    for number in 0..5 {
        assert_eq!(renew(number).await, StatusCode::OK);
    }
    configure(&other, "validating", &[webhook("elsewhere", &mock, "/deny", &["pods"])]).await;
    assert_eq!(renew(5).await, StatusCode::OK);

    configure(&other, "validating", &[webhook("deny", &mock, "/deny", &["leases"])]).await;
    assert_eq!(renew(6).await, StatusCode::FORBIDDEN);
}

#[tokio::test]
async fn an_event_follows_what_admission_was_told_through_another_server() {
    const EVENTS: &str = "/api/v1/namespaces/default/events";
    let (world, api, mock) = setup().await;
    let other = world.client(&world.server().await, Some("admin"));
    let event = json!({"metadata": {"generateName": "e"}, "involvedObject": {"kind": "Pod", "namespace": "default"}});
    let count = async || api.get(EVENTS).await.1["items"].as_array().expect("a list").len();

    for (resource, code, stored) in [("pods", StatusCode::CREATED, 1), ("events", StatusCode::FORBIDDEN, 0)] {
        let begun = std::time::Instant::now();
        let is_quiet = async || api.post(EVENTS, &event).await.0.is_success() && begun.elapsed().as_secs() >= 2;
        eventually("the server assumes that admission's configuration stays", is_quiet).await;
        let before = count().await;

        configure(&other, "validating", &[webhook(resource, &mock, "/deny", &[resource])]).await;

        assert_eq!(api.post(EVENTS, &event).await.0, code);
        assert_eq!(count().await, before + stored);
    }
    assert_eq!(mock.take().len(), 1);
}

#[tokio::test]
async fn a_status_update_that_changes_nothing_keeps_the_resource_version() {
    let (_world, api, _) = setup().await;
    let pods = format!("{HERE}/pods");
    let created = api.create(&pods, &pod("p", "n1")).await;

    sync_cache(&api, &pods).await;
    let (code, patched) = api.merge(&format!("{pods}/p/status"), &json!({"status": {}})).await;

    assert_eq!((code, patched), (StatusCode::OK, created));
}
