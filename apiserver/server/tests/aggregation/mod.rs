//! APIServices, against a mock aggregated server behind the Service `hook`.

mod metrics;

use crate::guards::HERE;
use crate::world::{Api, Mock, Received, World, eventually, json_response};
use bytes::Bytes;
use http::{Method, Response, StatusCode};
use serde_json::{Value, json};
use std::time::Duration;
use xebec_pki::{Authority, CertificateRequest, Usage};

const API_SERVICES: &str = "/apis/apiregistration.k8s.io/v1/apiservices";
const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
const FLUNDERS: &str = "/apis/wardle.example.com/v1/namespaces/default/flunders";

/// The API version chooses how discovery behaves, the object's name how a request does.
fn respond(received: &Received) -> Option<Response<Bytes>> {
    let status = |code: u16| Response::builder().status(code);
    match received.uri.path().split('/').skip(1).collect::<Vec<_>>()[..] {
        ["apis", _, "rubbish"] => json_response(&json!({"resources": [{"name": 7}]})),
        ["apis", _, "huge"] => Some(Response::new(vec![b' '; 5 << 20].into())),
        ["apis", _, "failing"] => status(500).body(Bytes::new()).ok(),
        ["apis", _, "silent"] | [.., "flunders", "silent"] => None,
        ["apis", _, _] => json_response(&json!({"kind": "APIResourceList",
            "resources": [{"name": "flunders", "namespaced": true, "kind": "Flunder", "verbs": ["list"]}]})),
        ["openapi", "v2"] => json_response(&json!({"definitions": {"Flunder": {"type": "object"}},
            "paths": {FLUNDERS: {"get": {"responses": {"200": {"schema": {"$ref": "#/definitions/Flunder"}}}}}}})),
        ["openapi", "v3"] => {
            json_response(&json!({"paths": {"apis/wardle.example.com/v1": {"serverRelativeURL": "/x?hash=AB"}}}))
        }
        [.., "redirect"] => status(302).header("location", "https://example.com/").body(Bytes::new()).ok(),
        [.., "socket"] => status(101).header("connection", "upgrade").header("upgrade", "test").body(Bytes::new()).ok(),
        _ => json_response(&json!({"from": "the aggregated server"})),
    }
}

/// An API server with a proxy client certificate, and the mock behind an ExternalName Service.
async fn set_up(world: &World) -> (String, Api, Mock) {
    let request = CertificateRequest {
        common_name: "front-proxy".into(),
        organization: None,
        dns_names: Vec::new(),
        addresses: Vec::new(),
        usages: vec![Usage::Client],
        validity: Duration::from_secs(3600),
    };
    let authority = Authority::load(&world.pki("ca.crt"), &world.pki("ca.key")).expect("the CA");
    authority.issue(&request).expect("a certificate").write(&world.pki(""), "proxy").expect("written");
    let cert = format!("--proxy-client-cert-file={}", world.pki("proxy.crt").display());
    let url =
        world.server_with(&[&cert, &format!("--proxy-client-key-file={}", world.pki("proxy.key").display())]).await;
    let api = world.client(&url, Some("admin"));
    let service = json!({"metadata": {"name": "hook"}, "spec": {"type": "ExternalName", "externalName": "localhost"}});
    api.create(&format!("{HERE}/services"), &service).await;
    (url, api, Mock::start(world, "wardle", respond).await)
}

fn api_service(group: &str, version: &str, mock: &Mock) -> Value {
    json!({"metadata": {"name": format!("{version}.{group}")}, "spec": {"group": group, "version": version,
        "groupPriorityMinimum": 2000, "versionPriority": 200, "caBundle": mock.client_config("")["caBundle"],
        "service": {"namespace": "default", "name": "hook", "port": mock.port}}})
}

/// Waits until an APIService's `Available` condition has this reason.
async fn until_reason(api: &Api, name: &str, reason: &str) {
    let path = format!("{API_SERVICES}/{name}");
    eventually(&format!("{name} is {reason}"), async || {
        api.get(&path).await.1["status"]["conditions"][0]["reason"] == reason
    })
    .await;
}

async fn register(api: &Api, api_service: &Value, reason: &str) {
    let created = api.create(API_SERVICES, api_service).await;
    until_reason(api, created["metadata"]["name"].as_str().expect("a name"), reason).await;
}

/// The versions of a group in aggregated discovery.
async fn discovered(api: &Api, group: &str) -> Vec<Value> {
    let (_, mut all) = api.with("accept", AGGREGATED).get("/apis").await;
    let found = all["items"].as_array_mut().expect("groups").iter_mut().find(|one| one["metadata"]["name"] == group);
    found.and_then(|group| group["versions"].as_array().cloned()).unwrap_or_default()
}

fn request_for(mock: &Mock, path: &str) -> Received {
    mock.take().into_iter().find(|received| received.uri.path() == path).expect("a proxied request")
}

