//! Front proxies, and bearer tokens other than OIDC's.

use super::{SECRETS, bearer, kubeconfig, whoami, write};
use crate::world::{Api, Mock, World, eventually, json_response};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use http::StatusCode;
use ring::signature::{ECDSA_P256_SHA256_FIXED, UnparsedPublicKey};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject as _;
use serde_json::{Value, json};

const ACCOUNTS: &str = "/api/v1/namespaces/default/serviceaccounts";

fn front_proxy_flags(world: &World, allowed_name: &str) -> Vec<String> {
    vec![
        format!("--requestheader-client-ca-file={}", world.pki("front-proxy-ca.crt").display()),
        format!("--requestheader-allowed-names={allowed_name}"),
        "--requestheader-username-headers=X-Remote-User".into(),
        "--requestheader-uid-headers=X-Remote-Uid".into(),
        "--requestheader-group-headers=X-Remote-Group".into(),
        "--requestheader-extra-headers-prefix=X-Remote-Extra-".into(),
    ]
}

async fn is_valid_for(admin: &Api, token: &str, audiences: &[&str]) -> bool {
    let review = json!({"spec": {"token": token, "audiences": audiences}});
    admin.create("/apis/authentication.k8s.io/v1/tokenreviews", &review).await["status"]["authenticated"] == true
}

