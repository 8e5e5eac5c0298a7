//! Conversion webhooks. v1 has `hostPort`, v2 has `host` and `port`.

use super::{DEFINITIONS, apply, definition, establish};
use crate::guards::admin;
use crate::histories::apply_as;
use crate::webhooks::webhook;
use crate::world::{Api, Mock, Received, World, eventually, json_response};
use bytes::Bytes;
use http::{Method, Response, StatusCode};
use serde_json::{Value, json};

const V1: &str = "/apis/example.com/v1/namespaces/default/widgets";
const V2: &str = "/apis/example.com/v2/namespaces/default/widgets";
const KEYS: &str = "/registry/example.com/widgets/default";

/// Converts, except for objects whose host asks for a fault.
fn respond(received: &Received) -> Option<Response<Bytes>> {
    let request = &received.body["request"];
    if received.body["kind"] == "AdmissionReview" {
        let response = json!({"uid": request["uid"], "allowed": request["object"]["spec"]["host"] != "denied"});
        return json_response(
            &json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response}),
        );
    }
    let mut response =
        json!({"uid": request["uid"], "result": {"status": "Success"}, "convertedObjects": request["objects"]});
    let mut fault = String::new();
    for object in response["convertedObjects"].as_array_mut()? {
        let text = |key: &str| object["spec"][key].as_str().unwrap_or_default().to_owned();
        let (host, port) =
            text("hostPort").split_once(':').map_or((text("host"), text("port")), |(a, b)| (a.into(), b.into()));
        object["spec"] = match request["desiredAPIVersion"].as_str()? {
            "example.com/v1" => json!({"hostPort": format!("{host}:{port}")}),
            _ => json!({"host": host, "port": port}),
        };
        object["apiVersion"] = request["desiredAPIVersion"].clone();
        fault.push_str(&host);
    }
    match fault {
        _ if fault.contains("failure") => response["result"] = json!({"status": "Failure", "message": "not today"}),
        _ if fault.contains("rename") => response["convertedObjects"][0]["metadata"]["name"] = json!("other"),
        _ if fault.contains("rubbish") => return Some(Response::new("<html>".into())),
        _ => {}
    }
    json_response(&json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "ConversionReview", "response": response}))
}

fn versions(storage: &str) -> Value {
    let version = |name: &str, fields: &[&str]| {
        let properties: serde_json::Map<_, _> =
            fields.iter().map(|field| ((*field).into(), json!({"type": "string"}))).collect();
        json!({"name": name, "served": true, "storage": name == storage,
            "selectableFields": [{"jsonPath": format!(".spec.{}", fields[0])}],
            "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": {"type": "object", "properties": properties}}}}})
    };
    json!([version("v1", &["hostPort"]), version("v2", &["host", "port"])])
}

async fn set_up(world: &World) -> (Api, Mock) {
    let api = admin(world).await;
    let mock = Mock::start(world, "converter", respond).await;
    let mut crd = definition(&json!({}));
    crd["spec"]["versions"] = versions("v1");
    crd["spec"]["conversion"] = json!({"strategy": "Webhook",
        "webhook": {"clientConfig": mock.client_config("/convert"), "conversionReviewVersions": ["v1"]}});
    establish(&api, &crd).await;
    (api, mock)
}

fn v1(name: &str, host_port: &str) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": name}, "spec": {"hostPort": host_port}})
}

fn v2(name: &str, host: &str) -> Value {
    json!({"apiVersion": "example.com/v2", "kind": "Widget", "metadata": {"name": name}, "spec": {"host": host, "port": "80"}})
}

async fn stored(world: &World, name: &str) -> Value {
    serde_json::from_slice(&world.stored(&format!("{KEYS}/{name}")).await.expect("stored")).expect("JSON")
}

fn specs(list: &Value) -> Vec<String> {
    list["items"].as_array().expect("a list").iter().map(|item| item["spec"].to_string()).collect()
}

