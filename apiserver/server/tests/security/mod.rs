//! Authentication, authorization, auditing and encryption at rest.

mod audit;
mod authentication;
mod authorization;
mod control_plane;
mod encryption;
mod external_signer;
mod impersonation;
mod oidc;
mod self_check;
mod unsafe_deletion;
mod zpages;

use crate::world::{Api, Mock, World, eventually};
use http::StatusCode;
use serde_json::{Value, json};

const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";

/// Replaces a file in one step; its path.
fn write(world: &World, name: &str, content: impl ToString) -> String {
    let path = world.pki(name);
    let temporary = world.pki("temporary");
    std::fs::write(&temporary, content.to_string()).and_then(|()| std::fs::rename(temporary, &path)).expect("written");
    path.display().to_string()
}

/// Writes a kubeconfig for a mock, with alice's certificate and a token; its path.
fn kubeconfig(world: &World, mock: &Mock) -> String {
    let cluster = json!({"server": format!("https://127.0.0.1:{}/hook", mock.port), "certificate-authority": "ca.crt"});
    let user = json!({"client-certificate": "alice.crt", "client-key": "alice.key", "token": "of-the-server"});
    let config = json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "x",
        "clusters": [{"name": "c", "cluster": cluster}], "users": [{"name": "u", "user": user}],
        "contexts": [{"name": "x", "context": {"cluster": "c", "user": "u"}}],
    });
    write(world, &format!("kubeconfig-{}", mock.port), config)
}

fn bearer(api: &Api, token: &str) -> Api {
    api.with("authorization", &format!("Bearer {token}"))
}

/// The `UserInfo` of a client, or the status code of the rejection.
async fn whoami(api: &Api) -> Result<Value, u16> {
    match api.post("/apis/authentication.k8s.io/v1/selfsubjectreviews", &json!({})).await {
        (StatusCode::CREATED, review) => Ok(review["status"]["userInfo"].clone()),
        (code, _) => Err(code.as_u16()),
    }
}

/// Gives a user these rules everywhere, and waits until they are in effect.
async fn grant(admin: &Api, user: &str, mut rules: Vec<Value>) {
    let name = uuid::Uuid::new_v4().to_string();
    let marker = format!("/{name}");
    rules.push(json!({"verbs": ["get"], "nonResourceURLs": [marker]}));
    admin.create(&format!("{RBAC}/clusterroles"), &json!({"metadata": {"name": name}, "rules": rules})).await;
    let binding = json!({"metadata": {"name": name}, "roleRef": {"kind": "ClusterRole", "name": name},
        "subjects": [{"kind": "User", "name": user}]});
    admin.create(&format!("{RBAC}/clusterrolebindings"), &binding).await;

    let review = json!({"spec": {"user": user, "nonResourceAttributes": {"verb": "get", "path": marker}}});
    let reviews = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
    eventually("the binding is in effect", async || admin.create(reviews, &review).await["status"]["allowed"] == true)
        .await;
}

/// A Secret whose value is `classified`.
fn secret(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "data": {"a": "Y2xhc3NpZmllZA=="}})
}

#[tokio::test]
async fn unsafe_or_incomplete_settings_prevent_the_start() {
    let world = World::new();
    let client_ca = format!("--requestheader-client-ca-file={}", world.pki("ca.crt").display());
    let broken = format!("--encryption-provider-config={}", write(&world, "broken", "secret: classified\n  a: ["));
    let config = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration", "jwts": []});
    let unknown = format!("--authentication-config={}", write(&world, "unknown", config));
    let cases: [(&[&str], &str); 9] = [
        (&["--authorization-mode=RBAC,AlwaysAllow"], "authorization cannot be turned off"),
        (&["--authorization-mode=Webhook"], "--authorization-webhook-config-file"),
        (&["--authorization-mode=RBAC", "--authorization-config=/x"], "cannot be used with"),
        (&[&client_ca, "--requestheader-username-headers=X-Remote-User"], "shares a CA"),
        (&[&broken], "invalid YAML"),
        (&[&unknown], "unknown field `jwts`"),
        (&["--oidc-groups-claim=groups"], "--oidc-issuer-url"),
        (&["--oidc-issuer-url=http://127.0.0.1", "--oidc-client-id=a"], "https"),
        (&["--audit-log-path=-"], "--audit-policy-file"),
    ];
    for (flags, expected) in cases {
        let error = world.startup_error(flags).await;
        assert!(error.contains(expected) && !error.contains("classified"), "{flags:?}: {error}");
    }
}