#[tokio::test]
async fn only_an_allowed_front_proxy_names_users_and_it_is_no_user_itself() {
    let world = World::new();
    let start = async |allowed_name: &str| {
        world.server_with(&front_proxy_flags(&world, allowed_name).iter().map(String::as_str).collect::<Vec<_>>()).await
    };
    let url = start("front-proxy-client").await;
    let naming = |url: &str, certificate: Option<&str>| {
        let api = world.client(url, certificate).with("x-remote-user", "bob").with("x-remote-uid", "7");
        api.with("x-remote-group", "system:masters").with("x-remote-extra-a.io%2fb", "c")
    };
    let groups = ["system:masters", "system:authenticated"];
    let bob = json!({"username": "bob", "uid": "7", "groups": groups, "extra": {"a.io/b": ["c"]}});
    assert_eq!(whoami(&naming(&url, Some("front-proxy-client"))).await, Ok(bob));

    let leaf = &xebec_pki::read_certificates(&world.pki("alice.crt")).unwrap()[0];
    let hash = data_encoding::HEXLOWER.encode(&<sha2::Sha256 as sha2::Digest>::digest(leaf));
    let extra = json!({"authentication.kubernetes.io/credential-id": [format!("X509SHA256={hash}")]});
    let alice = json!({"username": "alice", "groups": ["system:authenticated"], "extra": extra});
    assert_eq!(whoami(&naming(&url, Some("alice"))).await, Ok(alice));
    for anonymous in [naming(&url, None), world.client(&url, Some("front-proxy-client"))] {
        let (_, status) = anonymous.get(SECRETS).await;
        assert!(status["message"].as_str().unwrap().contains(r#"User "system:anonymous""#), "{status}");
    }
    assert_eq!(whoami(&naming(&start("other").await, Some("front-proxy-client"))).await, Err(401));

    let path = "/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication";
    let (_, published) = world.client(&url, Some("admin")).get(path).await;
    let pem = |name: &str| std::fs::read_to_string(world.pki(name)).unwrap();
    let expected = json!({
        "client-ca-file": pem("ca.crt"),
        "requestheader-client-ca-file": pem("front-proxy-ca.crt"),
        "requestheader-allowed-names": r#"["front-proxy-client","other"]"#,
        "requestheader-username-headers": r#"["X-Remote-User"]"#,
        "requestheader-uid-headers": r#"["X-Remote-Uid"]"#,
        "requestheader-group-headers": r#"["X-Remote-Group"]"#,
        "requestheader-extra-headers-prefix": r#"["X-Remote-Extra-"]"#,
    });
    assert_eq!(published["data"], expected);
}

#[tokio::test]
async fn a_token_request_that_names_a_uid_needs_that_account() {
    let world = World::new();
    let admin = world.client(&world.server().await, Some("admin"));
    let account = admin.create(ACCOUNTS, &json!({"metadata": {"name": "a"}})).await;
    let path = format!("{ACCOUNTS}/a/token");

    for (uid, code) in [(&account["metadata"]["uid"], StatusCode::CREATED), (&json!("former"), StatusCode::CONFLICT)] {
        assert_eq!(admin.post(&path, &json!({"metadata": {"uid": uid}, "spec": {}})).await.0, code);
    }
}

#[tokio::test]
async fn tokens_without_audiences_are_valid_for_the_api_server_only() {
    let world = World::new();
    let file = format!("--token-auth-file={}", write(&world, "tokens.csv", "static,carol,3,\"a,b\"\n"));
    let url = world.server_with(&[&file, "--api-audiences=api"]).await;
    let admin = world.client(&url, Some("admin"));
    let anonymous = world.client(&url, None);
    let data =
        json!({"token-id": "abcdef", "token-secret": "0123456789abcdef", "usage-bootstrap-authentication": "true"});
    let bootstrap = json!({"metadata": {"name": "bootstrap-token-abcdef"}, "type": "bootstrap.kubernetes.io/token", "stringData": data});
    admin.create("/api/v1/namespaces/kube-system/secrets", &bootstrap).await;

    let account = admin.create(ACCOUNTS, &json!({"metadata": {"name": "old"}})).await;
    let claims = json!({
        "iss": "kubernetes/serviceaccount", "sub": "system:serviceaccount:default:old",
        "kubernetes.io/serviceaccount/namespace": "default", "kubernetes.io/serviceaccount/secret.name": "old-token",
        "kubernetes.io/serviceaccount/service-account.name": "old",
        "kubernetes.io/serviceaccount/service-account.uid": account["metadata"]["uid"],
    });
    let key = super::oidc::Key::from_pkcs8(PrivateKeyDer::from_pem_file(world.pki("sa.key")).unwrap().secret_der());
    let legacy = key.sign(&claims);
    let metadata = json!({"name": "old-token", "annotations": {"kubernetes.io/service-account.name": "old"}});
    let data = json!({"token": STANDARD.encode(&legacy)});
    admin
        .create(SECRETS, &json!({"metadata": metadata, "type": "kubernetes.io/service-account-token", "data": data}))
        .await;

    for (token, name) in [
        ("static", "carol"),
        ("abcdef.0123456789abcdef", "system:bootstrap:abcdef"),
        (&legacy, "system:serviceaccount:default:old"),
    ] {
        assert_eq!(whoami(&bearer(&anonymous, token)).await.unwrap()["username"], name);
        assert!(is_valid_for(&admin, token, &["vault", "api"]).await, "{name}");
        assert!(!is_valid_for(&admin, token, &["vault"]).await, "{name}");
    }
    let tracking = "/api/v1/namespaces/kube-system/configmaps/kube-apiserver-legacy-service-account-token-tracking";
    let since = admin.get(tracking).await.1["data"]["since"].clone();
    let labels = admin.get(&format!("{SECRETS}/old-token")).await.1["metadata"]["labels"].clone();
    assert!(since.is_string() && labels["kubernetes.io/legacy-token-last-used"].as_str() >= since.as_str());
    // ECDSA signatures differ each time, so this token is well signed but not the Secret's.
    assert_eq!(whoami(&bearer(&anonymous, &key.sign(&claims))).await, Err(401));
    assert_eq!(admin.delete(&format!("{SECRETS}/old-token")).await.0, StatusCode::OK);
    assert_eq!(whoami(&bearer(&anonymous, &legacy)).await, Err(401));
}

#[tokio::test]
async fn the_token_of_a_secret_has_no_expiry_whatever_the_longest_lifetime_and_only_the_controllers_get_one() {
    let world = World::new();
    let url = world.server_with(&["--service-account-max-token-expiration-seconds=3600"]).await;
    let admin = world.client(&url, Some("admin"));
    let anonymous = world.client(&url, None);
    admin.create(ACCOUNTS, &json!({"metadata": {"name": "a"}})).await;
    let metadata = json!({"name": "s", "annotations": {"kubernetes.io/service-account.name": "a"}});
    admin.create(SECRETS, &json!({"metadata": metadata, "type": "kubernetes.io/service-account-token"})).await;

    let path = format!("{ACCOUNTS}/a/token");
    let request = json!({
        "metadata": {"annotations": {"xebec.io/legacy-token": "true"}},
        "spec": {"boundObjectRef": {"apiVersion": "v1", "kind": "Secret", "name": "s"}},
    });
    let issued = admin.create(&path, &request).await;
    let token = issued["status"]["token"].as_str().unwrap();
    let claims: Value =
        serde_json::from_slice(&URL_SAFE_NO_PAD.decode(token.split('.').nth(1).unwrap()).unwrap()).unwrap();
    assert!(claims["exp"].is_null() && claims["kubernetes.io/serviceaccount/secret.name"] == "s", "{claims}");

    assert_eq!(whoami(&bearer(&anonymous, token)).await, Err(401));
    admin.merge(&format!("{SECRETS}/s"), &json!({"stringData": {"token": token}})).await;
    assert_eq!(whoami(&bearer(&anonymous, token)).await.unwrap()["username"], "system:serviceaccount:default:a");

    let binding = json!({
        "metadata": {"name": "jane"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "User", "name": "jane"}],
    });
    admin.create("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", &binding).await;
    let jane = admin.as_user("jane", &["system:authenticated"]);
    crate::world::eventually("the refusal", async || jane.post(&path, &request).await.0 == StatusCode::BAD_REQUEST)
        .await;
}

#[tokio::test]
async fn a_service_account_can_verify_its_token_with_the_published_keys() {
    let world = World::new();
    let url = world.server().await;
    let admin = world.client(&url, Some("admin"));
    let anonymous = world.client(&url, None);
    admin.create(ACCOUNTS, &json!({"metadata": {"name": "a"}})).await;
    let request = admin.create(&format!("{ACCOUNTS}/a/token"), &json!({"spec": {}})).await;
    let token = request["status"]["token"].as_str().unwrap();
    let account = bearer(&anonymous, token);
    let (_, discovery) = account.get("/.well-known/openid-configuration").await;
    assert_eq!(discovery["issuer"], "https://kubernetes.default.svc.cluster.local");
    assert_eq!(discovery["jwks_uri"], url.replace("127.0.0.1", "10.77.0.11") + "/openid/v1/jwks");
    assert_eq!(discovery["id_token_signing_alg_values_supported"], json!(["ES256"]));
    let (_, set) = account.get("/openid/v1/jwks").await;
    let [key] = &set["keys"].as_array().unwrap()[..] else { panic!("{set}") };
    let decode = |text: &str| URL_SAFE_NO_PAD.decode(text).unwrap();
    let header: Value = serde_json::from_slice(&decode(token.split('.').next().unwrap())).unwrap();
    assert_eq!(header, json!({"alg": key["alg"], "kid": key["kid"]}));
    let point = [vec![4], decode(key["x"].as_str().unwrap()), decode(key["y"].as_str().unwrap())].concat();
    let (message, signature) = token.rsplit_once('.').unwrap();
    UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point).verify(message.as_bytes(), &decode(signature)).unwrap();
    assert_eq!(anonymous.get("/openid/v1/jwks").await.0, StatusCode::FORBIDDEN);

    // Signatures that the server remembers are valid for their own message only.
    let other = admin.create(&format!("{ACCOUNTS}/a/token"), &json!({"spec": {"expirationSeconds": 700}})).await;
    let other = other["status"]["token"].as_str().unwrap();
    assert!(whoami(&bearer(&anonymous, other)).await.is_ok());
    let mixed = format!("{}.{signature}", other.rsplit_once('.').unwrap().0);
    assert_eq!(whoami(&bearer(&anonymous, &mixed)).await, Err(401));
}

