//! The rules of later releases that take more than validation: admission, conversion and tables.

use super::{put_version, set_version};
use crate::world::{Api, World, eventually};
use http::StatusCode;
use serde_json::{Value, json};
use xebec_api::{GroupVersionKind, codec};

const PODS: &str = "/api/v1/namespaces/default/pods";
const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

async fn cluster_at(world: &World, version: &str) -> Api {
    let api = world.client(&world.server().await, Some("admin"));
    world.with_account(&api).await;
    set_version(&api, version).await;
    api
}

fn pod_with(resources: Value) -> Value {
    json!({"metadata": {"name": "p"},
        "spec": {"nodeName": "n", "resources": resources, "containers": [{"name": "c", "image": "i"}]}})
}

#[tokio::test]
async fn a_pod_is_resized_as_a_whole_if_its_node_declares_that_and_is_large_enough() {
    let world = World::new();
    let api = cluster_at(&world, "1.36").await;
    api.create("/api/v1/nodes", &json!({"metadata": {"name": "n"}, "status": {"capacity": {"cpu": "4"}}})).await;
    api.create(PODS, &pod_with(json!({"requests": {"cpu": "1"}}))).await;
    let resize = async |cpu: &str| {
        api.merge(&format!("{PODS}/p/resize"), &json!({"spec": {"resources": {"requests": {"cpu": cpu}}}})).await
    };

    let (code, refusal) = resize("2").await;
    assert_eq!(code, StatusCode::FORBIDDEN);
    assert!(refusal["message"].as_str().unwrap().contains("InPlacePodLevelResourcesVerticalScaling"), "{refusal}");

    let declared = json!({"status": {"declaredFeatures": ["InPlacePodLevelResourcesVerticalScaling"]}});
    api.merge("/api/v1/nodes/n/status", &declared).await;
    eventually("admission sees the node", async || resize("2").await.0 == StatusCode::OK).await;
    assert_eq!(api.get(&format!("{PODS}/p")).await.1["spec"]["resources"]["requests"]["cpu"], "2");
    assert_eq!(resize("5").await.1["details"]["causes"], json!([{"reason": "NodeCapacity"}]));
}

#[tokio::test]
async fn a_pods_own_requests_follow_what_a_limit_range_gives_its_containers() {
    let world = World::new();
    let api = cluster_at(&world, "1.37").await;
    let limits = json!([{"type": "Container", "defaultRequest": {"cpu": "500m"}}]);
    let range = json!({"metadata": {"name": "r"}, "spec": {"limits": limits}});
    api.create("/api/v1/namespaces/default/limitranges", &range).await;

    let pod = api.create(PODS, &pod_with(json!({"limits": {"cpu": "2"}}))).await;
    assert_eq!(pod["spec"]["resources"], json!({"requests": {"cpu": "500m"}, "limits": {"cpu": "2"}}));
}

#[tokio::test]
async fn a_write_through_v1_keeps_the_key_of_a_beta_certificate_request() {
    let world = World::new();
    let api = cluster_at(&world, "1.37").await;
    let beta = GroupVersionKind::new("certificates.k8s.io", "v1beta1", "PodCertificateRequest");
    let request = json!({"metadata": {"name": "r", "namespace": "default", "uid": "1"},
        "spec": {"signerName": "example.com/s", "maxExpirationSeconds": 86400, "pkixPublicKey": "a2V5", "proofOfPossession": "c2ln"}});
    let stored = codec::encode_envelope(&beta, &request).unwrap();
    world.store("/registry/podcertificaterequests/default/r", stored.into()).await;
    let path =
        |version: &str| format!("/apis/certificates.k8s.io/{version}/namespaces/default/podcertificaterequests/r");

    let (code, response) = api.merge(&path("v1"), &json!({"metadata": {"labels": {"a": "b"}}})).await;
    assert_eq!(code, StatusCode::OK, "{response}");

    let (_, read) = api.get(&path("v1beta1")).await;
    assert_eq!(read["metadata"]["labels"]["a"], "b");
    assert_eq!((&read["spec"]["pkixPublicKey"], &read["spec"]["proofOfPossession"]), (&json!("a2V5"), &json!("c2ln")));
}

#[tokio::test]
async fn a_rehearsal_names_a_custom_resource_that_the_later_release_rejects() {
    const WIDGETS: &str = "/apis/example.com/v1/widgets";
    let world = World::new();
    let api = cluster_at(&world, "1.35").await;
    let schema = json!({"type": "object", "properties": {"size": {"type": "number", "format": "float"}}});
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}});
    let names = json!({"plural": "widgets", "kind": "Widget"});
    let spec = json!({"group": "example.com", "scope": "Cluster", "names": names, "versions": [version]});
    api.create(DEFINITIONS, &json!({"metadata": {"name": "widgets.example.com"}, "spec": spec})).await;
    eventually("widgets are served", async || api.get(WIDGETS).await.0 == StatusCode::OK).await;

    let widget = |name: &str| json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": name}, "size": 1e39});
    api.create(WIDGETS, &widget("huge")).await;
    let report = put_version(&api, "version=1.37&dryRun=All").await.1;
    let finding = report["objects"][0].as_str().unwrap_or_default();
    assert!(finding.starts_with("Widget huge could not be created again"), "{report}");

    set_version(&api, "1.37").await;
    assert_eq!(api.post(WIDGETS, &widget("another")).await.0, StatusCode::UNPROCESSABLE_ENTITY);
    let (_, table) = api.with("accept", "application/json;as=Table;v=v1;g=meta.k8s.io").get(DEFINITIONS).await;
    assert_eq!(table["rows"][0]["cells"][2], "v1(storage)");
}

#[tokio::test]
async fn a_rehearsal_needs_no_conversion_webhook() {
    let world = World::new();
    let api = cluster_at(&world, "1.35").await;
    let version = |name: &str, size: Value| {
        let schema = json!({"type": "object", "properties": {"size": size}});
        json!({"name": name, "served": true, "storage": name == "v2", "schema": {"openAPIV3Schema": schema}})
    };
    let versions =
        [version("v1", json!({"type": "number", "format": "float"})), version("v2", json!({"type": "string"}))];
    let service = json!({"namespace": "default", "name": "absent", "port": 443});
    let webhook = json!({"conversionReviewVersions": ["v1"], "clientConfig": {"service": service}});
    let spec = json!({"group": "example.com", "scope": "Cluster", "names": {"plural": "widgets", "kind": "Widget"},
        "versions": versions, "conversion": {"strategy": "Webhook", "webhook": webhook}});
    api.create(DEFINITIONS, &json!({"metadata": {"name": "widgets.example.com"}, "spec": spec})).await;
    eventually("widgets are served", async || api.get("/apis/example.com/v2/widgets").await.0 == StatusCode::OK).await;

    let widget = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "huge"}, "size": 1e39});
    world.store("/registry/example.com/widgets/huge", widget.to_string().into()).await;

    let report = put_version(&api, "version=1.37&dryRun=All").await.1;
    let finding = report["objects"][0].as_str().unwrap_or_default();
    assert!(finding.starts_with("Widget huge could not be created again"), "{report}");
}
