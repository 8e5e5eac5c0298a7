//! ServiceAccount tokens from an external signer, against a mock on a Unix socket.

use super::{bearer, whoami};
use crate::world::{Api, World, eventually};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::StatusCode;
use parking_lot::Mutex;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING as ES256, EcdsaKeyPair, KeyPair as _};
use serde_json::{Value, json};
use std::sync::Arc;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::{Request, Response, Status};
use xebec_proto::external_jwt::external_jwt_signer_server::{ExternalJwtSigner, ExternalJwtSignerServer};
use xebec_proto::external_jwt::{
    FetchKeysRequest, FetchKeysResponse, Key, MetadataRequest, MetadataResponse, SignRequest, SignResponse, Timestamp,
};

const ACCOUNTS: &str = "/api/v1/namespaces/default/serviceaccounts";
const HOUR_SECONDS: i64 = 3600;
/// A SubjectPublicKeyInfo of P-256, up to the point.
const SPKI_PREFIX: &[u8] =
    b"\x30\x59\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07\x03\x42\x00";

/// Signs with its last key, and is down while it has none.
#[derive(Clone)]
struct Signer {
    keys: Arc<Mutex<Vec<(Key, EcdsaKeyPair)>>>,
    refresh_hint_seconds: i64,
}

impl Signer {
    /// The signer with the key `one`, and the API server's flag.
    fn start(world: &World, refresh_hint_seconds: i64) -> (Self, String) {
        let socket = world.pki("signer.sock");
        let connections = UnixListenerStream::new(tokio::net::UnixListener::bind(&socket).expect("a socket"));
        let signer = Self { keys: Arc::default(), refresh_hint_seconds };
        signer.add_key("one");

        let service = ExternalJwtSignerServer::new(signer.clone());
        tokio::spawn(tonic::transport::Server::builder().serve_with_incoming(service, connections));
        (signer, format!("--service-account-signing-endpoint={}", socket.display()))
    }

    fn add_key(&self, id: &str) {
        let random = SystemRandom::new();
        let pkcs8 = EcdsaKeyPair::generate_pkcs8(&ES256, &random).expect("a key");
        let pair = EcdsaKeyPair::from_pkcs8(&ES256, pkcs8.as_ref(), &random).expect("a P-256 key");
        let key = [SPKI_PREFIX, pair.public_key().as_ref()].concat().into();
        self.keys.lock().push((Key { key_id: id.to_owned(), key, exclude_from_oidc_discovery: false }, pair));
    }
}

#[tonic::async_trait]
impl ExternalJwtSigner for Signer {
    async fn sign(&self, request: Request<SignRequest>) -> Result<Response<SignResponse>, Status> {
        let keys = self.keys.lock();
        let (key, pair) = keys.last().ok_or_else(|| Status::unavailable("down"))?;
        let header = URL_SAFE_NO_PAD.encode(json!({"alg": "ES256", "kid": key.key_id, "typ": "JWT"}).to_string());
        let message = format!("{header}.{}", request.get_ref().claims);
        let signature = pair.sign(&SystemRandom::new(), message.as_bytes()).expect("a signature");
        Ok(Response::new(SignResponse { header, signature: URL_SAFE_NO_PAD.encode(signature) }))
    }

    async fn fetch_keys(&self, _: Request<FetchKeysRequest>) -> Result<Response<FetchKeysResponse>, Status> {
        let keys = self.keys.lock().iter().map(|(key, _)| key.clone()).collect();
        let data_timestamp = Some(Timestamp::default());
        Ok(Response::new(FetchKeysResponse { keys, data_timestamp, refresh_hint_seconds: self.refresh_hint_seconds }))
    }

    async fn metadata(&self, _: Request<MetadataRequest>) -> Result<Response<MetadataResponse>, Status> {
        Ok(Response::new(MetadataResponse { max_token_expiration_seconds: 2 * HOUR_SECONDS }))
    }
}

/// The administrator and an anonymous client of a new server, on which the ServiceAccount `a` exists.
async fn clients(world: &World, flag: &str) -> (Api, Api) {
    let url = world.server_with(&[flag]).await;
    let admin = world.client(&url, Some("admin"));
    admin.post(ACCOUNTS, &json!({"metadata": {"name": "a"}})).await;
    (admin, world.client(&url, None))
}