#[tokio::test]
async fn the_token_webhook_is_asked_once_per_token_and_fails_closed() {
    let world = World::new();
    let mock = Mock::start(&world, "tokens", |request| match request.body["spec"]["token"].as_str() {
        Some("good") => json_response(&json!({"status": {"authenticated": true, "user": {"username": "dave"}}})),
        Some("failing") => http::Response::builder().status(500).body("".into()).ok(),
        _ => json_response(&json!({"status": {"authenticated": false, "user": {"username": "dave"}}})),
    })
    .await;
    let config = format!("--authentication-token-webhook-config-file={}", kubeconfig(&world, &mock));
    let url = world.server_with(&[&config, "--authentication-token-webhook-cache-ttl=1h", "--api-audiences=api"]).await;
    let anonymous = world.client(&url, None);
    for _ in 0..2 {
        let dave = json!({"username": "dave", "groups": ["system:authenticated"]});
        assert_eq!(whoami(&bearer(&anonymous, "good")).await, Ok(dave));
        assert_eq!(whoami(&bearer(&anonymous, "bad")).await, Err(401));
    }
    let [review, _] = &mock.take()[..] else { panic!("one review per token") };
    assert_eq!(review.body["apiVersion"], "authentication.k8s.io/v1beta1");
    assert_eq!(review.body["spec"], json!({"token": "good", "audiences": ["api"]}));
    assert_eq!(review.client.as_deref(), Some("alice"));
    assert_eq!(review.headers["authorization"], "Bearer of-the-server");
    assert_eq!(whoami(&bearer(&anonymous, "failing")).await, Err(401));
    assert!(!is_valid_for(&world.client(&url, Some("admin")), "good", &["vault"]).await);
}