#[tokio::test]
async fn a_manager_keeps_its_fields_in_a_version_that_is_no_longer_served() {
    let world = World::new();
    let (api, _mock) = set_up(&world).await;
    apply_as(&api, "new", &format!("{V2}/a"), &v2("a", "first")).await;

    let mut versions = versions("v1");
    versions[1]["served"] = false.into();
    api.merge(&format!("{DEFINITIONS}/widgets.example.com"), &json!({"spec": {"versions": versions}})).await;
    eventually("v2 is not served", async || api.get(V2).await.0 == StatusCode::NOT_FOUND).await;

    assert_eq!(apply_as(&api, "old", &format!("{V1}/a"), &v1("a", "second:80")).await.0, StatusCode::CONFLICT);
}

#[tokio::test]
async fn the_object_of_a_deleted_event_is_converted() {
    let world = World::new();
    let (api, _mock) = set_up(&world).await;
    api.create(V1, &v1("a", "first:80")).await;
    let mut watch = api.lines(Method::GET, &format!("{V2}?watch=true")).await;
    let added = watch.next().await.expect("an event");

    api.delete(&format!("{V1}/a")).await;
    let deleted = watch.next().await.expect("an event");
    assert_eq!((&deleted["type"], &deleted["object"]["spec"]), (&json!("DELETED"), &added["object"]["spec"]));
}

#[tokio::test]
async fn every_write_is_stored_in_the_storage_version() {
    let world = World::new();
    let (api, _mock) = set_up(&world).await;
    let path = format!("{V2}/a");
    let host_port = async || stored(&world, "a").await["spec"]["hostPort"].clone();
    let mut object = api.create(V2, &v2("a", "created")).await;
    assert_eq!(
        (host_port().await, &stored(&world, "a").await["apiVersion"]),
        (json!("created:80"), &json!("example.com/v1"))
    );
    object["spec"]["host"] = json!("updated");
    object["metadata"]["finalizers"] = json!(["example.com/hold"]);
    assert_eq!((api.put(&path, &object).await.0, host_port().await), (StatusCode::OK, json!("updated:80")));
    let (_, patched) = api.merge(&path, &json!({"spec": {"port": "81"}})).await;
    assert_eq!((&patched["spec"]["host"], host_port().await), (&json!("updated"), json!("updated:81")));
    let (_, unchanged) = api.merge(&path, &json!({"spec": {"port": "81"}})).await;
    assert_eq!(unchanged["metadata"]["resourceVersion"], patched["metadata"]["resourceVersion"]);
    let (_, marked) = api.delete(&path).await;
    assert_eq!((&marked["spec"]["port"], host_port().await), (&json!("81"), json!("updated:81")));
    for host in ["applied", "again"] {
        assert!(apply(&api, &format!("{V2}/b"), &v2("b", host)).await.0.is_success());
        assert_eq!(api.get(&format!("{V1}/b")).await.1["spec"], json!({"hostPort": format!("{host}:80")}));
    }
}

#[tokio::test]
async fn ownership_follows_a_field_that_is_renamed() {
    let world = World::new();
    let (api, _mock) = set_up(&world).await;
    let path = format!("{V2}/a");
    let apply_as = async |manager: &str, config: &Value| {
        let path = format!("{path}?fieldManager={manager}");
        api.call(Method::PATCH, &path, "application/apply-patch+yaml", config.to_string()).await
    };
    assert!(apply(&api, &format!("{V1}/a"), &v1("a", "first:80")).await.0.is_success());

    let (code, status) = apply_as("other", &v2("a", "second")).await;
    assert_eq!(code, StatusCode::CONFLICT, "{status}");
    assert_eq!(status["details"]["causes"][0]["field"], ".spec.hostPort");

    // An update takes the field, so its former owner has nothing left.
    let (_, updated) = api.merge(&path, &json!({"spec": {"host": "third"}})).await;
    let owners = updated["metadata"]["managedFields"].as_array().unwrap();
    assert!(owners.iter().all(|entry| entry["manager"] != "me"), "{updated}");
}

