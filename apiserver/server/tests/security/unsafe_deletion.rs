//! Deleting an object that cannot be read.

use super::{SECRETS, grant, secret, write};
use crate::world::{Api, World, eventually};
use bytes::Bytes;
use http::{Method, StatusCode};
use serde_json::{Value, json};

const OPTION: &str = "ignoreStoreReadErrorWithClusterBreakingPotential";
const STORED: &str = "/registry/secrets/default/a";
const UNDECRYPTABLE: &[u8] = b"k8s:enc:aesgcm:v1:lost:ciphertext";

async fn delete(api: &Api, path: &str, mut options: Value) -> StatusCode {
    options[OPTION] = true.into();
    api.call(Method::DELETE, path, "application/json", options.to_string()).await.0
}

#[tokio::test]
async fn only_an_unreadable_object_is_deleted_and_only_with_the_verb() {
    let world = World::new();
    let earlier = world.client(&world.server().await, Some("admin"));
    let url = world.server_with(&["--emulated-version=1.37"]).await;
    let admin = world.client(&url, Some("admin"));
    let alice = world.client(&url, Some("alice"));
    grant(&admin, "alice", vec![json!({"verbs": ["delete"], "apiGroups": [""], "resources": ["secrets"]})]).await;
    let path = format!("{SECRETS}/a");
    assert_eq!(delete(&admin, &path, json!({})).await, StatusCode::NOT_FOUND);

    admin.create(SECRETS, &secret("a")).await;
    assert_eq!(delete(&admin, &path, json!({})).await, StatusCode::CONFLICT);

    for unreadable in [UNDECRYPTABLE, &b"k8s\0\xff"[..]] {
        world.store(STORED, Bytes::from_static(unreadable)).await;
        assert_eq!(delete(&alice, &path, json!({})).await, StatusCode::FORBIDDEN);
        assert_eq!(delete(&earlier, &path, json!({})).await, StatusCode::INTERNAL_SERVER_ERROR);
        assert_eq!(admin.delete(&path).await.0, StatusCode::INTERNAL_SERVER_ERROR);
        assert_eq!(delete(&admin, SECRETS, json!({})).await, StatusCode::UNPROCESSABLE_ENTITY);
        assert_eq!(delete(&admin, &path, json!({"dryRun": ["All"]})).await, StatusCode::OK);
        assert!(world.stored(STORED).await.is_some());

        assert_eq!(delete(&admin, &path, json!({})).await, StatusCode::OK);
        assert_eq!(world.stored(STORED).await, None);
        eventually("lists work again", async || admin.get(SECRETS).await.1["items"] == json!([])).await;
    }
}

#[tokio::test]
async fn an_object_is_not_deleted_because_its_kms_plugin_is_down() {
    let world = World::new();
    let endpoint = format!("unix://{}", world.pki("absent.sock").display());
    let providers = json!([{"kms": {"apiVersion": "v2", "name": "k", "endpoint": endpoint}}]);
    let config = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration",
        "resources": [{"resources": ["secrets"], "providers": providers}]});
    let flag = format!("--encryption-provider-config={}", write(&world, "keys", config));
    let admin = world.client(&world.start(&[&flag, "--emulated-version=1.37"]).await, Some("admin"));
    eventually("the store responds", async || admin.get("/readyz/etcd").await.0 == StatusCode::OK).await;

    // An EncryptedObject whose data, key ID and wrapped seed have one byte each.
    world.store(STORED, Bytes::from_static(b"k8s:enc:kms:v2:k:\x0a\x01d\x12\x01k\x1a\x01s")).await;

    let (code, status) = admin.delete(&format!("{SECRETS}/a?{OPTION}=true")).await;
    assert_eq!(code, StatusCode::SERVICE_UNAVAILABLE);
    assert!(status["message"].as_str().unwrap().contains("may be intact"), "{status}");
    assert!(world.stored(STORED).await.is_some());
}