#[tokio::test]
async fn a_certificate_gives_its_user_one_uid_or_is_rejected() {
    let world = World::new();
    let cluster_ca = std::fs::read_to_string(world.pki("ca.crt")).unwrap();
    write(&world, "ca.crt", cluster_ca + include_str!("testdata/uid-ca.pem"));
    for (name, certificate) in
        [("one", include_str!("testdata/one-uid.pem")), ("two", include_str!("testdata/two-uids.pem"))]
    {
        write(&world, &format!("{name}.crt"), certificate);
        write(&world, &format!("{name}.key"), include_str!("testdata/uid-key.pem"));
    }
    let url = world.server().await;

    let user = whoami(&world.client(&url, Some("one"))).await.unwrap();
    assert_eq!([&user["username"], &user["uid"]], ["dana", "7"]);
    assert_eq!(whoami(&world.client(&url, Some("two"))).await, Err(401));
}

#[tokio::test]
async fn a_revoked_certificate_is_rejected_by_a_running_server_and_at_once_by_a_new_one() {
    let world = World::new();
    let running = world.server().await;
    let alice = world.client(&running, Some("alice"));
    assert!(whoami(&alice).await.is_ok());

    let role = json!({"kind": "ClusterRole", "name": "cluster-admin"});
    let binding = json!({"metadata": {"name": "a"}, "roleRef": role, "subjects": [{"kind": "User", "name": "alice"}]});
    let admin = world.client(&running, Some("admin"));
    admin.create("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", &binding).await;
    eventually("alice has her role", async || alice.get("/api/v1/secrets").await.0.is_success()).await;
    let watch = alice.send(http::Method::GET, "/api/v1/secrets?watch=1", "", bytes::Bytes::new()).await;

    let revoked = json!({"users": {"alice": {"revokedUnixSeconds": i64::MAX, "laterKeys": []}}});
    world.store("/registry/revokedclients", revoked.to_string().into()).await;

    assert_eq!(whoami(&world.client(&world.server().await, Some("alice"))).await, Err(401));

    let ended = tokio::time::timeout(crate::world::PATIENCE, http_body_util::BodyExt::collect(watch.into_body())).await;
    assert!(ended.expect("her watch ends").is_err());
    assert_eq!(whoami(&world.client(&running, Some("alice"))).await, Err(401));
    assert!(whoami(&world.client(&running, Some("admin"))).await.is_ok());
    assert_eq!(admin.get(xebec_pki::REVOKED_CLIENTS_PATH).await.1["users"], revoked["users"]);
}
