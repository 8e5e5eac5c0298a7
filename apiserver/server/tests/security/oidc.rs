//! OIDC ID tokens, against a mock issuer.

use super::{bearer, whoami, write};
use crate::world::{Mock, World, eventually, json_response};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::StatusCode;
use parking_lot::Mutex;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING as ES256, EcdsaKeyPair, KeyPair as _};
use serde_json::{Value, json};
use std::sync::Arc;

/// A key that signs tokens with ES256.
pub struct Key(EcdsaKeyPair);

impl Key {
    pub fn from_pkcs8(der: &[u8]) -> Self {
        Self(EcdsaKeyPair::from_pkcs8(&ES256, der, &SystemRandom::new()).expect("a P-256 key"))
    }

    fn generate() -> Self {
        Self::from_pkcs8(EcdsaKeyPair::generate_pkcs8(&ES256, &SystemRandom::new()).expect("a key").as_ref())
    }

    fn jwk(&self) -> Value {
        let (x, y) = self.0.public_key().as_ref()[1..].split_at(32);
        json!({"kty": "EC", "crv": "P-256", "x": URL_SAFE_NO_PAD.encode(x), "y": URL_SAFE_NO_PAD.encode(y)})
    }

    pub fn sign(&self, claims: &Value) -> String {
        let message = [r#"{"alg":"ES256"}"#, &claims.to_string()].map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
        let signature = self.0.sign(&SystemRandom::new(), message.as_bytes()).expect("a signature");
        format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature))
    }
}

/// Starts an issuer; its URL, and the key that it publishes.
async fn issuer(world: &World, key: &Key) -> (String, Arc<Mutex<Value>>) {
    let published = Arc::new(Mutex::new(key.jwk()));
    let served = Arc::clone(&published);
    let mock = Mock::start(world, "issuer", move |request| {
        let url = format!("https://{}", request.headers["host"].to_str().expect("a host"));
        match request.uri.path() {
            "/.well-known/openid-configuration" => {
                json_response(&json!({"issuer": url, "jwks_uri": format!("{url}/keys")}))
            }
            _ => json_response(&json!({"keys": [{"kty": "oct"}, *served.lock()]})),
        }
    });
    (format!("https://127.0.0.1:{}", mock.await.port), published)
}

fn claims(issuer: &str) -> Value {
    let expiry = jiff::Timestamp::now().as_second() + 3600;
    json!({"iss": issuer, "aud": "kube", "exp": expiry, "sub": "erin", "teams": ["dev"], "tenant": "a"})
}

#[tokio::test]
async fn flags_configure_an_issuer_whose_keys_may_rotate() {
    let world = World::new();
    let key = Key::generate();
    let next_key = Key::generate();
    let (issuer, published) = issuer(&world, &key).await;
    let url = format!("--oidc-issuer-url={issuer}");
    let ca = format!("--oidc-ca-file={}", world.pki("ca.crt").display());
    let flags = [
        &url,
        &ca,
        "--oidc-client-id=kube",
        "--oidc-groups-claim=teams",
        "--oidc-groups-prefix=oidc:",
        "--oidc-required-claim=tenant=a",
        "--oidc-signing-algs=ES256",
    ];
    let anonymous = world.client(&world.server_with(&flags).await, None);
    let user = async |key: &Key, claims: &Value| whoami(&bearer(&anonymous, &key.sign(claims))).await;
    let valid = claims(&issuer);
    let erin = Ok(json!({"username": format!("{issuer}#erin"), "groups": ["oidc:dev", "system:authenticated"]}));
    eventually("the keys are fetched", async || user(&key, &valid).await == erin).await;
    assert_eq!(user(&next_key, &valid).await, Err(401));
    for (claim, value) in [("aud", json!("other")), ("exp", json!(1)), ("tenant", json!("b"))] {
        let mut invalid = valid.clone();
        invalid[claim] = value;
        assert_eq!(user(&key, &invalid).await, Err(401), "{claim}");
    }
    *published.lock() = next_key.jwk();
    eventually("the new key is accepted", async || user(&next_key, &valid).await == erin).await;
    assert_eq!(user(&key, &valid).await, Err(401));

    let rs256_only = world.client(&world.server_with(&flags[..6]).await, None);
    assert_eq!(whoami(&bearer(&rs256_only, &next_key.sign(&valid))).await, Err(401));
}

#[tokio::test]
async fn the_configuration_file_maps_claims_limits_anonymous_paths_and_is_reloaded() {
    let world = World::new();
    let key = Key::generate();
    let (issuer, _) = issuer(&world, &key).await;
    let configure = |username: &str| {
        let ca = std::fs::read_to_string(world.pki("ca.crt")).unwrap();
        let jwt = json!({
            "issuer": {"url": issuer, "audiences": ["kube"], "certificateAuthority": ca},
            "claimMappings": {"username": {"expression": username}},
        });
        let anonymous = json!({"enabled": true, "conditions": [{"path": "/version"}]});
        let version = "apiserver.config.k8s.io/v1";
        let kind = "AuthenticationConfiguration";
        write(&world, "authn.yaml", json!({"apiVersion": version, "kind": kind, "jwt": [jwt], "anonymous": anonymous}))
    };

    let flag = format!("--authentication-config={}", configure("claims.tenant + ':' + claims.sub"));
    let anonymous = world.client(&world.server_with(&[&flag]).await, None);
    assert_eq!(anonymous.get("/version").await.0, StatusCode::OK);
    assert_eq!(anonymous.get("/api").await.0, StatusCode::UNAUTHORIZED);

    let erin = bearer(&anonymous, &key.sign(&claims(&issuer)));
    let is_named = async |name: &str| whoami(&erin).await.is_ok_and(|user| user["username"] == name);
    eventually("the keys are fetched", async || is_named("a:erin").await).await;

    configure("claims.sub.upperAscii()");
    eventually("the file is reloaded", async || is_named("ERIN").await).await;
}
