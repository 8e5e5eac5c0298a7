//! Encryption at rest, as clients and the store see it.

use super::{SECRETS, secret, write};
use crate::world::{World, eventually};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::{Method, StatusCode};
use serde_json::{Value, json};

const STORED: &str = "/registry/secrets/default/a";

/// Writes a configuration that encrypts Secrets and widgets with the named keys; its flag.
fn configure(world: &World, file: &str, keys: &[&str]) -> String {
    let key = |name: &&str| json!({"name": name, "secret": STANDARD.encode(format!("{name:32}"))});
    let providers = json!([{"aesgcm": {"keys": keys.iter().map(key).collect::<Vec<_>>()}}, {"identity": {}}]);
    let resources = json!([{"resources": ["secrets", "*.example.com"], "providers": providers}]);
    let config =
        json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": resources});
    format!("--encryption-provider-config={}", write(world, file, config))
}

async fn is_stored_under(world: &World, key: &str, name: &str) -> bool {
    let stored = world.stored(key).await.expect("a stored value");
    assert!(!String::from_utf8_lossy(&stored).contains("classified"));
    stored.starts_with(format!("k8s:enc:aesgcm:v1:{name}:").as_bytes())
}

#[tokio::test]
async fn clients_see_plaintext_and_the_store_does_not() {
    let world = World::new();
    let admin = world.client(&world.server_with(&[&configure(&world, "keys", &["one"])]).await, Some("admin"));
    let mut watch = admin.lines(Method::GET, &format!("{SECRETS}?watch=1")).await;
    let created = admin.create(SECRETS, &secret("a")).await;
    assert!(is_stored_under(&world, STORED, "one").await);
    assert_eq!(watch.next().await.unwrap()["object"], created);
    assert_eq!(admin.get(&format!("{SECRETS}/a")).await.1, created);
    assert_eq!(admin.get(SECRETS).await.1["items"][0]["data"], created["data"]);
    assert_eq!(admin.post(SECRETS, &secret("a")).await.0, StatusCode::CONFLICT);
    assert!(world.stored("/registry/namespaces/default").await.unwrap().starts_with(b"k8s\0"));

    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    let spec = json!({"group": "example.com", "scope": "Cluster", "names": {"plural": "widgets", "kind": "Widget"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}]});
    let crd = json!({"metadata": {"name": "widgets.example.com"}, "spec": spec});
    admin.create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &crd).await;
    let widgets = "/apis/example.com/v1/widgets";
    eventually("widgets are served", async || admin.get(widgets).await.0 == StatusCode::OK).await;
    let widget =
        json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "a"}, "spec": "classified"});
    admin.create(widgets, &widget).await;
    assert!(is_stored_under(&world, "/registry/example.com/widgets/a", "one").await);
    assert_eq!(admin.get(widgets).await.1["items"][0]["spec"], "classified");
}

#[tokio::test]
async fn an_update_without_changes_rewrites_an_object_under_the_reloaded_key_once() {
    let world = World::new();
    let flags = [&configure(&world, "keys", &["one"]), "--encryption-provider-config-automatic-reload"];
    let admin = world.client(&world.server_with(&flags).await, Some("admin"));
    let created = admin.create(SECRETS, &secret("a")).await;
    let touch = async || -> Value { admin.merge(&format!("{SECRETS}/a"), &json!({})).await.1 };
    assert_eq!(touch().await, created);
    configure(&world, "keys", &["two", "one"]);
    eventually("the object is rewritten", async || touch().await != created).await;
    assert!(is_stored_under(&world, STORED, "two").await);
    assert_eq!(touch().await, touch().await);

    // The store's history still has a version under the retired key.
    let retired = world.client(&world.server_with(&[&configure(&world, "other", &["two"])]).await, Some("admin"));
    eventually("a watch sees the current version", async || {
        let mut watch = retired.lines(Method::GET, &format!("{SECRETS}?watch=1")).await;
        watch.next().await.is_some_and(|event| event["object"]["data"] == created["data"])
    })
    .await;
}

#[tokio::test]
async fn an_object_that_cannot_be_decrypted_fails_every_read_that_should_return_it() {
    let world = World::new();
    let keyless = world.client(&world.server().await, Some("admin"));
    let admin = world.client(&world.server_with(&[&configure(&world, "keys", &["one"])]).await, Some("admin"));
    let mut watch = keyless.lines(Method::GET, &format!("{SECRETS}?watch=1")).await;
    admin.create(SECRETS, &secret("a")).await;
    assert!(watch.next().await.is_none_or(|event| event["type"] == "ERROR"));
    for suffix in ["/a", "", "?resourceVersion=0"] {
        let (code, status) = keyless.get(&format!("{SECRETS}{suffix}")).await;
        assert_eq!(code, StatusCode::INTERNAL_SERVER_ERROR, "{suffix}: {status}");
        assert!(status["message"].as_str().unwrap().contains(&format!("failed to decrypt {STORED}")), "{status}");
    }
    admin.delete(&format!("{SECRETS}/a")).await;
    assert_eq!(keyless.get(SECRETS).await.1["items"], json!([]));
}

#[tokio::test]
async fn a_server_whose_cache_cannot_fill_is_unready_only_while_another_serves_the_resource() {
    let world = World::new();
    let keyless = world.client(&world.server().await, Some("admin"));
    let keys = configure(&world, "keys", &["one"]);
    let flags = [keys.as_str(), "--advertise-address=10.77.0.12"];
    let admin = world.client(&world.server_with(&flags).await, Some("admin"));

    admin.create(SECRETS, &secret("a")).await;
    keyless.get(SECRETS).await;
    eventually("it is unready", async || keyless.get("/readyz/watch-caches").await.0 != StatusCode::OK).await;
    assert_eq!(keyless.get("/readyz?exclude=watch-caches").await.0, StatusCode::OK);
    assert_eq!(admin.get("/readyz").await.0, StatusCode::OK);

    let endpoints = "/api/v1/namespaces/default/endpoints/kubernetes";
    let addresses = async || admin.get(endpoints).await.1["subsets"][0]["addresses"].clone();
    eventually("it is no endpoint", async || addresses().await == json!([{"ip": "10.77.0.12"}])).await;

    // Neither server has this key.
    world.store("/registry/secrets/default/z", "k8s:enc:aescbc:v1:lost:0123456789abcdef".into()).await;
    eventually("it is ready again", async || keyless.get("/readyz").await.0 == StatusCode::OK).await;
    assert_eq!(admin.get("/readyz").await.0, StatusCode::OK);
}