#[tokio::test]
async fn a_request_is_proxied_with_the_users_identity_and_none_of_its_credentials() {
    let world = World::new();
    let (url, api, mock) = set_up(&world).await;
    register(&api, &api_service("wardle.example.com", "v1", &mock), "Passed").await;
    let forged = api.as_user("bob", &["system:masters"]).with("x-remote-user", "root").with("x-remote-extra-a", "b");
    let (code, body) =
        forged.with("authorization", "Bearer secret").post(&format!("{FLUNDERS}?dryRun=All"), &json!({"a": 1})).await;
    assert_eq!((code, body), (StatusCode::OK, json!({"from": "the aggregated server"})));
    let Received { method, uri, headers, body, client } = request_for(&mock, FLUNDERS);
    assert_eq!(
        (method, uri.query(), body, client),
        (Method::POST, Some("dryRun=All"), json!({"a": 1}), Some("front-proxy".into()))
    );
    let values =
        |name: &str| headers.get_all(name).iter().map(|value| value.to_str().expect("text")).collect::<Vec<_>>();
    assert_eq!(
        (values("x-remote-user"), values("x-remote-group")),
        (vec!["bob"], vec!["system:masters", "system:authenticated"])
    );
    for name in ["authorization", "impersonate-user", "x-remote-extra-a"] {
        assert!(!headers.contains_key(name), "{name}");
    }

    assert_eq!(world.client(&url, Some("alice")).get(FLUNDERS).await.0, StatusCode::FORBIDDEN);
    assert_eq!(api.get(&format!("{FLUNDERS}/redirect")).await.0, StatusCode::BAD_GATEWAY);
    assert_eq!(api.get(&format!("{FLUNDERS}/../../other/flunders")).await.0, StatusCode::BAD_REQUEST);
    let socket = format!("{FLUNDERS}/a/socket");
    assert_eq!(crate::proxying::upgrade(&world, &url, &socket, "test").await.status(), StatusCode::SWITCHING_PROTOCOLS);
    assert_eq!(request_for(&mock, &socket).headers["x-remote-group"], "system:masters");

    api.delete(&format!("{API_SERVICES}/v1.wardle.example.com")).await;
    eventually("the API is gone", async || api.get(FLUNDERS).await.0 == StatusCode::NOT_FOUND).await;
}

#[tokio::test]
async fn discovery_and_openapi_are_merged_and_go_stale_with_the_service() {
    let world = World::new();
    let (_, api, mock) = set_up(&world).await;
    let mut preferred = api_service("wardle.example.com", "v1alpha1", &mock);
    preferred["spec"]["versionPriority"] = json!(300);
    for api_service in [preferred, api_service("wardle.example.com", "v1", &mock)] {
        register(&api, &api_service, "Passed").await;
    }
    assert_eq!(api.get("/apis/wardle.example.com").await.1["preferredVersion"]["version"], "v1alpha1");
    assert_eq!(api.get("/apis/wardle.example.com/v1").await.1["resources"][0]["name"], "flunders");
    let version = &discovered(&api, "wardle.example.com").await[1];
    assert_eq!((&version["freshness"], &version["resources"][0]["resource"]), (&json!("Current"), &json!("flunders")));
    eventually("OpenAPI is merged", async || api.get("/openapi/v2").await.1["definitions"]["Flunder"].is_object())
        .await;
    let index = api.get("/openapi/v3").await.1;
    let url = index["paths"]["apis/wardle.example.com/v1"]["serverRelativeURL"].as_str().expect("a URL");
    assert_eq!((url.ends_with("?hash=AB"), api.get(url).await.1), (true, json!({"from": "the aggregated server"})));

    api.delete(&format!("{HERE}/services/hook")).await;
    until_reason(&api, "v1.wardle.example.com", "ServiceNotFound").await;
    assert_eq!(discovered(&api, "wardle.example.com").await[1]["freshness"], "Stale");
    assert_eq!(api.get(FLUNDERS).await.0, StatusCode::SERVICE_UNAVAILABLE);
}

#[tokio::test]
async fn a_broken_server_harms_only_its_own_api() {
    let world = World::new();
    let (_, api, mock) = set_up(&world).await;
    api.create(API_SERVICES, &api_service("broken.example.com", "silent", &mock)).await;
    let mut untrusted = api_service("broken.example.com", "untrusted", &mock);
    let other_ca = std::fs::read(world.pki("etcd/ca.crt")).expect("a CA");
    untrusted["spec"]["caBundle"] = json!(base64::Engine::encode(&base64::engine::general_purpose::STANDARD, other_ca));
    register(&api, &untrusted, "FailedDiscoveryCheck").await;
    for (version, reason) in
        [("huge", "FailedDiscoveryCheck"), ("failing", "FailedDiscoveryCheck"), ("rubbish", "Passed")]
    {
        register(&api, &api_service("broken.example.com", version, &mock), reason).await;
    }
    let versions = discovered(&api, "broken.example.com").await;
    assert_eq!(versions.iter().filter(|one| one["freshness"] == "Stale" && one["resources"] == json!([])).count(), 5);
    assert_eq!(api.get("/apis/broken.example.com/untrusted/flunders").await.0, StatusCode::SERVICE_UNAVAILABLE);
    assert!(!mock.take().iter().any(|received| received.uri.path().contains("untrusted")));
    assert_eq!(
        api.get("/apis/broken.example.com/rubbish/flunders/silent?timeout=1s").await.0,
        StatusCode::GATEWAY_TIMEOUT
    );
    assert_eq!(discovered(&api, "apps").await[0]["freshness"], "Current");

    let insecure = json!({"spec": {"caBundle": null, "insecureSkipTLSVerify": true}});
    assert_eq!(api.merge(&format!("{API_SERVICES}/untrusted.broken.example.com"), &insecure).await.0, StatusCode::OK);
    until_reason(&api, "untrusted.broken.example.com", "Passed").await;
}

#[tokio::test]
async fn built_in_groups_crds_and_the_service_range_are_registered() {
    let world = World::new();
    let api = world.client(&world.server().await, Some("admin"));
    for name in ["v1.", "v1.apps"] {
        until_reason(&api, name, "Local").await;
    }
    let crd = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    api.create(crd, &crate::definitions::definition(&json!({"type": "object"}))).await;
    until_reason(&api, "v1.example.com", "Local").await;
    api.delete(&format!("{crd}/widgets.example.com")).await;
    let path = format!("{API_SERVICES}/v1.example.com");
    eventually("the APIService goes with its CRD", async || api.get(&path).await.0 == StatusCode::NOT_FOUND).await;
}