async fn request_token(admin: &Api) -> (StatusCode, Value) {
    admin.post(&format!("{ACCOUNTS}/a/token"), &json!({"spec": {"expirationSeconds": 24 * HOUR_SECONDS}})).await
}

async fn token(admin: &Api) -> String {
    let (_, request) = request_token(admin).await;
    request["status"]["token"].as_str().unwrap_or_else(|| panic!("{request}")).to_owned()
}

async fn published(admin: &Api) -> Vec<Value> {
    let (_, set) = admin.get("/openid/v1/jwks").await;
    set["keys"].as_array().expect("keys").iter().map(|key| key["kid"].clone()).collect()
}

#[tokio::test]
async fn an_external_signers_tokens_have_its_lifetime_and_its_new_key_is_known_at_once() {
    let world = World::new();
    let (signer, flag) = Signer::start(&world, HOUR_SECONDS);
    let (admin, anonymous) = clients(&world, &flag).await;
    let (_, of_second_server) = clients(&world, &flag).await;
    assert_eq!(request_token(&admin).await.1["spec"]["expirationSeconds"], 2 * HOUR_SECONDS);
    let old = token(&admin).await;

    signer.add_key("two");
    let new = token(&admin).await;

    for token in [&old, &new] {
        let user = whoami(&bearer(&of_second_server, token)).await.unwrap();
        assert_eq!(user["username"], "system:serviceaccount:default:a");
    }
    assert_eq!(published(&admin).await, ["one", "two"]);
    let mixed = format!("{}.{}", new.rsplit_once('.').unwrap().0, old.rsplit_once('.').unwrap().1);
    assert_eq!(whoami(&bearer(&anonymous, &mixed)).await, Err(401));
}

#[tokio::test]
async fn an_unpublished_key_only_verifies_and_a_withdrawn_one_does_nothing() {
    let world = World::new();
    let (signer, flag) = Signer::start(&world, 1);
    let (admin, anonymous) = clients(&world, &flag).await;
    let account = bearer(&anonymous, &token(&admin).await);

    signer.keys.lock()[0].0.exclude_from_oidc_discovery = true;
    eventually("the key is not published", async || published(&admin).await.is_empty()).await;
    assert!(whoami(&account).await.is_ok());
    assert_eq!(request_token(&admin).await.0, StatusCode::INTERNAL_SERVER_ERROR);

    signer.add_key("two");
    drop(signer.keys.lock().remove(0));
    eventually("the key is withdrawn", async || whoami(&account).await == Err(401)).await;
}

#[tokio::test]
async fn while_the_signer_is_down_tokens_stay_valid_and_a_new_server_is_not_ready() {
    let world = World::new();
    let (signer, flag) = Signer::start(&world, 1);
    let (admin, anonymous) = clients(&world, &flag).await;
    let token = token(&admin).await;

    signer.keys.lock().clear();
    let url = world.start(&[&flag]).await;
    let of_new_server = world.client(&url, None);

    assert_eq!(request_token(&admin).await.0, StatusCode::INTERNAL_SERVER_ERROR);
    assert!(whoami(&bearer(&anonymous, &token)).await.is_ok());
    assert_eq!(whoami(&bearer(&of_new_server, &token)).await, Err(503));
    assert_eq!(of_new_server.get("/readyz/external-jwt-signer").await.0, StatusCode::INTERNAL_SERVER_ERROR);

    signer.add_key("two");
    eventually("the new server is ready", async || of_new_server.get("/readyz").await.0 == StatusCode::OK).await;
}

#[tokio::test]
async fn a_signer_beside_key_files_or_at_a_url_prevents_the_start() {
    let world = World::new();
    let (_signer, flag) = Signer::start(&world, 1);
    let file = format!("--service-account-key-file={}", world.pki("sa.pub").display());
    assert!(world.startup_error(&[&flag, &file]).await.contains("cannot be used with"));

    let url = flag.replacen('=', "=unix://", 1);
    assert!(world.startup_error(&[&url]).await.contains("neither the path of a Unix socket"));
}