#[tokio::test]
async fn an_applier_drops_a_field_that_it_stated_in_another_version() {
    let world = World::new();
    let api = admin(&world).await;
    let path = |version: &str| format!("/apis/autoscaling/{version}/namespaces/default/horizontalpodautoscalers/a");
    let autoscaler = |version: &str| {
        json!({"apiVersion": format!("autoscaling/{version}"), "kind": "HorizontalPodAutoscaler", "metadata": {"name": "a"},
            "spec": {"maxReplicas": 3, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"}}})
    };
    let mut with_target = autoscaler("v1");
    with_target["spec"]["targetCPUUtilizationPercentage"] = json!(35);
    assert!(apply(&api, &path("v1"), &with_target).await.0.is_success());

    let (code, applied) = apply(&api, &path("v2"), &autoscaler("v2")).await;

    assert_eq!(code, StatusCode::OK, "{applied}");
    assert_eq!(applied["spec"]["metrics"][0]["resource"]["target"]["averageUtilization"], 80, "the default");
}

#[tokio::test]
async fn a_list_of_mixed_versions_takes_one_review_and_an_update_migrates_storage() {
    let world = World::new();
    let (api, mock) = set_up(&world).await;

    for name in ["a", "b"] {
        api.create(V1, &v1(name, &format!("{name}:80"))).await;
    }
    assert!(mock.take().is_empty(), "the storage version needs no conversion");

    api.merge(&format!("{DEFINITIONS}/widgets.example.com"), &json!({"spec": {"versions": versions("v2")}})).await;
    eventually("an update that changes nothing migrates the object", async || {
        api.merge(&format!("{V1}/b"), &json!({})).await;
        stored(&world, "b").await["apiVersion"] == "example.com/v2"
    })
    .await;
    api.create(V2, &v2("c", "c")).await;
    mock.take();

    assert_eq!(
        specs(&api.get(V1).await.1),
        [r#"{"hostPort":"a:80"}"#, r#"{"hostPort":"b:80"}"#, r#"{"hostPort":"c:80"}"#]
    );
    let [review] = &mock.take()[..] else { panic!("one review") };
    assert_eq!(review.body["request"]["objects"].as_array().map(Vec::len), Some(2));

    let selected = api.get(&format!("{V2}?fieldSelector=spec.host!%3Db&limit=1")).await.1;
    assert_eq!(specs(&selected), [r#"{"host":"a","port":"80"}"#]);
    let token = selected["metadata"]["continue"].as_str().expect("a token");
    let rest = api.get(&format!("{V2}?fieldSelector=spec.host!%3Db&continue={token}")).await.1;
    assert_eq!(specs(&rest), [r#"{"host":"c","port":"80"}"#]);

    api.delete(&format!("{V1}?fieldSelector=spec.hostPort%3Dc:80")).await;
    assert_eq!(specs(&api.get(V2).await.1).len(), 2);
}

#[tokio::test]
async fn watchers_share_one_review_and_select_by_converted_fields() {
    let world = World::new();
    let (api, mock) = set_up(&world).await;
    api.create(V1, &v1("a", "h:1")).await;
    let mut watches = Vec::new();
    for _ in 0..5 {
        watches
            .push(api.lines(Method::GET, &format!("{V2}?watch=1&resourceVersion=0&fieldSelector=spec.host%3Dh")).await);
    }
    for (change, kind, port) in
        [(None, "ADDED", "1"), (Some("h:2"), "MODIFIED", "2"), (Some("other:3"), "DELETED", "2")]
    {
        if let Some(host_port) = change {
            api.merge(&format!("{V1}/a"), &json!({"spec": {"hostPort": host_port}})).await;
        }
        for watch in &mut watches {
            let event = watch.next().await.expect("an event");
            assert_eq!((&event["type"], &event["object"]["spec"]), (&json!(kind), &json!({"host": "h", "port": port})));
        }
        assert_eq!(mock.take().len(), 1, "{kind}");
    }
}

#[tokio::test]
async fn a_failing_webhook_fails_the_request_and_nothing_is_skipped_or_stored() {
    let world = World::new();
    let (api, _mock) = set_up(&world).await;

    for (host, expected) in
        [("failure", "failed: not today"), ("rename", "must have the same name"), ("rubbish", "not JSON")]
    {
        let (code, status) = api.post(V2, &v2("a", host)).await;
        let message = status["message"].as_str().expect("a message");
        assert_eq!(code, StatusCode::INTERNAL_SERVER_ERROR);
        assert!(
            message.starts_with("conversion webhook for example.com/v2, Kind=Widget") && message.contains(expected),
            "{message}"
        );
        assert_eq!(world.stored(&format!("{KEYS}/a")).await, None);
    }

    let mut watch = api.lines(Method::GET, &format!("{V2}?watch=1")).await;
    api.create(V1, &v1("a", "failure:1")).await;
    api.create(V1, &v1("b", "h:1")).await;
    let event = watch.next().await.expect("an event");
    assert_eq!((&event["type"], &event["object"]["code"], watch.next().await), (&json!("ERROR"), &json!(500), None));

    for path in [V2.to_owned(), format!("{V2}/a"), format!("{V2}?fieldSelector=spec.host%3Dh")] {
        assert_eq!(api.get(&path).await.0, StatusCode::INTERNAL_SERVER_ERROR, "{path}");
    }

    assert_eq!(api.delete(&format!("{V1}/a")).await.0, StatusCode::OK);
    assert_eq!(specs(&api.get(V2).await.1).len(), 1, "a failure is not remembered");
}

#[tokio::test]
async fn an_admission_webhook_for_another_version_sees_converted_objects() {
    let world = World::new();
    let (api, mock) = set_up(&world).await;
    let mut hook = webhook("v2", &mock, "/admit", &["widgets"]);
    hook["rules"][0]["apiVersions"] = json!(["v2"]);
    let configuration = json!({"metadata": {"name": "v2"}, "webhooks": [hook]});
    api.create("/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations", &configuration).await;
    assert_eq!(api.post(V1, &v1("a", "denied:1")).await.0, StatusCode::BAD_REQUEST);
    api.create(V1, &v1("a", "allowed:1")).await;
}

#[tokio::test]
async fn a_placeholder_neither_replaces_a_ca_bundle_nor_establishes_a_definition() {
    let world = World::new();
    let (api, _mock) = set_up(&world).await;
    let path = format!("{}/widgets.example.com", super::DEFINITIONS);
    let placeholder = json!({"spec": {"conversion": {"webhook": {"clientConfig": {"caBundle": "Cg=="}}}}});
    assert_eq!(api.merge(&path, &placeholder).await.0, StatusCode::UNPROCESSABLE_ENTITY);

    let mut other = json!({"metadata": {"name": "widgets.example.org"}, "spec": api.get(&path).await.1["spec"]});
    other["spec"]["group"] = "example.org".into();
    other["spec"]["conversion"]["webhook"]["clientConfig"]["caBundle"] = "Cg==".into();
    api.create(super::DEFINITIONS, &other).await;

    let path = format!("{}/widgets.example.org", super::DEFINITIONS);
    crate::world::eventually("it has a reason", async || {
        super::condition(&api.get(&path).await.1, "Established")["reason"] == "InvalidCABundle"
    })
    .await;
}

#[tokio::test]
async fn a_webhook_whose_calls_keep_failing_is_in_the_self_check_until_one_succeeds() {
    let world = World::new();
    let (api, _mock) = set_up(&world).await;
    api.create(V1, &v1("bad", "rubbish:80")).await;
    api.create(V1, &v1("good", "a:80")).await;
    let failing = async || api.get("/xebec.io/v1/selfcheck").await.1["failingConversions"].take();

    for _ in 0..3 {
        assert_eq!(api.get(&format!("{V2}/bad")).await.0, StatusCode::INTERNAL_SERVER_ERROR);
    }
    assert_eq!(failing().await["widgets.example.com"]["count"], 3);

    api.get(&format!("{V2}/good")).await;
    assert_eq!(failing().await, json!({}));
}
